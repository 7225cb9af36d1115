//! Computes placements for queued tasks.
//!
//! A *demand* is a queued task as the scheduler sees it. The *queue memory* is what one pass hands
//! to the next, such as its reservations. *Sharing* is the data for fair share, whereas a device's
//! *shares* are the fractions of it that workers hold.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use runyard_scheduler::{
    Availability, ClusterSnapshot, Demand, Device, DeviceShare, GpuQuota, Node, PassOptions,
    QueueMemory, Reservation, SchedulingPlan, schedule,
};
use runyard_state::entity::{self, Attempt, Eligibility, Liveness};
use runyard_state::{Command, LendReservation, Placement, State, WorkerPlacement};
use runyard_types::FrozenText;
use runyard_types::{Arch, DurationMs, NodeFault, NodeName, ProjectName, TaskKey, WorkerKey};

use super::demands::{DemandQueue, demands_including};
use super::end_times::add_required_time;
use super::input_prefetch::input_prefetches;
use super::input_space::{add_input_space, truncate_to_input_space};
use super::locality::{add_cached_inputs, keep_ranks};
use super::preempt::{self, PREEMPTION_INTERVAL};
use super::prefetch::{self, PREFETCH_TIMEOUT};
use super::running_workers::running_workers;
use super::sharing::add_sharing_snapshot;
use crate::requeue::Requeue;
use crate::soft_state::LeaderSoftState;

/// Maximum number of tasks per stage considered in one pass. The resulting placements trigger the
/// next pass.
pub(super) const DEMANDS_PER_STAGE_MAX: usize = 128;
/// A further limit on tasks per stage, multiplied by the number of nodes plus one. A small cluster
/// could not fit more, so considering them would be wasted work.
const PER_STAGE_AND_NODE_MAX: usize = 16;
/// How often the whole queue is scanned when none of the first tasks of any stage can be placed.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The same while tasks are prefetched. The queue then advances quickly, and its first tasks fail to
/// fit only because the chains are full.
const PREFETCHED_FULL_SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// How soon a task is considered again while the size of one of its inputs is unknown.
const INPUT_SIZE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of placements per Raft log entry.
const PLACEMENTS_PER_ENTRY_MAX: usize = 256;
/// Maximum number of tasks that one pass prefetches: places in advance, behind a running attempt.
const PREFETCHED_MAX: usize = 1_024;

