//! The order of the demands of one priority class: between projects by weight, within a project
//! between users, and for one user by the submission's priority and by age.
//!
//! Demands with GPUs and demands without are ordered separately, each by the use of its own
//! resource. The two sequences are merged, because both need CPUs and memory.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};

use crate::Demand;
use crate::accounts::{CPU, FairAccounts, FairRank, GPU};

/// A demand and its position in the order by submission priority and age.
#[derive(Clone, Copy)]
pub(crate) struct QueueEntry {
    /// The demand's index in the queue.
    pub(crate) demand: usize,
    pub(crate) position: usize,
}

/// The sort key of a user within a project, or of a project. The lowest goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OrderKey {
    /// False for the user whose next task has reserved the project's quota.
    lacks_quota_reservation: bool,
    /// Whether the user is underserved, ordinary or beyond their share.
    rank: FairRank,
    /// Recent usage, which orders the keys of one rank.
    score: u128,
    /// Since when the user's next demand has waited.
    since_ms: u64,
    /// The user's position in the order by name, which breaks ties.
    name_order: usize,
    user: usize,
}

/// The waiting demands for one resource.
struct ResourceQueue {
    by_user: Vec<VecDeque<QueueEntry>>,
    /// For each project, its users that have demands, except the one that is in `projects`.
    users: Vec<BinaryHeap<Reverse<OrderKey>>>,
    /// The next user of each project, with the project's score in place of the user's.
    projects: BinaryHeap<Reverse<OrderKey>>,
}

/// Yields demands one at a time. The order reflects charges to the accounts between calls.
pub(crate) struct FairOrder<'q> {
    with_quota_reserved: &'q BTreeSet<usize>,
    resources: [ResourceQueue; 2],
    /// The user and resource of the last demand. The user's key is recomputed by the next call.
    last_yielded: Option<(usize, usize)>,
}

impl<'q> FairOrder<'q> {
    /// `entries` are in order of position. Demands in `with_quota_reserved` go first in their
    /// project.
    pub(crate) fn new(
        entries: impl Iterator<Item = QueueEntry>,
        with_quota_reserved: &'q BTreeSet<usize>,
        accounts: &FairAccounts<'_>,
    ) -> Self {
        let empty_queue = |_| ResourceQueue {
            by_user: vec![VecDeque::new(); accounts.users.len()],
            users: vec![BinaryHeap::new(); accounts.projects.len()],
            projects: BinaryHeap::new(),
        };
        let mut order = Self {
            with_quota_reserved,
            resources: [GPU, CPU].map(empty_queue),
            last_yielded: None,
        };

        for entry in entries {
            let charge = accounts.charges[entry.demand];
            let user_queue = &mut order.resources[charge.resource].by_user[charge.user];
            if with_quota_reserved.contains(&entry.demand) {
                user_queue.push_front(entry);
            } else {
                user_queue.push_back(entry);
            }
        }

        for resource in [GPU, CPU] {
            (0..accounts.users.len()).for_each(|user| order.enqueue_user(accounts, user, resource));
            (0..accounts.projects.len())
                .for_each(|project| order.enqueue_project(accounts, project, resource));
        }
        order
    }

    pub(crate) fn next(&mut self, accounts: &FairAccounts<'_>) -> Option<QueueEntry> {
        if let Some((user, resource)) = self.last_yielded.take() {
            self.enqueue_user(accounts, user, resource);
            self.enqueue_project(accounts, accounts.users[user].project, resource);
        }

        let first_key = |resource: usize| self.resources[resource].projects.peek().map(|key| key.0);
        let resource = match (first_key(GPU), first_key(CPU)) {
            (Some(gpu), Some(cpu)) if self.is_cpu_first(accounts, gpu, cpu) => CPU,
            (Some(_), _) => GPU,
            (None, _) => CPU,
        };

        let waiting = &mut self.resources[resource];
        let Reverse(OrderKey { user, .. }) = waiting.projects.pop()?;
        self.last_yielded = Some((user, resource));
        waiting.by_user[user].pop_front()
    }

    /// Compares the next demand with GPUs and the next one without. Of two users, the one who holds
    /// the smaller part of their share goes first.
    fn is_cpu_first(&self, accounts: &FairAccounts<'_>, gpu: OrderKey, cpu: OrderKey) -> bool {
        let position = |key: OrderKey, resource: usize| {
            self.resources[resource].by_user[key.user].front().map(|entry| entry.position)
        };
        if gpu.user == cpu.user {
            return position(cpu, CPU) < position(gpu, GPU);
        }

        let key = |key: OrderKey, resource: usize| {
            let share = accounts.users[key.user].shares[resource];
            let share_used = share.held.saturating_mul(1_000_000) / share.entitled.max(1);
            (key.rank, share_used, key.since_ms)
        };
        key(cpu, CPU) < key(gpu, GPU)
    }

    fn enqueue_user(&mut self, accounts: &FairAccounts<'_>, user: usize, resource: usize) {
        let waiting = &mut self.resources[resource];
        let Some(&QueueEntry { demand, .. }) = waiting.by_user[user].front() else { return };
        waiting.users[accounts.users[user].project].push(Reverse(OrderKey {
            lacks_quota_reservation: !self.with_quota_reserved.contains(&demand),
            rank: accounts.rank(demand),
            score: accounts.user_score(user, resource),
            since_ms: accounts.charges[demand].since_ms,
            name_order: accounts.users[user].name_order,
            user,
        }));
    }

    fn enqueue_project(&mut self, accounts: &FairAccounts<'_>, project: usize, resource: usize) {
        let waiting = &mut self.resources[resource];
        if let Some(Reverse(next)) = waiting.users[project].pop() {
            let score = accounts.project_score(project, resource);
            waiting.projects.push(Reverse(OrderKey {
                lacks_quota_reservation: true,
                score,
                ..next
            }));
        }
    }
}

/// Returns the whole queue ordered by class, then by submission priority, age and key.
pub(crate) fn by_priority_and_age(queue: &[Demand]) -> Vec<QueueEntry> {
    let keys = queue.iter().enumerate().map(|(index, demand)| {
        (
            Reverse((demand.priority, demand.owner_priority)),
            demand.ready_since_ms,
            &demand.key,
            index,
        )
    });
    let mut keys: Vec<_> = keys.collect();
    keys.sort_unstable();
    let entries = keys.into_iter().enumerate();
    entries.map(|(position, (.., demand))| QueueEntry { demand, position }).collect()
}
