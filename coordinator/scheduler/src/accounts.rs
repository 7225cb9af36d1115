//! The accounts of a pass: what each project and user is entitled to, holds and has used.
//!
//! A *pass* is one round of scheduling, and a *demand* is the request of a queued task. Amounts are
//! in thousandths of a GPU or CPU.

use std::collections::BTreeMap;

use runyard_types::{ProjectName, WHOLE_GPU};

use crate::sharing::LastServed;
use crate::{
    Account, AccountShare, AccountUsage, Availability, ClusterSnapshot, Demand, ResourceShare,
};

/// Indexes into the two-element arrays that hold one figure per resource. Tasks with GPUs are
/// ordered by GPU use, others by CPU use.
pub(crate) const GPU: usize = 0;
pub(crate) const CPU: usize = 1;

/// An allocation counts as if it had already lasted this long, so that the order reacts to a
/// placement at once.
const HORIZON_MAX_MS: u64 = 3_600_000;
/// In a fleet with little usage history, the horizon is the history divided by this number. A
/// longer one would make current allocations outweigh all past use.
const HORIZONS_IN_HISTORY: u64 = 16;
/// A user who queues a task after holding nothing for this long is a newcomer.
const ABSENCE_MS: u64 = 600_000;
/// A user who has waited and held nothing for this long is a newcomer too.
const STARVATION_MS: u64 = 24 * 3_600_000;

/// The coarse position of a user's next task in its priority class. Usage orders tasks of one rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FairRank {
    /// The user is a newcomer or far below the share, and goes first whatever was used earlier.
    Underserved,
    Ordinary,
    /// A trial beyond its owner's share, while another user is below theirs.
    Surplus,
}

#[derive(Clone)]
pub(crate) struct UserState<'a> {
    name: &'a str,
    /// The position in the order of project and user names, which breaks ties.
    pub(crate) name_order: usize,
    pub(crate) project: usize,
    pub(crate) shares: [ResourceShare; 2],
    last_served: [LastServed; 2],
}

#[derive(Clone)]
pub(crate) struct ProjectState<'a> {
    name: &'a ProjectName,
    weight: u32,
    shares: [ResourceShare; 2],
}

/// The user, the resource and the amount that a demand is charged to. It repeats all that the order
/// needs of the demand, because reading the much larger demands out of sequence misses the cache.
#[derive(Clone, Copy)]
pub(crate) struct DemandCharge {
    pub(crate) user: usize,
    pub(crate) resource: usize,
    pub(crate) amount: u64,
    /// When the task became ready to run.
    pub(crate) since_ms: u64,
    is_trial: bool,
}

/// All accounts that have used the fleet recently or have waiting demands.
#[derive(Clone)]
pub(crate) struct FairAccounts<'a> {
    pub(crate) users: Vec<UserState<'a>>,
    pub(crate) projects: Vec<ProjectState<'a>>,
    /// By queue index.
    pub(crate) charges: Vec<DemandCharge>,
    /// The index of each user. The key starts with a hash, which spares most comparisons of names.
    user_indexes: BTreeMap<(u64, &'a ProjectName, &'a str), usize>,
    horizon_ms: [u64; 2],
    is_anyone_below_share: bool,
    now_ms: u64,
}

