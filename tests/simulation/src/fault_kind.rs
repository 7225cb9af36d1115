//! Named fault kinds, so that a history can be replayed with some of them disabled.

use std::fmt;
use std::str::FromStr;

use crate::random::SimRng;

/// A kind of injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// A coordinator's disk operation fails, or power is lost during it.
    Disk,
    /// A coordinator crashes.
    Crash,
    /// An agent crashes; its workers keep running.
    Agent,
    /// A host loses power, and possibly its workers' directories.
    Power,
    /// A host is cut off from the network in one or both directions.
    CutHost,
    /// A coordinator is cut off from the network in one or both directions.
    CutPeer,
    /// The network splits into two partitions.
    Part,
    /// A coordinator or host is paused for a while.
    Pause,
    /// A coordinator's wall clock jumps.
    Clock,
    /// A coordinator's disk has almost no free space for a while.
    Full,
    /// A coordinator's disk is slow or stalls for a while.
    Slow,
    /// A bit flips at rest on a coordinator's disk.
    Rot,
    /// All coordinators go down and restart in a new generation.
    Outage,
    /// All coordinators but one are lost permanently.
    Recover,
    /// All coordinators are lost, and a backup is restored.
    Restore,
}

/// Each fault kind with its name and relative frequency.
const ALL: [(FaultKind, &str, u64); 15] = [
    (FaultKind::Disk, "disk", 220),
    (FaultKind::Crash, "crash", 100),
    (FaultKind::Agent, "agent", 150),
    (FaultKind::Power, "power", 100),
    (FaultKind::CutHost, "cut-host", 100),
    (FaultKind::CutPeer, "cut-peer", 100),
    (FaultKind::Part, "part", 50),
    (FaultKind::Pause, "pause", 50),
    (FaultKind::Clock, "clock", 40),
    (FaultKind::Full, "full", 25),
    (FaultKind::Slow, "slow", 60),
    (FaultKind::Rot, "rot", 45),
    (FaultKind::Outage, "outage", 7),
    (FaultKind::Recover, "recover", 9),
    (FaultKind::Restore, "restore", 4),
];

impl FaultKind {
    pub(crate) fn draw(random: &mut SimRng) -> Self {
        let mut drawn = random.below(ALL.iter().map(|(_, _, weight)| weight).sum());
        for (kind, _, weight) in ALL {
            if drawn < weight {
                return kind;
            }
            drawn -= weight;
        }
        Self::Disk
    }

    /// Returns all fault kinds.
    pub fn all() -> impl Iterator<Item = Self> {
        ALL.into_iter().map(|(kind, _, _)| kind)
    }

    fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// A set of fault kinds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FaultKinds(u32);

impl FaultKinds {
    /// Returns the set with `kind` added.
    #[must_use]
    pub fn and(self, kind: FaultKind) -> Self {
        Self(self.0 | kind.bit())
    }

    /// Returns the set of all kinds except `kind`.
    pub fn all_but(kind: FaultKind) -> Self {
        FaultKind::all().filter(|other| *other != kind).fold(Self::default(), Self::and)
    }

    /// Returns whether the set contains `kind`.
    pub fn has(self, kind: FaultKind) -> bool {
        self.0 & kind.bit() != 0
    }

    /// Returns whether the set is empty.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Display for FaultKinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = ALL.iter().filter(|(kind, _, _)| self.has(*kind)).map(|(_, name, _)| *name);
        f.write_str(&names.collect::<Vec<_>>().join(","))
    }
}

impl FromStr for FaultKinds {
    type Err = String;

    /// Parses a comma-separated list of names.
    fn from_str(text: &str) -> Result<Self, String> {
        text.split(',').try_fold(Self::default(), |kinds, name| {
            let known = ALL.iter().find(|(_, known, _)| *known == name);
            known
                .map(|(kind, _, _)| kinds.and(*kind))
                .ok_or_else(|| format!("there is no fault `{name}`"))
        })
    }
}