/// Places queued tasks at `now` on the state's elapsed clock. Returns the log entries to propose
/// and when to run the next pass.
///
/// Places nothing if it meets a new input, so that the order of the queue does not depend on which
/// sizes are known. The caller must then [measure](LeaderSoftState::take_unmeasured_inputs) it.
pub fn place_queued_tasks(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> (Vec<Vec<Command>>, Requeue) {
    let has_prefetched = state.nodes.values().any(|node| !node.prefetch_successors.is_empty());
    if state.queued_tasks.is_empty() && state.replaceable_tasks.is_empty() && !has_prefetched {
        soft_state.set_queue_memory(QueueMemory::default());
        soft_state.set_input_prefetches(BTreeMap::new());
        return (Vec::new(), Requeue::Idle);
    }

    let per_stage_max =
        DEMANDS_PER_STAGE_MAX.min(PER_STAGE_AND_NODE_MAX * (state.nodes.size() + 1));
    let mut fleet = connected_cluster(soft_state, state, now);
    let reserved_tasks: Vec<&TaskKey> = fleet
        .sharing
        .queue_memory
        .reserved_tasks()
        .chain(state.preemption_reservations.keys())
        .collect();
    let turns = soft_state.with_serving_memory(|memory| memory.turn_queue.clone());
    let mut queue = demands_including(state, now, per_stage_max, &reserved_tasks);
    turns.put_granted_first(&mut queue.demands);
    add_inputs(soft_state, state, &mut fleet.nodes, &mut queue);
    if soft_state.has_unmeasured_inputs() {
        return (Vec::new(), Requeue::After(INPUT_SIZE_INTERVAL));
    }

    let (mut placements, mut plan) = plan_placements(state, &fleet, now, &queue.demands);
    if placements.is_empty() && queue.is_truncated {
        // The omitted tasks may differ from those that did not fit, in their mounts or their failed
        // placements.
        let interval =
            if has_prefetched { PREFETCHED_FULL_SCAN_INTERVAL } else { FULL_SCAN_INTERVAL };
        if soft_state.is_due("full queue scan", interval) {
            queue = demands_including(state, now, usize::MAX, &reserved_tasks);
            turns.put_granted_first(&mut queue.demands);
            add_inputs(soft_state, state, &mut fleet.nodes, &mut queue);
            (placements, plan) = plan_placements(state, &fleet, now, &queue.demands);
        } else {
            queue.next_ready_in =
                Some(queue.next_ready_in.map_or(interval, |next| next.min(interval)));
        }
    }
    soft_state.set_input_prefetches(input_prefetches(soft_state, state, &plan));
    soft_state.set_queue_memory(plan.queue_memory);

    let mut preemption_check = None;
    let mut preemptions = Vec::new();
    if !queue.demands.is_empty() {
        preemption_check = Some(PREEMPTION_INTERVAL);
        if soft_state.is_due(preempt::PREEMPTION_CHECK, PREEMPTION_INTERVAL) {
            match preempt::preemption_commands(state, now, &fleet, &queue.demands, &turns) {
                Some(commands) => preemptions = commands,
                None => preemption_check = None,
            }
        }
    }

    let overdue = prefetch::overdue_requeue_commands(state, now);
    let mut entries: Vec<Vec<Command>> = placements
        .chunks(PLACEMENTS_PER_ENTRY_MAX)
        .map(|batch| placement_entry(state, batch, &plan.reservations))
        .collect();
    entries.extend([overdue, preemptions].into_iter().filter(|commands| !commands.is_empty()));

    let prefetch_check = has_prefetched.then_some(PREFETCH_TIMEOUT);
    let delay = [queue.next_ready_in, prefetch_check, preemption_check].into_iter().flatten().min();
    (entries, delay.map_or(Requeue::OnChange, Requeue::After))
}

/// Adds what is known about inputs, and removes the tasks that wait for an input's size.
fn add_inputs(
    soft_state: &LeaderSoftState,
    state: &State,
    nodes: &mut BTreeMap<NodeName, Node>,
    queue: &mut DemandQueue,
) {
    add_cached_inputs(soft_state, state, &mut queue.demands);
    let unmeasured_tasks = add_input_space(soft_state, state, nodes, &mut queue.demands);
    if !unmeasured_tasks.is_empty() {
        queue.demands.retain(|demand| !unmeasured_tasks.contains(&demand.key));
        queue.next_ready_in = queue.next_ready_in.into_iter().chain([INPUT_SIZE_INTERVAL]).min();
    }
}

/// Returns the commands of one log entry: the placements, and which of them borrow reserved resources.
fn placement_entry(
    state: &State,
    batch: &[Placement],
    reservations: &[Reservation],
) -> Vec<Command> {
    let loans = reservations.iter().filter_map(|reservation| {
        let placed =
            batch.iter().filter(|placement| reservation.borrowers.contains(&placement.task));
        let borrowers: BTreeSet<_> = placed
            .filter_map(|placement| Some(state.next_attempt_key(state.tasks.get(&placement.task)?)))
            .collect();
        let task = (!borrowers.is_empty()).then(|| reservation.task.clone())?;
        Some(Command::LendReservation(LendReservation { task, borrowers }))
    });
    std::iter::once(Command::Place(batch.to_vec())).chain(loans).collect()
}

/// Returns the options of a pass at `now` that needs no wait reasons.
pub(super) fn pass_options(state: &State, now: DurationMs) -> PassOptions {
    PassOptions {
        now_ms: preempt::wall_time(state, now).0,
        computes_wait_reasons: false,
        ..PassOptions::default()
    }
}

/// Returns placements for `demands`, and the rest of the plan. The tasks that fit come first, then
/// the tasks that are prefetched behind other attempts.
fn plan_placements(
    state: &State,
    fleet: &ClusterSnapshot,
    now: DurationMs,
    demands: &[Demand],
) -> (Vec<Placement>, SchedulingPlan) {
    if demands.is_empty() {
        return Default::default();
    }

    let options = PassOptions { listed_waiting_max: PREFETCHED_MAX, ..pass_options(state, now) };
    let mut plan = schedule(fleet, demands, &options);
    // Other reservations need no protection from prefetching, which stops at the first waiting task
    // that cannot be prefetched itself.
    let being_freed = demands.iter().filter(|demand| demand.is_awaiting_preemption);
    let reserved_nodes: Vec<NodeName> =
        being_freed.flat_map(|demand| demand.promised_nodes.iter().cloned()).collect();

    for placement in &mut plan.placements {
        keep_ranks(state, &placement.task, &mut placement.workers, |worker| &worker.node);
    }
    let mut placements: Vec<Placement> = std::mem::take(&mut plan.placements)
        .into_iter()
        .map(|placement| Placement {
            task: placement.task,
            workers: placement
                .workers
                .into_iter()
                .map(|worker| WorkerPlacement { node: worker.node, devices: worker.devices })
                .collect(),
            predecessor: None,
        })
        .collect();

    let waiting = plan.waiting.iter().map(|waiting| &waiting.task);
    let prefetched =
        prefetch::prefetch_placements(state, now, &placements, waiting, &reserved_nodes);
    placements.extend(prefetched);
    truncate_to_input_space(&mut placements, &fleet.nodes, demands);
    (placements, plan)
}

/// Returns the cluster with the nodes that have no session with this leader marked unreachable.
/// After a failover the state briefly lists every node as ready, and a task placed on a dead node
/// would be stuck for minutes.
pub(super) fn connected_cluster(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> ClusterSnapshot {
    let mut fleet = cluster_snapshot(state);
    add_sharing_snapshot(soft_state, state, now, &mut fleet);

    for name in soft_state.nodes_without_session(state.nodes.keys()) {
        if let Some(node) = fleet.nodes.get_mut(name)
            && node.availability == Availability::Open
        {
            node.availability = Availability::Unreachable;
        }
    }
    fleet
}

/// Returns the fault for which a node's agent has withdrawn its container engine.
pub fn engine_fault(node: &entity::Node) -> Option<&str> {
    let (_, reason) = FrozenText::NoContainers.split(&node.isolation)?;
    NodeFault::from_reason(reason).map(|_| reason)
}

/// Returns the nodes on which the scheduler would place a task with `demand` if they were idle.
pub fn feasible_nodes(state: &State, demand: &Demand) -> Vec<NodeName> {
    // Each worker of a gang has its own node, so consider nodes individually.
    let mut demand = Demand { nodes: 1, ..demand.clone() };
    if demand.max_duration_ms.is_none() {
        add_required_time(state, &mut demand);
    }
    let options = PassOptions { computes_wait_reasons: false, ..PassOptions::default() };
    let fits_demand = |snapshot: &ClusterSnapshot| {
        !schedule(snapshot, std::slice::from_ref(&demand), &options).placements.is_empty()
    };

    let nodes = without_allocations(cluster_snapshot(state)).nodes.into_iter();
    let single_node_snapshots = nodes.map(|node| ClusterSnapshot {
        nodes: BTreeMap::from([node]),
        ..ClusterSnapshot::default()
    });
    single_node_snapshots
        .filter(fits_demand)
        .flat_map(|snapshot| snapshot.nodes.into_keys())
        .collect()
}

/// Returns `fleet` with all allocations removed.
pub fn without_allocations(mut fleet: ClusterSnapshot) -> ClusterSnapshot {
    for node in fleet.nodes.values_mut() {
        node.cpu_used = Default::default();
        node.memory_used = Default::default();
        for device in &mut node.devices {
            device.holder = None;
            device.shares.clear();
        }
    }
    fleet.gpu_quotas.values_mut().for_each(|quota| (quota.held, quota.held_by_replicas) = (0, 0));
    fleet
}

/// Returns `fleet` without the allocations of the attempts that `is_removed` selects.
pub(crate) fn without_attempts(
    state: &State,
    mut fleet: ClusterSnapshot,
    is_removed: impl Fn(&TaskKey, &Attempt) -> bool,
) -> ClusterSnapshot {
    for node in state.nodes.values() {
        let Some(entry) = fleet.nodes.get_mut(&node.name) else { continue };
        for key in &node.workers {
            let Some((task, attempt)) = state.attempt(&key.attempt) else { continue };
            let frees_nothing = !attempt.has_allocation() || node.wedged.contains_key(key);
            if frees_nothing || !is_removed(&task.key, attempt) {
                continue;
            }

            entry.cpu_used = entry.cpu_used.saturating_sub(task.resources.cpu);
            entry.memory_used = entry.memory_used.saturating_sub(task.resources.memory);
            let Some(worker) = attempt.workers.get(key.rank as usize) else { continue };
            release_devices(entry, key, worker);
            // GPUs on lost nodes do not count against the quota.
            if node.liveness != Liveness::Lost && !state.is_abandoned_replica(&task.key, attempt) {
                release_quota(
                    fleet.gpu_quotas.get_mut(&task.key.project),
                    worker.gpu_thousandths(),
                );
            }
        }
    }
    fleet
}

/// Frees the devices or the share of the worker `key` in the scheduler's view of its node.
pub(super) fn release_devices(node: &mut Node, key: &WorkerKey, worker: &entity::Worker) {
    for device in node.devices.iter_mut().filter(|device| worker.devices.contains(&device.uuid)) {
        let Some(thousandths) = worker.gpu_share else {
            device.holder = None;
            continue;
        };

        // Remove only one: workers of different projects can have the same name.
        let worker_share = DeviceShare { holder: key.to_string(), thousandths };
        if let Some(index) = device.shares.iter().position(|share| *share == worker_share) {
            device.shares.remove(index);
        }
    }
}

/// Returns the scheduler's view of a node's devices.
///
/// The devices of a wedged worker (one that cannot be killed) are withheld,
/// because no preemption can free them. `describe_holder` describes the worker that holds a device,
/// and `describe_wedged` describes a wedged worker.
pub fn devices(
    node: &entity::Node,
    describe_holder: impl Fn(&WorkerKey) -> String,
    describe_wedged: impl Fn(&WorkerKey) -> String,
) -> Vec<Device> {
    let convert = |device: &entity::NodeDevice| {
        let is_wedged = |worker: &&WorkerKey| node.wedged.contains_key(*worker);
        let holder = node.used.devices.get(&device.uuid).filter(|worker| !is_wedged(worker));
        let shares = node.used.sharers(&device.uuid).filter(|(worker, _)| !is_wedged(worker));
        let wedged_holder =
            node.used.holders(&device.uuid).map(|(worker, _)| worker).find(is_wedged);

        Device {
            uuid: device.uuid.clone(),
            model: device.model.clone(),
            memory: device.memory,
            holder: holder.map(&describe_holder),
            shares: shares
                .map(|(worker, thousandths)| DeviceShare {
                    holder: describe_holder(worker),
                    thousandths,
                })
                .collect(),
            withheld_reason: device
                .withheld_reason()
                .or_else(|| wedged_holder.map(&describe_wedged)),
            versions: device.versions,
        }
    };
    node.devices.iter().map(convert).collect()
}

/// Returns the scheduler's view of the cluster. Queue order also needs [`add_sharing_snapshot`].
pub fn cluster_snapshot(state: &State) -> ClusterSnapshot {
    // With no working engine left, tasks go to a broken one, so that they end and notify instead of waiting.
    let has_working_engine = state
        .nodes
        .values()
        .any(|node| node.accepts_new_work() && !node.container_runtime.is_empty());
    let nodes = state
        .nodes
        .values()
        .map(|node| {
            let is_gone = node.is_gone(state.clock.wall);
            let availability = match (node.liveness, node.eligibility) {
                _ if is_gone => Availability::Gone,
                (Liveness::Lost | Liveness::Joined, _) => Availability::Lost,
                (Liveness::Unreachable, _) => Availability::Unreachable,
                (Liveness::Ready, Eligibility::Cordoned) => {
                    Availability::Cordoned(node.eligibility_reason.clone())
                }
                (Liveness::Ready, Eligibility::Draining) => {
                    Availability::Draining(node.eligibility_reason.clone())
                }
                (Liveness::Ready, Eligibility::Open) => match node.unavailable_reason() {
                    Some(trouble) => Availability::Unhealthy(trouble),
                    None => Availability::Open,
                },
            };

            let entry = Node {
                cpu: node.cpu,
                memory: node.memory,
                cpu_used: node.used.cpu,
                memory_used: node.used.memory,
                // Users of other projects see this reason, so it names no worker.
                devices: devices(node, ToString::to_string, |_| {
                    "a process cannot be killed".to_owned()
                }),
                availability,
                networks: node.networks.clone(),
                nat_address: node.reachability.nat_address.clone(),
                gang_exclusions: gang_exclusions(node),
                mounts: node.mounts.clone(),
                input_space: None,
                has_containers: !node.container_runtime.is_empty()
                    || !has_working_engine && engine_fault(node).is_some(),
                arch: Arch::of_platform(&node.platform),
                taints: node.all_taints().into_iter().cloned().collect(),
                labels: node.all_labels(),
                // The wait reason for an end time would hide that the node is gone.
                ends_in_ms: match node.ends_at {
                    Some(until) if !is_gone => Some(until.since(state.clock.wall).0),
                    _ => None,
                },
                maintenance_in_ms: state
                    .next_maintenance_deadline(node)
                    .map(|deadline| deadline.since(state.clock.wall).0),
                allocations: Vec::new(),
            };
            (node.name.clone(), entry)
        })
        .collect();

    ClusterSnapshot {
        nodes,
        gpu_quotas: gpu_quotas(state),
        running: running_workers(state),
        sharing: Default::default(),
    }
}

/// Returns, for each network that a gang might request, the reason why no gang can include this
/// node. The key `""` is for gangs that request no network.
fn gang_exclusions(node: &entity::Node) -> BTreeMap<String, String> {
    if node.gang_exclusions.is_empty() {
        return BTreeMap::new();
    }

    let networks =
        std::iter::once(None).chain(node.networks.iter().map(|name| Some(name.as_str())));
    networks
        .filter_map(|network| {
            Some((
                network.unwrap_or_default().to_owned(),
                node.gang_unreachable_reason(network)?.clone(),
            ))
        })
        .collect()
}

/// Returns the GPU usage and limit of each project that has a GPU quota.
fn gpu_quotas(state: &State) -> BTreeMap<ProjectName, GpuQuota> {
    let quotas = state.quotas.iter().filter_map(|(project, quota)| Some((project, quota.gpus?)));
    let mut quotas = quotas.peekable();
    // Fast path: this runs in every pass, and there are usually no quotas.
    if quotas.peek().is_none() {
        return BTreeMap::new();
    }

    let held = state.gpu_thousandths_held();
    let held_by_replicas = state.replica_gpu_thousandths();
    let count = |gpus: &BTreeMap<&ProjectName, u64>, project: &ProjectName| {
        gpus.get(project).copied().unwrap_or(0)
    };
    quotas
        .map(|(project, gpus_max)| {
            let quota = GpuQuota {
                held: count(&held, project),
                held_by_replicas: count(&held_by_replicas, project),
                limit: u64::from(gpus_max) * 1_000,
            };
            (project.clone(), quota)
        })
        .collect()
}

/// Subtracts `thousandths` of a GPU from a project's quota usage.
pub(super) fn release_quota(quota: Option<&mut GpuQuota>, thousandths: u64) {
    if let Some(quota) = quota {
        quota.held = quota.held.saturating_sub(thousandths);
    }
}
