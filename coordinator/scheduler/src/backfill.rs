//! What a reservation withholds from later demands, and which of them may use it all the same.
//!
//! A reservation takes from the free resources of its nodes only what its demand needs, so the rest
//! of the pass places work on what is left without knowing of it.
//!
//! A *demand* is a queued task's request for resources. A device's *part* is in thousandths of it.

use runyard_types::{Parent, TaskKey};

use crate::class::DemandClass;
use crate::predicate::count_devices_with_capacity;
use crate::reserve::{NodeResources, usable_devices, workers_on};
use crate::view::{ClusterView, DeviceOccupant};
use crate::{Demand, PreemptionBehavior, ReleaseTime, RunningAllocation, SharingSnapshot};

/// The resources that are reserved for one waiting demand during a pass.
pub(crate) struct ResourceHold {
    /// The queue index of the waiting demand.
    pub(crate) demand: usize,
    /// The index of its [`DemandClass`].
    pub(crate) class: usize,
    pub(crate) nodes: Vec<NodeHold>,
    /// The time by which the work in the demand's way will have ended or can be preempted. `None`
    /// if some of that work has no timeout.
    pub(crate) starts_within_ms: Option<u64>,
    /// Whether the demand keeps the reservation until it starts, whatever the order becomes.
    pub(crate) is_lasting: bool,
    /// The demands that this pass placed on the reserved resources, and that `demand` may preempt.
    pub(crate) borrowers: Vec<usize>,
}

/// The free resources that a reservation withholds on one node.
pub(crate) struct NodeHold {
    pub(crate) node_index: usize,
    /// The smallest shortfall that the demand ever had on the node, in thousandths of its request.
    pub(crate) shortfall: u64,
    pub(crate) held: NodeResources,
    /// The CPU and the memory that it would withhold if they were free.
    pub(crate) needed_cpu_and_memory: [u64; 2],
    /// Whether anything was withheld at some point of the pass.
    pub(crate) has_withheld: bool,
}

/// Why a later demand may use reserved resources.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackfillReason {
    Preemptible,
    EndsInTime,
}

impl ResourceHold {
    /// Returns why `later` may use the resources reserved for `reserved`, if it may.
    pub(crate) fn admits(&self, reserved: &Demand, later: &Demand) -> Option<BackfillReason> {
        // The reserved task is about to start.
        if reserved.is_awaiting_preemption || self.starts_within_ms == Some(0) {
            return None;
        }

        let can_preempt = match (&reserved.key.parent, later.on_preemption) {
            _ if !reserved.lends_reservation => false,
            (_, PreemptionBehavior::Forbidden) => false,
            // Replicas preempt only tasks of low priority.
            (Parent::Revision { .. }, _) => later.priority < 0,
            (Parent::Stage { .. }, PreemptionBehavior::Resumes) => true,
            (Parent::Stage { .. }, PreemptionBehavior::Restarts) => {
                later.priority < reserved.priority
            }
        };

        let ends_in_time = later
            .time_limit_ms
            .zip(self.starts_within_ms)
            .is_some_and(|(limit_ms, due_ms)| limit_ms <= due_ms);
        if can_preempt {
            Some(BackfillReason::Preemptible)
        } else {
            ends_in_time.then_some(BackfillReason::EndsInTime)
        }
    }

    /// Returns whether the hold withholds some of the resource by which its demand is ordered.
    pub(crate) fn withholds_main_resource(&self, class: &DemandClass) -> bool {
        self.nodes.iter().any(|node| match class.device_count {
            0 => node.held.cpu > 0,
            _ => !node.held.devices.is_empty(),
        })
    }
}

