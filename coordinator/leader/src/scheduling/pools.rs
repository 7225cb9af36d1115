//! Decides which jobs a [pool](crate::node_pool) needs, by scheduling the waiting tasks on nodes that do
//! not exist yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_pipeline::{Pipeline, Stage};
use runyard_proto::v1::PoolHost;
use runyard_scheduler::{ClusterSnapshot, Demand, GpuQuota, PassOptions, WaitReason, schedule};
use runyard_state::State;
use runyard_state::entity::{Liveness, Node};
use runyard_types::{
    ByteSize, Constraints, DurationMs, GpuRequest, NodeName, POOL_LABEL, POOL_TOLERATION,
    ProjectName, TaskKey,
};

use super::demands::{demand, ready_demands, stage_demand};
use super::end_times::add_required_time;
use super::input_space::add_input_space;
use super::placement::{cluster_snapshot, feasible_nodes, pass_options};
use super::sharing::add_sharing_snapshot;
use crate::node_pool::{HOST_LABEL, NodePool, NodeShape};
use crate::soft_state::LeaderSoftState;

/// What a pool should change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PoolDecision {
    /// The number of nodes of each job to start.
    pub start: Vec<u32>,
    /// The names of the arriving jobs that no waiting task could use.
    pub unneeded: Vec<String>,
    /// The new value of [`NodePool::awaited_jobs`].
    pub awaited_jobs: BTreeMap<TaskKey, usize>,
}

/// Decides at `now`, on the state's elapsed clock. `lookups` are what the lookups of images, commits
/// and mounts need from a node; a task is not queued before they have one.
pub fn decide(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    pool: &NodePool,
    lookups: &[Demand],
) -> PoolDecision {
    let mut demands = ready_demands(state, now, usize::MAX).demands;
    demands.iter_mut().for_each(|it| add_required_time(state, it));
    // Unlike a placement, this counts on the nodes that have yet to reconnect after a failover.
    let mut fleet = cluster_snapshot(state);
    add_sharing_snapshot(soft_state, state, now, &mut fleet);
    add_input_space(soft_state, state, &mut fleet.nodes, &mut demands);

    let options = pass_options(state, now);
    let placed = placed_tasks(&fleet, &demands, &options);
    let mut work = WaitingWork { pool, options, demands, quotas: fleet.gpu_quotas };
    work.remove(&placed);
    work.demands.retain(|it| !it.is_awaiting_preemption);

    let unanswered = lookups.iter().filter(|it| feasible_nodes(state, it).is_empty());
    let by_task: BTreeMap<&TaskKey, Demand> =
        unanswered.filter_map(|it| Some((&it.key, demand_after_lookup(state, it)?))).collect();
    work.demands.extend(by_task.into_values());
    work.into_decision()
}

/// The tasks that no node so far has room for.
struct WaitingWork<'a> {
    pool: &'a NodePool,
    options: PassOptions,
    /// Most urgent first.
    demands: Vec<Demand>,
    /// These count the tasks that were removed from `demands`.
    quotas: BTreeMap<ProjectName, GpuQuota>,
}

