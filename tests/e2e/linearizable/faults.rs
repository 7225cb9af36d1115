//! What goes wrong while clients call.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use nix::sys::signal::Signal;
use runyard_harness::{HaCluster, MountNamespace, SeededRng, SmallDisk};

use super::clients::Clients;

/// Of one coordinator's log, keys and read model, in MiB.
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

/// Each strikes whoever leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Killed,
    Stopped,
    /// Another one enters, and the leader leaves for ever.
    Members,
    /// It does not hear the others, or they don't hear it, or both, or one of them hears all.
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

/// How it began.
pub(super) struct Struck {
    /// Who led, and was struck.
    pub(super) leader: String,
    /// By the history's time.
    pub(super) at: Duration,
}

impl Fault {
    /// Lets it happen.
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
            // Until its log is full as well, it goes on.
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

    /// Undoes it, as far as that is for an operator to do.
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
    // A bridge is left between the leader and the last one.
    let bridge = usize::from(shape == 3);
    for other in others.skip(bridge) {
        match shape {
            0 => network.cut_one_way(leader, other),
            1 => network.cut_one_way(other, leader),
            _ => network.cut(leader, other),
        }
    }
}
