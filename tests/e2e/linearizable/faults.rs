//! Faults injected while the clients run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use nix::sys::signal::Signal;
use runyard_harness::{HaCluster, MountNamespace, SeededRng, SmallDisk};

use super::clients::Clients;

/// The disk size for one coordinator's WAL, keys and read model, in MiB.
const DISK_MIB: u64 = 128;

/// The disks of coordinators, by name.
pub(super) type SmallDisks = BTreeMap<String, SmallDisk>;

/// Gives each coordinator a disk that can be filled.
pub(super) fn small_disks(group: &mut HaCluster, disks: &MountNamespace) -> SmallDisks {
    let names = group.names();
    let mut put = |name: String| {
        group.kill(&name);
        let disk = disks.put(&group.home(&name), DISK_MIB);
        group.begin(&name);
        (name, disk)
    };
    names.into_iter().map(&mut put).collect()
}

/// A fault that is injected into the current leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Killed,
    Stopped,
    /// A new coordinator joins, and the leader is removed permanently.
    Members,
    /// The leader is partitioned: inbound, outbound, in both directions, or partially, with one
    /// peer still connected to all.
    Split,
    FullDisk,
    WrongClock,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Killed => "kill -9",
            Self::Stopped => "SIGSTOP",
            Self::Members => "members change",
            Self::Split => "partition",
            Self::FullDisk => "full disk",
            Self::WrongClock => "clock an hour off",
        })
    }
}

/// Where and when a fault was injected.
pub(super) struct Struck {
    /// The leader at that time, which was the target.
    pub(super) leader: String,
    /// The time on the history's clock.
    pub(super) at: Duration,
}

impl Fault {
    /// Injects the fault.
    pub(super) fn strike(
        self,
        group: &mut HaCluster,
        disks: &SmallDisks,
        clients: &Clients,
        dice: &mut SeededRng,
    ) -> Struck {
        let leader = group.leader();
        if self == Self::FullDisk {
            disks[&leader].fill();
            // The leader keeps working until its WAL is full too.
            clients.fill_log();
        }
        let at = clients.elapsed();
        match self {
            Self::Killed => group.kill(&leader),
            Self::Stopped => group.signal(&leader, Signal::SIGSTOP),
            Self::Members => {
                let count = group.names().len();
                group.add_another();
                group.wait_voters(count + 1);
                group.remove(&leader);
                group.wait_voters(count);
            }
            Self::Split => split(group, &leader, dice.between(0, 4)),
            Self::FullDisk => {}
            Self::WrongClock => {
                group.set_clock(&leader, if dice.between(0, 2) == 0 { "+1h" } else { "-1h" });
            }
        }
        Struck { leader, at }
    }

    /// Heals the fault, to the extent that an operator would have to.
    pub(super) fn heal(self, group: &mut HaCluster, disks: &SmallDisks, struck: &str) {
        match self {
            Self::Killed => group.begin(struck),
            Self::Stopped => group.signal(struck, Signal::SIGCONT),
            Self::Members => {}
            Self::Split => group.network().heal(),
            Self::FullDisk => {
                disks[struck].free();
                if group.has_ended(struck) {
                    group.begin(struck);
                }
            }
            Self::WrongClock => group.set_clock(struck, "+0"),
        }
    }
}

fn split(group: &HaCluster, leader: &str, shape: u64) {
    let (network, names) = (group.network(), group.names());
    let others = names.iter().filter(|name| *name != leader);
    // In shape 3, one follower stays connected to both the leader and the other follower.
    let bridge = usize::from(shape == 3);
    for other in others.skip(bridge) {
        match shape {
            0 => network.cut_one_way(leader, other),
            1 => network.cut_one_way(other, leader),
            _ => network.cut(leader, other),
        }
    }
}