impl<'a> FairAccounts<'a> {
    pub(crate) fn new(cluster: &'a ClusterSnapshot, queue: &'a [Demand], now_ms: u64) -> Self {
        let mut accounts = Self {
            users: Vec::new(),
            projects: Vec::new(),
            charges: Vec::with_capacity(queue.len()),
            user_indexes: BTreeMap::new(),
            horizon_ms: [1; 2],
            is_anyone_below_share: false,
            now_ms,
        };

        let mut projects = BTreeMap::new();
        for ((project, name), AccountUsage { gpu, cpu }) in &cluster.sharing.usage {
            let user = accounts.find_or_add_user(cluster, &mut projects, project, name);
            for (share, used) in accounts.users[user].shares.iter_mut().zip([gpu, cpu]) {
                (share.held, share.recent_ms) = (used.held, used.recent_ms);
            }
        }

        for demand in queue {
            let user = accounts.find_or_add_user(
                cluster,
                &mut projects,
                &demand.key.project,
                &demand.owner,
            );
            let (resource, amount) = match demand.resources.gpu.count {
                0 => (
                    CPU,
                    demand.resources.cpu.get().saturating_mul(demand.gang_size() as u64).max(1),
                ),
                _ => (GPU, demand.gpu_thousandths()),
            };
            let waiting = &mut accounts.users[user].shares[resource].waiting;
            *waiting = waiting.saturating_add(amount);
            accounts.charges.push(DemandCharge {
                user,
                resource,
                amount,
                since_ms: demand.ready_since_ms,
                is_trial: demand.is_trial,
            });
        }

        for (name_order, user) in accounts.users_by_name().into_iter().enumerate() {
            accounts.users[user].name_order = name_order;
        }

        for ((project, name), last_served) in &cluster.sharing.queue_memory.last_served {
            if let Some(user) = accounts.user_index(project, name) {
                let end_if_ongoing =
                    |last| if last == LastServed::Ongoing { LastServed::At(now_ms) } else { last };
                accounts.users[user].last_served = last_served.map(end_if_ongoing);
            }
        }

        for (resource, free) in free_capacity(cluster).into_iter().enumerate() {
            accounts.compute_entitlements(cluster, resource, free);
        }
        accounts.is_anyone_below_share =
            (0..accounts.users.len()).any(|user| accounts.is_below_share(user));
        accounts
    }

    fn find_or_add_user(
        &mut self,
        cluster: &ClusterSnapshot,
        projects: &mut BTreeMap<&'a ProjectName, usize>,
        project: &'a ProjectName,
        name: &'a str,
    ) -> usize {
        *self.user_indexes.entry(account_key(project, name)).or_insert_with(|| {
            let project = *projects.entry(project).or_insert_with(|| {
                let weight =
                    cluster.sharing.weights.get(project).map_or(1, |&weight| weight.max(1));
                self.projects.push(ProjectState {
                    name: project,
                    weight,
                    shares: Default::default(),
                });
                self.projects.len() - 1
            });
            let (shares, last_served) = Default::default();
            self.users.push(UserState { name, name_order: 0, project, shares, last_served });
            self.users.len() - 1
        })
    }

    /// Divides the held and the `free` amount of a resource between the projects and their users.
    fn compute_entitlements(&mut self, cluster: &ClusterSnapshot, resource: usize, free: u64) {
        let mut members = vec![Vec::new(); self.projects.len()];
        let (mut capacity, mut history_ms) = (free, 0_u64);
        for (index, user) in self.users.iter().enumerate() {
            let user_share = user.shares[resource];
            let project_share = &mut self.projects[user.project].shares[resource];
            project_share.held = project_share.held.saturating_add(user_share.held);
            project_share.waiting = project_share.waiting.saturating_add(user_share.waiting);
            project_share.recent_ms = project_share.recent_ms.saturating_add(user_share.recent_ms);
            capacity = capacity.saturating_add(user_share.held);
            history_ms = history_ms.saturating_add(user_share.recent_ms);
            members[user.project].push(index);
        }

        let busy_ms = history_ms.saturating_mul(1_000) / capacity.max(1);
        self.horizon_ms[resource] = (busy_ms / HORIZONS_IN_HISTORY).clamp(1, HORIZON_MAX_MS);

        let claimed = |share: ResourceShare| share.held.saturating_add(share.waiting);
        let claims = self.projects.iter().map(|project| {
            let limit = match cluster.gpu_quotas.get(project.name) {
                Some(quota) if resource == GPU => quota.limit,
                _ => u64::MAX,
            };
            (claimed(project.shares[resource]).min(limit), project.weight)
        });
        let parts = divide(capacity, &claims.collect::<Vec<_>>());

        for (users, part) in members.into_iter().zip(parts) {
            let claims = users.iter().map(|&user| (claimed(self.users[user].shares[resource]), 1));
            for (&user, part) in users.iter().zip(divide(part, &claims.collect::<Vec<_>>())) {
                self.users[user].shares[resource].entitled = part;
            }
        }
    }

