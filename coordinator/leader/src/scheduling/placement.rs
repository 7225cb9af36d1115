//! Computes placements for queued tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use runyard_scheduler::{
    Availability, ClusterSnapshot, Demand, Device, DeviceShare, GpuQuota, Node, PassOptions,
    QueueMemory, Reservation, SchedulingPlan, schedule,
};
use runyard_state::entity::{self, Attempt, Eligibility, Liveness};
use runyard_state::{Command, LendReservation, Placement, State, WorkerPlacement};
use runyard_types::{Arch, DurationMs, NodeName, ProjectName, TaskKey, WorkerKey};

use super::demands::demands_including;
use super::preempt::{self, INTERVAL};
use super::prefetch::{self, TIMEOUT};
use super::running_workers::running_workers;
use super::sharing::add_sharing;
use crate::old_agents::mark_old_agents;
use crate::requeue::Requeue;
use crate::soft_state::LeaderSoftState;

/// Maximum number of tasks per stage considered in one pass. The resulting placements trigger the
/// next pass.
pub(super) const OF_STAGE_MAX: usize = 128;
/// A further limit on tasks per stage, multiplied by the number of nodes plus one. A small cluster
/// could not fit more, so considering them would be wasted work.
const OF_STAGE_NODE: usize = 16;
/// How often the whole queue is scanned when none of the first tasks of any stage can be placed.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of placements per Raft log entry.
const BATCH: usize = 256;
/// Maximum number of tasks that one pass prefetches.
const PREFETCHED_MAX: usize = 1_024;