impl NodeHold {
    /// Determines what a worker of `class` needs of the node's free resources. Changes nothing yet.
    pub(crate) fn new(
        view: &ClusterView<'_>,
        sharing: &SharingSnapshot,
        queue: &[Demand],
        class: &DemandClass,
        node_index: usize,
        shortfall: u64,
    ) -> Self {
        let node = &view.nodes[node_index];
        let mut devices: Vec<_> = usable_devices(view, node_index, class).collect();
        // Prefer the devices that lack the least, then the fullest, then the smallest.
        devices.sort_by_key(|(_, device)| {
            (
                class.thousandths_of(device).saturating_sub(device.free_thousandths()),
                device.free_thousandths(),
                device.memory,
            )
        });
        let parts = devices.into_iter().take(class.device_count);
        let parts = parts.map(|(device_index, device)| {
            (device_index, device.free_thousandths().min(class.thousandths_of(device)))
        });

        // The workers that free the missing devices also free CPU and memory. Whichever they are,
        // that much need not be withheld.
        let nothing_released = |_| 0;
        let free_devices = count_devices_with_capacity(view, node_index, class, nothing_released);
        let lacking_devices = class.device_count.saturating_sub(free_devices);
        let running = workers_on(view, sharing, node_index).iter();
        // `Never` and `OnDemand` mark workers that do not end by themselves, such as replicas.
        let running = running.filter(|worker| {
            !matches!(worker.release_time, ReleaseTime::Never | ReleaseTime::OnDemand)
        });
        let running = running
            .map(|worker| (worker.devices.len() as u64, worker.cpu.get(), worker.memory.get()));
        let placed = node.placed_demands.iter().map(|&demand| &queue[demand].resources);
        let placed = placed
            .map(|request| (u64::from(request.gpu.count), request.cpu.get(), request.memory.get()));
        let per_device = running.chain(placed).filter(|&(devices, ..)| devices > 0);
        let per_device = per_device.map(|(devices, cpu, memory)| (cpu / devices, memory / devices));
        let (cpu, memory) =
            per_device.reduce(|a, b| (a.0.min(b.0), a.1.min(b.1))).unwrap_or((0, 0));

        let still_needed = |requested: u64, per_device_amount: u64| {
            requested.saturating_sub(per_device_amount.saturating_mul(lacking_devices as u64))
        };
        let needed = [still_needed(class.cpu, cpu), still_needed(class.memory, memory)];
        let held = NodeResources {
            cpu: needed[0].min(node.cpu_free),
            memory: needed[1].min(node.memory_free),
            devices: parts.filter(|&(_, part)| part > 0).collect(),
        };
        let has_withheld = held.cpu > 0 || held.memory > 0 || !held.devices.is_empty();
        Self { node_index, shortfall, held, needed_cpu_and_memory: needed, has_withheld }
    }

    /// Subtracts the held resources from the node. The caller records the change in
    /// `changed_nodes`.
    pub(crate) fn withhold(&self, view: &mut ClusterView<'_>) {
        let node = &mut view.nodes[self.node_index];
        node.cpu_free = node.cpu_free.saturating_sub(self.held.cpu);
        node.memory_free = node.memory_free.saturating_sub(self.held.memory);
        for &(device_index, part) in &self.held.devices {
            node.devices[device_index].used_thousandths += part;
            node.devices[device_index].holder = DeviceOccupant::Shared;
        }
    }

    /// Undoes [`Self::withhold`].
    pub(crate) fn release(&self, view: &mut ClusterView<'_>) {
        let node = &mut view.nodes[self.node_index];
        node.cpu_free += self.held.cpu;
        node.memory_free += self.held.memory;
        self.held
            .devices
            .iter()
            .for_each(|&(device_index, part)| node.devices[device_index].release(part));
    }
}

/// Returns the time after which a worker of `task` certainly fits on the node, if its borrowers are
/// preempted.
pub(crate) fn latest_start_ms(
    view: &ClusterView<'_>,
    sharing: &SharingSnapshot,
    class: &DemandClass,
    task: &TaskKey,
    node_index: usize,
) -> Option<u64> {
    let release_ms = |worker: &RunningAllocation| match worker.release_time {
        ReleaseTime::Never | ReleaseTime::OnDemand => None,
        _ if worker.borrowed_from.as_ref() == Some(task) => Some(0),
        ReleaseTime::Within(ms) => Some(ms),
        ReleaseTime::Unknown => None,
    };
    let workers = workers_on(view, sharing, node_index).iter();
    let mut ends: Vec<_> =
        workers.filter_map(|worker| Some((release_ms(worker)?, worker))).collect();
    ends.sort_by_key(|&(ms, _)| ms);

    let mut ends = ends.into_iter();
    let mut released = NodeResources::default();
    let mut at_ms = 0;
    while !released.frees_enough_for(view, node_index, class) {
        let (ms, worker) = ends.next()?;
        released.add(worker);
        at_ms = ms;
    }
    Some(at_ms)
}
