//! The accounts of a pass: what each project and user is entitled to, holds and has used.

use std::collections::BTreeMap;

use runyard_types::{ProjectName, WHOLE_GPU};

use crate::sharing::LastServed;
use crate::{
    Account, AccountShare, AccountUsage, Availability, ClusterSnapshot, Demand, ResourceShare,
};

/// Indexes the pairs of figures below: tasks with GPUs are ordered by GPU use, others by CPU use.
pub(crate) const GPU: usize = 0;
pub(crate) const CPU: usize = 1;

/// An allocation counts as if it had already lasted this long, so that the order reacts to a
/// placement at once.
const HORIZON_MAX_MS: u64 = 3_600_000;
/// In a fleet with little history the horizon is this fraction of the history, which it would
/// otherwise drown.
const HORIZONS_IN_HISTORY: u64 = 16;
/// A user who queues a task after holding nothing for this long is a newcomer.
const ABSENCE_MS: u64 = 600_000;
/// A user who has waited and held nothing for this long is a newcomer too.
const DEBT_MAX_MS: u64 = 24 * 3_600_000;

/// The coarse position of a user's next task in its class. Usage orders the tasks of one rank.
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
    pub(crate) by_name: usize,
    pub(crate) project: usize,
    pub(crate) shares: [ResourceShare; 2],
    served: [LastServed; 2],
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
    numbers: BTreeMap<(u64, &'a ProjectName, &'a str), usize>,
    horizon_ms: [u64; 2],
    is_anyone_below_share: bool,
    now_ms: u64,
}

impl<'a> FairAccounts<'a> {
    pub(crate) fn new(cluster: &'a ClusterSnapshot, queue: &'a [Demand], now_ms: u64) -> Self {
        let mut all = Self {
            users: Vec::new(),
            projects: Vec::new(),
            charges: Vec::with_capacity(queue.len()),
            numbers: BTreeMap::new(),
            horizon_ms: [1; 2],
            is_anyone_below_share: false,
            now_ms,
        };
        let mut projects = BTreeMap::new();
        for ((project, name), AccountUsage { gpu, cpu }) in &cluster.sharing.usage {
            let user = all.enter(cluster, &mut projects, project, name);
            for (share, used) in all.users[user].shares.iter_mut().zip([gpu, cpu]) {
                (share.held, share.recent_ms) = (used.held, used.recent_ms);
            }
        }
        for demand in queue {
            let user = all.enter(cluster, &mut projects, &demand.key.project, &demand.owner);
            let (resource, amount) = match demand.resources.gpu.count {
                0 => (CPU, demand.resources.cpu.get().saturating_mul(demand.gang() as u64).max(1)),
                _ => (GPU, demand.gpu_thousandths()),
            };
            let waiting = &mut all.users[user].shares[resource].waiting;
            *waiting = waiting.saturating_add(amount);
            all.charges.push(DemandCharge {
                user,
                resource,
                amount,
                since_ms: demand.since_ms,
                is_trial: demand.is_trial,
            });
        }
        for (by_name, user) in all.by_name().into_iter().enumerate() {
            all.users[user].by_name = by_name;
        }
        for ((project, name), served) in &cluster.sharing.memory.served {
            if let Some(user) = all.number(project, name) {
                let ended =
                    |last| if last == LastServed::Still { LastServed::At(now_ms) } else { last };
                all.users[user].served = served.map(ended);
            }
        }
        for (resource, free) in free_capacity(cluster).into_iter().enumerate() {
            all.entitle(cluster, resource, free);
        }
        all.is_anyone_below_share = (0..all.users.len()).any(|user| all.is_below_share(user));
        all
    }

    fn enter(
        &mut self,
        cluster: &ClusterSnapshot,
        projects: &mut BTreeMap<&'a ProjectName, usize>,
        project: &'a ProjectName,
        name: &'a str,
    ) -> usize {
        *self.numbers.entry(account_key(project, name)).or_insert_with(|| {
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
            let (shares, served) = Default::default();
            self.users.push(UserState { name, by_name: 0, project, shares, served });
            self.users.len() - 1
        })
    }

    /// Divides the held and the `free` amount of a resource between the projects and their users.
    fn entitle(&mut self, cluster: &ClusterSnapshot, resource: usize, free: u64) {
        let mut members = vec![Vec::new(); self.projects.len()];
        let (mut capacity, mut history_ms) = (free, 0_u64);
        for (number, user) in self.users.iter().enumerate() {
            let (own, sum) =
                (user.shares[resource], &mut self.projects[user.project].shares[resource]);
            sum.held = sum.held.saturating_add(own.held);
            sum.waiting = sum.waiting.saturating_add(own.waiting);
            sum.recent_ms = sum.recent_ms.saturating_add(own.recent_ms);
            capacity = capacity.saturating_add(own.held);
            history_ms = history_ms.saturating_add(own.recent_ms);
            members[user.project].push(number);
        }
        let busy_ms = history_ms.saturating_mul(1_000) / capacity.max(1);
        self.horizon_ms[resource] = (busy_ms / HORIZONS_IN_HISTORY).clamp(1, HORIZON_MAX_MS);
        let wanted = |share: ResourceShare| share.held.saturating_add(share.waiting);
        let claims = self.projects.iter().map(|project| {
            let quota = cluster.gpu_quotas.get(project.name).filter(|_| resource == GPU);
            let most = quota.map_or(u64::MAX, |quota| quota.most);
            (wanted(project.shares[resource]).min(most), project.weight)
        });
        let parts = divide(capacity, &claims.collect::<Vec<_>>());
        for (users, part) in members.into_iter().zip(parts) {
            let claims = users.iter().map(|&user| (wanted(self.users[user].shares[resource]), 1));
            for (&user, part) in users.iter().zip(divide(part, &claims.collect::<Vec<_>>())) {
                self.users[user].shares[resource].entitled = part;
            }
        }
    }

