//! Chooses the nodes to reserve for a waiting demand: those that are closest to fitting it.
//!
//! A *class* stands for equivalent demands. Preemptible work *borrows* from a waiting task, the
//! *lender*, by running on the resources that are reserved for it.

use std::collections::BTreeMap;

use runyard_types::{TaskKey, WHOLE_GPU};

use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::predicate::{count_devices_with_capacity, first_blocker};
use crate::view::{ClusterView, DeviceOccupant, DeviceState};
use crate::{ReleaseTime, RunningAllocation, SharingSnapshot};

/// Chooses nodes for a gang of `class`, least occupied first, among those that pass `is_allowed`
/// and are blocked only by running work. Returns `None` if the gang would not fit even after all
/// work has finished.
pub(crate) fn least_occupied_gang(
    view: &ClusterView<'_>,
    class: &DemandClass,
    is_allowed: impl Fn(usize) -> bool,
) -> Option<Vec<usize>> {
    let mut ranked: Vec<(u64, usize)> = (0..view.nodes.len())
        .filter(|&node_index| is_allowed(node_index) && fits_when_idle(view, node_index, class))
        .map(|node_index| {
            (shortfall(view, node_index, class, &NodeResources::default()), node_index)
        })
        .collect();
    ranked.sort_unstable();
    first_gang(view, class, ranked.into_iter().map(|(_, node_index)| node_index))
}

/// Clears the nodes to avoid, and then the devices, if the task could not run anywhere else.
/// Failing again is better than waiting forever.
pub(crate) fn relax_avoidance_if_infeasible(
    view: &ClusterView<'_>,
    mut class: DemandClass,
) -> DemandClass {
    let is_infeasible = |class: &DemandClass| {
        let avoids_any = !class.avoid_nodes.is_empty() || !class.avoid_devices.is_empty();
        avoids_any && least_occupied_gang(view, class, |_| true).is_none()
    };

    if is_infeasible(&class) {
        class.avoid_nodes.clear();
        if is_infeasible(&class) {
            class.avoid_devices.clear();
        }
    }
    class
}

/// The search for the nodes of one reservation.
pub(crate) struct ReservationSearch<'s, 'a> {
    pub(crate) view: &'s ClusterView<'a>,
    pub(crate) sharing: &'s SharingSnapshot,
    pub(crate) class: &'s DemandClass,
    /// The task, if work that borrowed from it is running. Such work is not in its way.
    pub(crate) lender: Option<&'s TaskKey>,
    /// The nodes of the previous pass, with the least that was ever missing on each.
    pub(crate) previous_nodes: &'s BTreeMap<usize, u64>,
}

impl ReservationSearch<'_, '_> {
    /// Returns the nodes and how much is missing on each, or `None` if waiting would not help
    /// because the demand cannot fit at all or replicas are in its way.
    ///
    /// A reservation moves only to a node that is closer to fitting than its own ever was. It
    /// therefore moves a bounded number of times, and backfill does not drive it away.
    pub(crate) fn nodes(&self, is_allowed: impl Fn(usize) -> bool) -> Option<Vec<(usize, u64)>> {
        let Self { view, class, .. } = *self;
        // Sorts by shortfall. On a tie, the nodes of the previous pass go first.
        let rank = |node_index: usize| {
            let mut lent = NodeResources::default();
            if self.lender.is_some() {
                let workers = workers_on(view, self.sharing, node_index).iter();
                let borrowers =
                    workers.filter(|worker| worker.borrowed_from.as_ref() == self.lender);
                borrowers.for_each(|worker| lent.add(worker));
            }
            let current = shortfall(view, node_index, class, &lent);
            let previous = self.previous_nodes.get(&node_index);
            (
                previous.map_or(current, |&smallest| smallest.min(current)),
                previous.is_none(),
                node_index,
            )
        };

        let mut ranked: Vec<(u64, bool, usize)> = (0..view.nodes.len())
            .filter(|&node_index| is_allowed(node_index) && fits_when_idle(view, node_index, class))
            .map(rank)
            .collect();
        ranked.sort_unstable();

        let gang_beside = |staying: &[ReleaseTime]| {
            let node_indexes = ranked.iter().map(|&(.., node_index)| node_index);
            let fits = |&index: &usize| {
                NodeResources::staying(view, self.sharing, index, staying)
                    .leaves_enough_for(view, index, class)
            };
            first_gang(view, class, node_indexes.filter(fits))
        };
        // `OnDemand` work is a serving revision that the leader could stop for the task.
        // The leader keeps a serving revision while the task could fit elsewhere, so a reservation
        // counts on its end only as a last resort.
        let gang = gang_beside(&[ReleaseTime::Never, ReleaseTime::OnDemand])
            .or_else(|| gang_beside(&[ReleaseTime::Never]))?;
        let gang = gang.into_iter().map(rank);
        Some(gang.map(|(shortfall, _, node_index)| (node_index, shortfall)).collect())
    }
}