    pub(crate) fn user_index(&self, project: &ProjectName, user: &str) -> Option<usize> {
        self.user_indexes.get(&account_key(project, user)).copied()
    }

    /// Returns the users' indexes in the order of project and user names.
    fn users_by_name(&self) -> Vec<usize> {
        let mut users: Vec<_> = self
            .user_indexes
            .iter()
            .map(|(&(_, project, name), &user)| (project, name, user))
            .collect();
        users.sort_unstable();
        users.into_iter().map(|(.., user)| user).collect()
    }

    /// Counts the demand at queue index `demand` as held from now on.
    pub(crate) fn charge_demand(&mut self, demand: usize) {
        let DemandCharge { user, resource, amount, .. } = self.charges[demand];
        let user = &mut self.users[user];
        for share in [&mut user.shares[resource], &mut self.projects[user.project].shares[resource]]
        {
            share.held = share.held.saturating_add(amount);
            share.waiting = share.waiting.saturating_sub(amount);
        }
    }

    pub(crate) fn user_score(&self, user: usize, resource: usize) -> u128 {
        self.score(self.users[user].shares[resource], resource)
    }

    pub(crate) fn project_score(&self, project: usize, resource: usize) -> u128 {
        let project = &self.projects[project];
        (self.score(project.shares[resource], resource) << 32) / u128::from(project.weight)
    }

    /// Returns the recent and current use as one figure. A lower score goes first.
    fn score(&self, share: ResourceShare, resource: usize) -> u128 {
        u128::from(share.recent_ms) * 1_000
            + u128::from(share.held) * u128::from(self.horizon_ms[resource])
    }

    /// Returns the rank of the demand at queue index `demand` as its user's next task.
    pub(crate) fn rank(&self, demand: usize) -> FairRank {
        let DemandCharge { user, resource, amount, since_ms, is_trial } = self.charges[demand];
        let ResourceShare { held, entitled, .. } = self.users[user].shares[resource];
        let is_newcomer = || match self.users[user].last_served[resource] {
            LastServed::At(ms) => {
                since_ms.saturating_sub(ms) >= ABSENCE_MS
                    || self.now_ms.saturating_sub(ms) >= STARVATION_MS
            }
            LastServed::LongAgo | LastServed::Ongoing => true,
        };

        if held == 0 && (amount <= entitled || is_newcomer())
            || held.saturating_add(amount) <= entitled / 2
        {
            FairRank::Underserved
        } else if is_trial
            && resource == GPU
            && self.is_anyone_below_share
            && held >= self.guaranteed_gpus(user)
        {
            FairRank::Surplus
        } else {
            FairRank::Ordinary
        }
    }

    /// Returns the thousandths down to which a user's trials are preempted, and up to which the
    /// user preempts the trials of others. A share above one GPU is rounded down, because otherwise
    /// no whole GPU could move between users whose shares are fractions.
    pub(crate) fn guaranteed_gpus(&self, user: usize) -> u64 {
        let entitled = self.users[user].shares[GPU].entitled;
        let one_gpu = u64::from(WHOLE_GPU);
        if entitled < one_gpu { entitled } else { entitled / one_gpu * one_gpu }
    }

    pub(crate) fn is_below_share(&self, user: usize) -> bool {
        self.users[user].shares[GPU].held < self.guaranteed_gpus(user)
    }