    pub(crate) fn number(&self, project: &ProjectName, user: &str) -> Option<usize> {
        self.numbers.get(&account_key(project, user)).copied()
    }

    /// Returns the users' indexes in the order of project and user names.
    fn by_name(&self) -> Vec<usize> {
        let mut users: Vec<_> =
            self.numbers.iter().map(|(&(_, project, name), &user)| (project, name, user)).collect();
        users.sort_unstable();
        users.into_iter().map(|(.., user)| user).collect()
    }

    /// Counts the demand at queue index `demand` as held from now on.
    pub(crate) fn charge(&mut self, demand: usize) {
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

    fn score(&self, share: ResourceShare, resource: usize) -> u128 {
        u128::from(share.recent_ms) * 1_000
            + u128::from(share.held) * u128::from(self.horizon_ms[resource])
    }

    /// Returns the rank of the demand at queue index `demand` as its user's next task.
    pub(crate) fn rank(&self, demand: usize) -> FairRank {
        let DemandCharge { user, resource, amount, since_ms, is_trial } = self.charges[demand];
        let ResourceShare { held, entitled, .. } = self.users[user].shares[resource];
        let is_newcomer = || match self.users[user].served[resource] {
            LastServed::At(ms) => {
                since_ms.saturating_sub(ms) >= ABSENCE_MS
                    || self.now_ms.saturating_sub(ms) >= DEBT_MAX_MS
            }
            LastServed::LongAgo | LastServed::Still => true,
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

    /// Returns the thousandths down to which a user's trials are preempted, and up to which the user
    /// preempts the trials of others. A share above one GPU is rounded down, because otherwise no
    /// whole GPU could move between users whose shares are fractions.
    pub(crate) fn guaranteed_gpus(&self, user: usize) -> u64 {
        let (entitled, whole) = (self.users[user].shares[GPU].entitled, u64::from(WHOLE_GPU));
        if entitled < whole { entitled } else { entitled / whole * whole }
    }

    pub(crate) fn is_below_share(&self, user: usize) -> bool {
        self.users[user].shares[GPU].held < self.guaranteed_gpus(user)
    }

    /// Returns when the accounts last held something, for the next pass.
    pub(crate) fn served(&self) -> BTreeMap<Account, [LastServed; 2]> {
        let users = self.users.iter().filter_map(|user| {
            let last =
                [GPU, CPU].map(|resource| match (user.shares[resource], user.served[resource]) {
                    (share, _) if share.held > 0 => LastServed::Still,
                    (share, LastServed::At(ms))
                        if share.waiting > 0 || self.now_ms.saturating_sub(ms) < ABSENCE_MS =>
                    {
                        LastServed::At(ms)
                    }
                    _ => LastServed::LongAgo,
                });
            let account = || (self.projects[user.project].name.clone(), user.name.to_owned());
            (last != [LastServed::LongAgo; 2]).then(|| (account(), last))
        });
        users.collect()
    }
}

/// Returns the share and the use of each user who has used the fleet recently or has a demand in
/// `queue`, ordered by project and user.
pub fn shares(cluster: &ClusterSnapshot, queue: &[Demand]) -> Vec<AccountShare> {
    let all = FairAccounts::new(cluster, queue, 0);
    let row = |&user: &usize| {
        let UserState { name, project, shares: [gpu, cpu], .. } = all.users[user];
        let ProjectState { name: project, weight, .. } = all.projects[project];
        AccountShare { project: project.clone(), user: name.to_owned(), weight, gpu, cpu }
    };
    all.by_name().iter().map(row).collect()
}

fn account_key<'a>(project: &'a ProjectName, user: &'a str) -> (u64, &'a ProjectName, &'a str) {
    let bytes = project.as_str().bytes().chain(user.bytes());
    (
        bytes.fold(0_u64, |hash, byte| hash.wrapping_mul(31).wrapping_add(u64::from(byte))),
        project,
        user,
    )
}

/// Returns the thousandths of GPUs and of CPUs that are free on open nodes.
fn free_capacity(cluster: &ClusterSnapshot) -> [u64; 2] {
    let mut free = [0_u64; 2];
    for node in cluster.nodes.values().filter(|node| node.availability == Availability::Open) {
        for device in
            node.devices.iter().filter(|one| one.holder.is_none() && one.withheld.is_none())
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
    let mut order: Vec<usize> = (0..claims.len()).collect();
    let cross = |a: usize, b: usize| u128::from(claims[a].0) * u128::from(claims[b].1);
    order.sort_by(|&a, &b| cross(a, b).cmp(&cross(b, a)));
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
