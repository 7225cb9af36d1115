//! The kinds of faults, by name, so that a history can be played without some.

use std::fmt;
use std::str::FromStr;

use crate::random::SimRng;

/// What can strike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// An operation of a coordinator's disk fails, or the power goes at it.
    Disk,
    /// A coordinator's process ends.
    Crash,
    /// An agent's process ends; its workers run on.
    Agent,
    /// A host loses its power, and perhaps its workers' folders.
    Power,
    /// A host is not reached, or reaches nobody.
    CutHost,
    /// The same of a coordinator.
    CutPeer,
    /// The network falls into two parts.
    Part,
    /// Somebody stands still for a while.
    Pause,
    /// Somebody sets a coordinator's clock.
    Clock,
    /// A coordinator's disk has hardly any room for a while.
    Full,
    /// A coordinator's disk is slow for a while, or stands still.
    Slow,
    /// A bit flips at rest on a coordinator's disk.
    Rot,
    /// All coordinators go down, and begin another generation.
    Outage,
    /// All coordinators but one are lost for good.
    Recover,
    /// All are lost, and a backup is restored.
    Restore,
}

/// Each with its name, and how often it strikes in a thousand times.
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

    /// All there are.
    pub fn all() -> impl Iterator<Item = Self> {
        ALL.into_iter().map(|(kind, _, _)| kind)
    }

    fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// Some kinds of faults.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FaultKinds(u32);

impl FaultKinds {
    /// These and one more.
    #[must_use]
    pub fn and(self, kind: FaultKind) -> Self {
        Self(self.0 | kind.bit())
    }

    /// All but one.
    pub fn all_but(kind: FaultKind) -> Self {
        FaultKind::all().filter(|other| *other != kind).fold(Self::default(), Self::and)
    }

    /// Whether it is one of them.
    pub fn has(self, kind: FaultKind) -> bool {
        self.0 & kind.bit() != 0
    }

    /// Whether there are none.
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

    /// Reads names with commas between them.
    fn from_str(text: &str) -> Result<Self, String> {
        text.split(',').try_fold(Self::default(), |kinds, name| {
            let known = ALL.iter().find(|(_, known, _)| *known == name);
            known
                .map(|(kind, _, _)| kinds.and(*kind))
                .ok_or_else(|| format!("there is no fault `{name}`"))
        })
    }
}