    /// Returns when the accounts last held something, for the next pass.
    pub(crate) fn last_served(&self) -> BTreeMap<Account, [LastServed; 2]> {
        let users = self.users.iter().filter_map(|user| {
            let last = [GPU, CPU].map(|resource| {
                match (user.shares[resource], user.last_served[resource]) {
                    (share, _) if share.held > 0 => LastServed::Ongoing,
                    (share, LastServed::At(ms))
                        if share.waiting > 0 || self.now_ms.saturating_sub(ms) < ABSENCE_MS =>
                    {
                        LastServed::At(ms)
                    }
                    _ => LastServed::LongAgo,
                }
            });
            let account = || (self.projects[user.project].name.clone(), user.name.to_owned());
            (last != [LastServed::LongAgo; 2]).then(|| (account(), last))
        });
        users.collect()
    }
}

/// Returns the share and the use of each user who has used the fleet recently or has a demand in
/// `queue`, ordered by project and user.
pub fn account_shares(cluster: &ClusterSnapshot, queue: &[Demand]) -> Vec<AccountShare> {
    let accounts = FairAccounts::new(cluster, queue, 0);
    let row = |&user: &usize| {
        let UserState { name, project, shares: [gpu, cpu], .. } = accounts.users[user];
        let ProjectState { name: project, weight, .. } = accounts.projects[project];
        AccountShare { project: project.clone(), user: name.to_owned(), weight, gpu, cpu }
    };
    accounts.users_by_name().iter().map(row).collect()
}

fn account_key<'a>(project: &'a ProjectName, user: &'a str) -> (u64, &'a ProjectName, &'a str) {
    let bytes = project.as_str().bytes().chain(user.bytes());
    let hash = bytes.fold(0_u64, |hash, byte| hash.wrapping_mul(31).wrapping_add(u64::from(byte)));
    (hash, project, user)
}

/// Returns the thousandths of GPUs and of CPUs that are free on open nodes.
fn free_capacity(cluster: &ClusterSnapshot) -> [u64; 2] {
    let mut free = [0_u64; 2];
    for node in cluster.nodes.values().filter(|node| node.availability == Availability::Open) {
        for device in node
            .devices
            .iter()
            .filter(|device| device.holder.is_none() && device.withheld_reason.is_none())
        {
            let shared: u64 = device.shares.iter().map(|share| u64::from(share.thousandths)).sum();
            free[GPU] += u64::from(WHOLE_GPU).saturating_sub(shared);
        }
        free[CPU] = free[CPU].saturating_add(node.cpu.saturating_sub(node.cpu_used).get());
    }
    free
}

/// Divides `total` between claims, each an amount and a weight. No claim gets more than its amount,
/// and what it leaves goes to the others by weight (max-min fairness).
fn divide(mut total: u64, claims: &[(u64, u32)]) -> Vec<u64> {
    // Sort by amount per weight, compared without dividing.
    let mut order: Vec<usize> = (0..claims.len()).collect();
    let cross_product = |a: usize, b: usize| u128::from(claims[a].0) * u128::from(claims[b].1);
    order.sort_by(|&a, &b| cross_product(a, b).cmp(&cross_product(b, a)));

    let mut weights: u128 = claims.iter().map(|&(_, weight)| u128::from(weight)).sum();
    let mut parts = vec![0; claims.len()];
    let mut is_scarce = false;
    for claim in order {
        let (amount, weight) = claims[claim];
        let part = (u128::from(total) * u128::from(weight) / weights) as u64;
        parts[claim] = part.min(amount);
        // All remaining claims exceed their parts. Their remainders are dropped, so that equal
        // claims get equal parts in any order.
        is_scarce |= amount > part;
        if !is_scarce {
            total -= amount;
            weights -= u128::from(weight);
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::divide;

    #[test]
    fn unclaimed_part_of_a_share_goes_to_the_others_by_weight() {
        assert_eq!(divide(10, &[(100, 2), (1, 1), (100, 1)]), [6, 1, 3]);
        assert_eq!(divide(8, &[(9, 1), (9, 1), (9, 1)]), [2, 2, 2]);
        assert_eq!(divide(8, &[(3, 1), (0, 5)]), [3, 0]);
        assert_eq!(divide(u64::MAX, &[(u64::MAX, u32::MAX)]), [u64::MAX]);
    }
}