impl WaitingWork<'_> {
    fn into_decision(mut self) -> PoolDecision {
        let pool = self.pool;
        let mut decision = PoolDecision::default();
        let mut arriving_count = 0;
        for (index, job) in pool.jobs.iter().enumerate().filter(|(_, job)| job.is_arriving) {
            let size = job.hosts.len();
            let is_wanted = !job.is_outdated && arriving_count + size <= pool.max_nodes;
            let tasks = if is_wanted { self.fill_job(size) } else { None };
            if let Some(tasks) = tasks {
                arriving_count += size;
                decision.awaited_jobs.extend(tasks.into_iter().map(|task| (task, index)));
            } else {
                decision.unneeded.push(job.name.clone());
            }
        }

        // One job at a time shows what the nodes offer, or that the failures are over.
        let is_trying = pool.shape.is_none() || !pool.problem.is_empty();
        let mut free_count = pool.max_nodes.saturating_sub(pool.host_count());
        while !is_trying || arriving_count == 0 {
            let mut seen = BTreeSet::new();
            let sizes = self.demands.iter().map(Demand::gang_size);
            let sizes: Vec<usize> =
                sizes.filter(|size| *size <= free_count && seen.insert(*size)).collect();
            let Some(size) = sizes.into_iter().find(|size| self.fill_job(*size).is_some()) else {
                break;
            };
            decision.start.push(size as u32);
            arriving_count += size;
            free_count -= size;
        }
        decision
    }

    /// Removes and returns the tasks that a new job of `size` nodes would run. Returns `None` unless one
    /// of them needs that many nodes.
    fn fill_job(&mut self, size: usize) -> Option<BTreeSet<TaskKey>> {
        let candidates = self.demands.iter().filter(|it| it.gang_size() <= size).map(|it| {
            let priority = if size > 1 && it.gang_size() == size { i32::MAX } else { it.priority };
            Demand { priority, ..as_far_as_known(self.pool, it) }
        });
        let candidates: Vec<Demand> = candidates.collect();
        let job = ClusterSnapshot { gpu_quotas: self.quotas.clone(), ..new_job(self.pool, size) };
        let placed = placed_tasks(&job, &candidates, &self.options);

        if !candidates.iter().any(|it| it.gang_size() == size && placed.contains(&it.key)) {
            return None;
        }
        self.remove(&placed);
        Some(placed)
    }

    fn remove(&mut self, placed: &BTreeSet<TaskKey>) {
        for task in self.demands.iter().filter(|it| placed.contains(&it.key)) {
            if let Some(quota) = self.quotas.get_mut(&task.key.project) {
                quota.held = quota.held.saturating_add(task.gpu_thousandths());
            }
        }
        self.demands.retain(|it| !placed.contains(&it.key));
    }
}

fn placed_tasks(
    cluster: &ClusterSnapshot,
    demands: &[Demand],
    options: &PassOptions,
) -> BTreeSet<TaskKey> {
    schedule(cluster, demands, options).placements.into_iter().map(|it| it.task).collect()
}

/// Returns a cluster with nothing but `size` new nodes of the pool.
fn new_job(pool: &NodePool, size: usize) -> ClusterSnapshot {
    let names = (0..size).filter_map(|index| NodeName::new(&format!("new-{index}")).ok());
    let nodes = names.map(|name| (name, pool.new_node())).collect();
    ClusterSnapshot { nodes, ..ClusterSnapshot::default() }
}

/// Returns `wanted` without the requirements that only a node's agent can confirm, unless one has joined.
fn as_far_as_known(pool: &NodePool, wanted: &Demand) -> Demand {
    let mut known = wanted.clone();
    if pool.shape.is_none() {
        let GpuRequest { count, share, .. } = known.resources.gpu;
        known.resources.gpu = GpuRequest { count, share, ..GpuRequest::default() };
        known.resources.constrain(|it| {
            it.labels.retain(|key, _| key == POOL_LABEL);
            let (labels, tolerations) = (it.labels.clone(), it.tolerations.clone());
            *it = Constraints { labels, tolerations, ..Constraints::default() };
        });
        known.mounts.clear();
        known.network = None;
    }
    known
}

/// Returns what a task that waits for a lookup needs from a node that answers it and then runs the task.
fn demand_after_lookup(state: &State, lookup: &Demand) -> Option<Demand> {
    let mut wanted = demand(state, state.tasks.get(&lookup.key)?);
    wanted.needs_container |= lookup.needs_container;
    wanted.mounts.extend(lookup.mounts.iter().cloned());
    add_required_time(state, &mut wanted);
    Some(wanted)
}

/// Returns why new nodes of the pool could not run the task, regardless of other work.
fn obstacle(pool: &NodePool, wanted: &Demand) -> Option<String> {
    let (name, size) = (&pool.name, wanted.gang_size());
    if size > pool.max_nodes {
        return Some(format!(
            "pool {name} is limited to `--max {}`, {size} wanted",
            pool.max_nodes
        ));
    }

    let wanted = [as_far_as_known(pool, wanted)];
    let plan = schedule(&new_job(pool, size), &wanted, &PassOptions::default());
    let reason = &plan.waiting.first()?.reasons.first()?.reason;
    let lacks_time_limit = matches!(reason, WaitReason::EndsTooSoon { max_duration_ms: None });
    let hint = if lacks_time_limit { " (for a command, pass `--time-limit`)" } else { "" };
    Some(format!("the nodes of pool {name} cannot run it: {reason}{hint}"))
}

