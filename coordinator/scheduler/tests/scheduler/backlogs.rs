//! Measures how GPU time is divided between users who always have work waiting.

use crate::fleet_model::{FleetModel, HOUR, MINUTE, account};

/// The GPU counts of a user's jobs, and their shortest and longest duration in minutes.
type JobMix = (&'static [u32], u64, u64);

const SMALL_AND_SHORT: JobMix = (&[1], 5, 30);
const MIXED: JobMix = (&[1, 2, 4], 20, 120);
const LARGE_AND_LONG: JobMix = (&[4, 8], 60, 240);
/// Number of jobs that each user keeps waiting.
const BACKLOG: usize = 6;

/// A fleet of nodes with 8 GPUs, and its users, each with a project, its weight and a job mix.
pub(crate) struct BacklogCase {
    pub(crate) name: &'static str,
    nodes: usize,
    users: &'static [(&'static str, u32, JobMix)],
    /// Each user's due part of the GPU time, in percent.
    pub(crate) due: &'static [f64],
}

const THREE_USERS: &[(&str, u32, JobMix)] =
    &[("ann", 1, SMALL_AND_SHORT), ("bob", 1, MIXED), ("eve", 1, LARGE_AND_LONG)];
const THIRDS: &[f64] = &[100.0 / 3.0; 3];

pub(crate) const CASES: [BacklogCase; 5] = [
    BacklogCase { name: "three users, 32 GPUs", nodes: 4, users: THREE_USERS, due: THIRDS },
    BacklogCase { name: "three users, 8 GPUs", nodes: 1, users: THREE_USERS, due: THIRDS },
    BacklogCase {
        name: "weights 2:1, small jobs first",
        nodes: 4,
        users: &[("a/ann", 2, SMALL_AND_SHORT), ("b/eve", 1, LARGE_AND_LONG)],
        due: &[200.0 / 3.0, 100.0 / 3.0],
    },
    BacklogCase {
        name: "weights 2:1, large jobs first",
        nodes: 4,
        users: &[("a/eve", 2, LARGE_AND_LONG), ("b/ann", 1, SMALL_AND_SHORT)],
        due: &[200.0 / 3.0, 100.0 / 3.0],
    },
    BacklogCase {
        name: "two users share one of two projects",
        nodes: 4,
        users: &[("a/ann", 1, SMALL_AND_SHORT), ("a/eve", 1, LARGE_AND_LONG), ("b/bob", 1, MIXED)],
        due: &[25.0, 25.0, 50.0],
    },
];

impl BacklogCase {
    /// Returns each user's part of the GPU time, and the part of the fleet that was allocated, in
    /// percent. No job has a timeout or checkpoints, so nothing backfills.
    pub(crate) fn run(&self, mut seed: u64, hours: u64) -> (Vec<f64>, f64) {
        let mut below = |limit: u64| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % limit
        };
        let mut fleet = FleetModel::new(self.nodes, 8, 64);
        for &(user, weight, _) in self.users {
            fleet.cluster.sharing.weights.insert(account(user).0, weight);
        }
        while fleet.now_ms < hours * HOUR {
            let mut is_backlog_short = true;
            while is_backlog_short {
                for &(user, _, (sizes, shortest, longest)) in self.users {
                    for _ in fleet.waiting_jobs(user)..BACKLOG {
                        let gpus = sizes[below(sizes.len() as u64) as usize];
                        fleet.submit(
                            user,
                            gpus,
                            shortest * MINUTE + below((longest - shortest) * MINUTE),
                        );
                    }
                }
                fleet.settle();
                is_backlog_short =
                    self.users.iter().any(|(user, ..)| fleet.waiting_jobs(user) == 0);
            }
            fleet.finish_next();
        }
        let total = fleet.gpu_ms.values().sum::<u64>() as f64;
        let used = |user: &str| fleet.gpu_ms.get(&account(user)).copied().unwrap_or(0) as f64;
        let parts = self.users.iter().map(|(user, ..)| 100.0 * used(user) / total);
        (parts.collect(), 100.0 * total / (self.nodes as u64 * 8 * fleet.now_ms) as f64)
    }
}