/// Places queued tasks at `now` on the state's elapsed clock. Returns the log entries to propose
/// and when to run the next pass.
pub fn place(
    live: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> (Vec<Vec<Command>>, Requeue) {
    let waits = state.nodes.values().any(|node| !node.next.is_empty());
    if state.queued.is_empty() && state.replaceable.is_empty() && !waits {
        live.set_queue_memory(QueueMemory::default());
        return (Vec::new(), Requeue::Idle);
    }
    let of_stage = OF_STAGE_MAX.min(OF_STAGE_NODE * (state.nodes.size() + 1));
    let fleet = present(live, state, now);
    let reserved: Vec<&TaskKey> =
        fleet.sharing.memory.reserved_tasks().chain(state.rooms.keys()).collect();
    let mut found = demands_including(state, now, of_stage, &reserved);
    live.prefer_input_nodes(state, &mut found.list);
    let (mut placements, mut plan) = placements(state, &fleet, now, &found.list);
    if placements.is_empty() && found.cut {
        // The omitted tasks may differ from those that did not fit, in their mounts or their failed
        // placements.
        if live.is_due("the whole queue", FULL_SCAN_INTERVAL) {
            found = demands_including(state, now, usize::MAX, &reserved);
            live.prefer_input_nodes(state, &mut found.list);
            (placements, plan) = self::placements(state, &fleet, now, &found.list);
        } else {
            found.next =
                Some(found.next.map_or(FULL_SCAN_INTERVAL, |next| next.min(FULL_SCAN_INTERVAL)));
        }
    }
    live.set_queue_memory(plan.memory);
    let mut again = None;
    let mut rooms = Vec::new();
    if !found.list.is_empty() {
        again = Some(INTERVAL);
        if live.is_due("room for what goes first", INTERVAL) {
            match preempt::make_room(state, now, &fleet, &found.list) {
                Some(made) => rooms = made,
                None => again = None,
            }
        }
    }
    let overdue = prefetch::overdue(state, now);
    let mut entries: Vec<Vec<Command>> =
        placements.chunks(BATCH).map(|batch| placing(state, batch, &plan.reservations)).collect();
    entries.extend([overdue, rooms].into_iter().filter(|commands| !commands.is_empty()));
    let look = waits.then_some(TIMEOUT);
    (
        entries,
        found
            .next
            .into_iter()
            .chain(look)
            .chain(again)
            .min()
            .map_or(Requeue::OnChange, Requeue::After),
    )
}

/// Returns the commands of one log entry: the placements, and which of them borrow reserved resources.
fn placing(state: &State, batch: &[Placement], reservations: &[Reservation]) -> Vec<Command> {
    let loans = reservations.iter().filter_map(|reservation| {
        let placed = batch.iter().filter(|one| reservation.borrowers.contains(&one.task));
        let borrowers: BTreeSet<_> = placed
            .filter_map(|one| Some(state.next_attempt(state.tasks.get(&one.task)?)))
            .collect();
        let task = (!borrowers.is_empty()).then(|| reservation.task.clone())?;
        Some(Command::LendReservation(LendReservation { task, borrowers }))
    });
    std::iter::once(Command::Place(batch.to_vec())).chain(loans).collect()
}

/// Returns the options of a pass at `now` that needs no wait reasons.
pub(super) fn pass_options(state: &State, now: DurationMs) -> PassOptions {
    PassOptions { now_ms: preempt::wall(state, now).0, reasons: false, ..PassOptions::default() }
}

/// Returns placements for `demands`, and the rest of the plan. The tasks that fit come first, then
/// the tasks that are prefetched behind other attempts.
fn placements(
    state: &State,
    fleet: &ClusterSnapshot,
    now: DurationMs,
    demands: &[Demand],
) -> (Vec<Placement>, SchedulingPlan) {
    if demands.is_empty() {
        return Default::default();
    }
    let options = PassOptions { listed_max: PREFETCHED_MAX, ..pass_options(state, now) };
    let mut plan = schedule(fleet, demands, &options);
    // Other reservations need no protection from prefetching, which stops at the first waiting task
    // that cannot be prefetched itself.
    let being_freed = demands.iter().filter(|demand| demand.is_made_room);
    let reserved: Vec<NodeName> =
        being_freed.flat_map(|one| one.promised.iter().cloned()).collect();
    let mut placements: Vec<Placement> = std::mem::take(&mut plan.placements)
        .into_iter()
        .map(|placement| Placement {
            task: placement.task,
            workers: placement
                .workers
                .into_iter()
                .map(|worker| WorkerPlacement { node: worker.node, devices: worker.devices })
                .collect(),
            after: None,
        })
        .collect();
    let waiting = plan.waiting.iter().map(|waiting| &waiting.task);
    let behind = prefetch::behind(state, now, &placements, waiting, &reserved);
    placements.extend(behind);
    (placements, plan)
}

/// Returns the cluster with the nodes that have no session with this leader marked unreachable.
/// After a failover the state briefly lists every node as ready, and a task placed on a dead node
/// would be stuck for minutes.
pub(super) fn present(live: &LeaderSoftState, state: &State, now: DurationMs) -> ClusterSnapshot {
    let mut fleet = cluster(state);
    add_sharing(live, state, now, &mut fleet);
    mark_old_agents(live, &mut fleet);
    for name in live.absent(state.nodes.keys()) {
        if let Some(node) = fleet.nodes.get_mut(name)
            && node.availability == Availability::Open
        {
            node.availability = Availability::Unreachable;
        }
    }
    fleet
}

/// Returns `fleet` with all allocations removed.
pub fn emptied(mut fleet: ClusterSnapshot) -> ClusterSnapshot {
    for node in fleet.nodes.values_mut() {
        node.cpu_used = Default::default();
        node.memory_used = Default::default();
        for device in &mut node.devices {
            device.holder = None;
            device.shares.clear();
        }
    }
    fleet.gpu_quotas.values_mut().for_each(|quota| (quota.held, quota.served) = (0, 0));
    fleet
}

/// Returns `fleet` without the allocations of the attempts that `gone` selects.
pub(crate) fn without(
    state: &State,
    mut fleet: ClusterSnapshot,
    gone: impl Fn(&TaskKey, &Attempt) -> bool,
) -> ClusterSnapshot {
    for node in state.nodes.values() {
        let Some(entry) = fleet.nodes.get_mut(&node.name) else { continue };
        for worker in &node.workers {
            let Some((task, attempt)) = state.attempt(&worker.attempt) else { continue };
            let stays = attempt.is_behind() || node.wedged.contains_key(worker);
            if stays || !gone(&task.key, attempt) {
                continue;
            }
            entry.cpu_used = entry.cpu_used.saturating_sub(task.resources.cpu);
            entry.memory_used = entry.memory_used.saturating_sub(task.resources.memory);
            let Some(own) = attempt.workers.get(worker.rank as usize) else { continue };
            release_devices(entry, worker, own);
            // GPUs on lost nodes do not count against the quota.
            if node.liveness != Liveness::Lost {
                give_back(fleet.gpu_quotas.get_mut(&task.key.project), own.gpu_thousandths());
            }
        }
    }
    fleet
}

/// Frees the devices or the share of the worker `key` in the scheduler's view of its node.
pub(super) fn release_devices(node: &mut Node, key: &WorkerKey, worker: &entity::Worker) {
    for device in node.devices.iter_mut().filter(|device| worker.devices.contains(&device.uuid)) {
        let Some(thousandths) = worker.share else {
            device.holder = None;
            continue;
        };
        // Remove only one: workers of different projects can have the same name.
        let own = DeviceShare { holder: key.to_string(), thousandths };
        if let Some(at) = device.shares.iter().position(|share| *share == own) {
            device.shares.remove(at);
        }
    }
}

/// Returns the scheduler's view of a node's devices. A wedged worker's devices are withheld,
/// because no preemption can free them. `name` describes the worker that holds a device, and
/// `wedged` describes a wedged worker.
pub fn devices(
    node: &entity::Node,
    name: impl Fn(&WorkerKey) -> String,
    wedged: impl Fn(&WorkerKey) -> String,
) -> Vec<Device> {
    let one = |device: &entity::NodeDevice| {
        let is_wedged = |worker: &&WorkerKey| node.wedged.contains_key(*worker);
        let holder = node.used.devices.get(&device.uuid).filter(|worker| !is_wedged(worker));
        let shares = node.used.sharers(&device.uuid).filter(|(worker, _)| !is_wedged(worker));
        let stuck = node.used.holders(&device.uuid).map(|(worker, _)| worker).find(is_wedged);
        Device {
            uuid: device.uuid.clone(),
            model: device.model.clone(),
            memory: device.memory,
            holder: holder.map(&name),
            shares: shares
                .map(|(worker, thousandths)| DeviceShare { holder: name(worker), thousandths })
                .collect(),
            withheld: device.withheld().or_else(|| stuck.map(&wedged)),
            versions: device.versions,
        }
    };
    node.devices.iter().map(one).collect()
}

/// Returns the scheduler's view of the cluster. The order of a queue also needs [`add_sharing`].
pub fn cluster(state: &State) -> ClusterSnapshot {
    let nodes = state
        .nodes
        .values()
        .map(|node| {
            let availability = match (node.liveness, node.eligibility) {
                (Liveness::Lost | Liveness::Joined, _) => Availability::Lost,
                (Liveness::Unreachable, _) => Availability::Unreachable,
                (Liveness::Ready, Eligibility::Cordoned) => {
                    Availability::Cordoned(node.reason.clone())
                }
                (Liveness::Ready, Eligibility::Draining) => {
                    Availability::Draining(node.reason.clone())
                }
                (Liveness::Ready, Eligibility::Open) => match node.unwell() {
                    Some(trouble) => Availability::Unwell(trouble),
                    None => Availability::Open,
                },
            };
            let entry = Node {
                cpu: node.cpu,
                memory: node.memory,
                cpu_used: node.used.cpu,
                memory_used: node.used.memory,
                devices: devices(node, ToString::to_string, |worker| {
                    format!("{worker} cannot be killed")
                }),
                availability,
                networks: node.networks.clone(),
                behind: node.reach.behind.clone(),
                apart: apart(node),
                mounts: node.mounts.clone(),
                containers: !node.containers.is_empty(),
                refuses_forks: false,
                has_old_agent: false,
                arch: Arch::of_platform(&node.platform),
                taints: node.all_taints().into_iter().cloned().collect(),
                labels: node.all_labels(),
                left_ms: node.until.map(|until| until.since(state.clock.wall).0),
                closes_ms: state
                    .next_maintenance_deadline(node)
                    .map(|at| at.since(state.clock.wall).0),
                tenants: Vec::new(),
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
/// node.
fn apart(node: &entity::Node) -> BTreeMap<String, String> {
    if node.apart.is_empty() {
        return BTreeMap::new();
    }
    let wanted = std::iter::once(None).chain(node.networks.iter().map(|name| Some(name.as_str())));
    wanted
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
    let (held, served) = (state.gpu_thousandths_held(), state.replica_gpu_thousandths());
    let count = |gpus: &BTreeMap<&ProjectName, u64>, project: &ProjectName| {
        gpus.get(project).copied().unwrap_or(0)
    };
    quotas
        .map(|(project, most)| {
            let (held, served) = (count(&held, project), count(&served, project));
            (project.clone(), GpuQuota { held, served, most: u64::from(most) * 1_000 })
        })
        .collect()
}

/// Subtracts `thousandths` of a GPU from a project's quota usage.
pub(super) fn give_back(quota: Option<&mut GpuQuota>, thousandths: u64) {
    if let Some(quota) = quota {
        quota.held = quota.held.saturating_sub(thousandths);
    }
}