/// Returns the name of a pool that could run the stage.
///
/// # Errors
/// Returns why each pool could not.
pub fn pool_for_stage<'a>(
    pools: &'a [Arc<NodePool>],
    project: &ProjectName,
    pipeline: &Pipeline,
    stage: &Stage,
) -> Result<&'a str, Vec<String>> {
    if !pools.is_empty() && stage.deploy().is_some() && !stage.resources.tolerates_pools() {
        return Err(vec![format!(
            "its replicas use a pool's nodes only if the stage has `tolerations: [{POOL_TOLERATION}]`"
        )]);
    }

    let mut obstacles = Vec::new();
    for pool in pools {
        match obstacle(pool, &stage_demand(project, pipeline, stage)) {
            Some(found) => obstacles.push(found),
            None => return Ok(pool.name.as_str()),
        }
    }
    Err(obstacles)
}

/// Returns whether a pool could start a node for a lookup that needs one like `lookup`.
pub fn can_provide_node(pools: &[Arc<NodePool>], state: &State, lookup: &Demand) -> bool {
    demand_after_lookup(state, lookup)
        .is_some_and(|wanted| pools.iter().any(|pool| obstacle(pool, &wanted).is_none()))
}

/// Describes what the pool does for a queued task, or why it does nothing.
pub fn explain_wait(pool: &NodePool, state: &State, waiting: &Demand) -> Option<String> {
    let mut waiting = waiting.clone();
    add_required_time(state, &mut waiting);
    let limit = || {
        let (name, count, max) = (&pool.name, pool.host_count(), pool.max_nodes);
        let size = waiting.gang_size();
        (count + size > max).then(|| {
            format!("pool {name} uses {count} of its {max} nodes, and cannot add {size} more")
        })
    };
    pool.request_for(&waiting.key)
        .or_else(|| obstacle(pool, &waiting))
        .or_else(|| pool.describe_problem())
        .or_else(limit)
}

/// Returns the nodes that the pool has enrolled, each with the name of its host.
pub fn nodes_by_host<'a>(state: &'a State, pool: &str) -> BTreeMap<&'a str, &'a Node> {
    let mut by_host = BTreeMap::new();
    for node in state.nodes.values().filter(|node| node.pool().is_some_and(|it| it == pool)) {
        if let Some(host) = node.join_binding.labels.get(HOST_LABEL) {
            by_host.insert(host.as_str(), &**node);
        }
    }
    by_host
}

/// Returns whether the node's agent has a session.
pub fn is_connected(soft_state: &LeaderSoftState, node: &Node) -> bool {
    soft_state.session(&node.name).is_some_and(|session| !session.sender.is_closed())
}

/// Returns the pool's hosts whose agents have connected, and takes its shape from the newest of them.
pub fn observe_hosts(
    soft_state: &LeaderSoftState,
    state: &State,
    pool: &mut NodePool,
) -> Vec<PoolHost> {
    let mut nodes = nodes_by_host(state, &pool.name);
    nodes.retain(|_, node| node.liveness != Liveness::Joined && !node.version.is_empty());

    let current_hosts = pool.jobs.iter().filter(|job| !job.is_outdated).flat_map(|job| &job.hosts);
    let current_nodes = current_hosts.filter_map(|host| nodes.get(host.as_str()));
    if let Some(newest) = current_nodes.max_by_key(|node| node.joined_at) {
        let disk_bytes = soft_state.input_space(&newest.name).map(|report| report.disk_bytes);
        pool.shape = Some(NodeShape::of(newest, disk_bytes.filter(|it| *it > 0).map(ByteSize)));
    }

    let hosts = nodes.into_iter().map(|(host, node)| {
        let is_busy = !node.workers.is_empty() || !node.uploading_kept.is_empty();
        let has_exited = node.is_leaving && !is_busy && !is_connected(soft_state, node);
        let has_left = has_exited || node.liveness == Liveness::Lost;
        PoolHost { name: host.to_owned(), is_busy, has_left }
    });
    hosts.collect()
}

#[cfg(test)]
mod tests;