/// An amount of one node's resources, such as the sum of what some workers hold.
#[derive(Default)]
pub(crate) struct NodeResources {
    pub(crate) cpu: u64,
    pub(crate) memory: u64,
    /// Device indexes and thousandths. An index may occur several times.
    pub(crate) devices: Vec<(usize, u32)>,
}

impl NodeResources {
    /// Returns what the node's workers hold whose release time is in `kinds`.
    pub(crate) fn staying(
        view: &ClusterView<'_>,
        sharing: &SharingSnapshot,
        node_index: usize,
        kinds: &[ReleaseTime],
    ) -> Self {
        let mut staying = Self::default();
        let workers = workers_on(view, sharing, node_index).iter();
        workers.filter(|it| kinds.contains(&it.release_time)).for_each(|it| staying.add(it));
        staying
    }

    /// Returns whether a worker of `class` fits on the node once all but this much is released.
    pub(crate) fn leaves_enough_for(
        &self,
        view: &ClusterView<'_>,
        node_index: usize,
        class: &DemandClass,
    ) -> bool {
        let node = &view.nodes[node_index];
        let released_part = |device_index: usize| {
            let used = node.devices[device_index].used_thousandths;
            used.saturating_sub(self.thousandths_on(device_index))
        };
        node.cpu.saturating_sub(self.cpu) >= class.cpu
            && node.memory.saturating_sub(self.memory) >= class.memory
            && count_devices_with_capacity(view, node_index, class, released_part)
                >= class.device_count
    }

    pub(crate) fn add(&mut self, worker: &RunningAllocation) {
        self.cpu = self.cpu.saturating_add(worker.cpu.get());
        self.memory = self.memory.saturating_add(worker.memory.get());
        self.devices.extend(&worker.devices);
    }

    pub(crate) fn thousandths_on(&self, device_index: usize) -> u32 {
        let parts = self.devices.iter().filter(|(device, _)| *device == device_index);
        parts.fold(0, |sum: u32, (_, part)| sum.saturating_add(*part))
    }

    /// Returns whether the node has capacity for a worker of `class` once this much is released.
    pub(crate) fn frees_enough_for(
        &self,
        view: &ClusterView<'_>,
        node_index: usize,
        class: &DemandClass,
    ) -> bool {
        let node = &view.nodes[node_index];
        node.cpu_free.saturating_add(self.cpu) >= class.cpu
            && node.memory_free.saturating_add(self.memory) >= class.memory
            && count_devices_with_capacity(view, node_index, class, |device_index| {
                self.thousandths_on(device_index)
            }) >= class.device_count
    }
}

pub(crate) fn workers_on<'s>(
    view: &ClusterView<'_>,
    sharing: &'s SharingSnapshot,
    node_index: usize,
) -> &'s [RunningAllocation] {
    sharing.workers.get(view.nodes[node_index].name).map_or(&[], Vec::as_slice)
}

/// Returns whether a worker of `class` fits on the node, now or once running work has ended.
pub(crate) fn fits_when_idle(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
) -> bool {
    let holds_ahead = 0;
    // Persistent blockers come first.
    first_blocker(view, node_index, class, holds_ahead).is_none_or(|blocker| blocker.is_transient())
}

/// Returns the node's devices that a worker of `class` could use once they are free, by index.
pub(crate) fn usable_devices<'v, 'a>(
    view: &'v ClusterView<'a>,
    node_index: usize,
    class: &'v DemandClass,
) -> impl Iterator<Item = (usize, &'v DeviceState<'a>)> {
    view.nodes[node_index].devices.iter().enumerate().filter(move |&(device_index, device)| {
        class.suits(device)
            && !matches!(device.holder, DeviceOccupant::Withheld(_))
            && !class.avoid_devices.contains(&(node_index, device_index))
    })
}

/// Returns how much more than `released` must be released on the node before the worker fits, in
/// thousandths of the request, summed over devices, CPU and memory.
fn shortfall(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
    released: &NodeResources,
) -> u64 {
    let node = &view.nodes[node_index];
    let missing_fraction = |requested: u64, free: u64| match requested {
        0 => 0,
        _ => (u128::from(requested.saturating_sub(free)) * 1_000 / u128::from(requested)) as u64,
    };

    // Each device counts with the fraction of the request that is free on it.
    let free_parts = usable_devices(view, node_index, class).map(|(device_index, device)| {
        let requested = class.thousandths_of(device);
        u64::from(
            device.free_after(released.thousandths_on(device_index)).min(requested) * WHOLE_GPU
                / requested.max(1),
        )
    });
    let mut free_parts: Vec<u64> =
        free_parts.filter(|&free_part| free_part > 0 && class.device_count > 0).collect();
    free_parts.sort_unstable();
    let free = free_parts.iter().rev().take(class.device_count).sum();

    missing_fraction(class.device_count as u64 * u64::from(WHOLE_GPU), free)
        + missing_fraction(class.cpu, node.cpu_free.saturating_add(released.cpu))
        + missing_fraction(class.memory, node.memory_free.saturating_add(released.memory))
}
