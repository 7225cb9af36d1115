//! Chooses the nodes to reserve for a waiting demand: those that are closest to fitting it.

use std::collections::BTreeMap;

use runyard_types::{TaskKey, WHOLE_GPU};

use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::predicate::{devices_with_room, first_blocker};
use crate::view::{ClusterView, DeviceOccupant, DeviceState};
use crate::{ReleaseTime, RunningAllocation, SharingSnapshot};

/// Chooses nodes for a gang of `class`, least occupied first, among those that pass `may_be` and are
/// blocked only by running work. Returns `None` if the gang would not fit even after all work has
/// finished.
pub(crate) fn nodes_for(
    view: &ClusterView<'_>,
    class: &DemandClass,
    may_be: impl Fn(usize) -> bool,
) -> Option<Vec<usize>> {
    let mut ranked: Vec<(u64, usize)> = (0..view.nodes.len())
        .filter(|&number| may_be(number) && is_only_busy(view, number, class))
        .map(|number| (missing(view, number, class, &NodeResources::default()), number))
        .collect();
    ranked.sort_unstable();
    first_gang(view, class, ranked.into_iter().map(|(_, number)| number))
}

/// The search for the nodes of one reservation.
pub(crate) struct ReservationSearch<'s, 'a> {
    pub(crate) view: &'s ClusterView<'a>,
    pub(crate) sharing: &'s SharingSnapshot,
    pub(crate) class: &'s DemandClass,
    /// The task, if work that borrowed from it is running. Such work is not in its way.
    pub(crate) lender: Option<&'s TaskKey>,
    /// The nodes of the previous pass, with the least that was ever missing on each.
    pub(crate) before: &'s BTreeMap<usize, u64>,
}

impl ReservationSearch<'_, '_> {
    /// Returns the nodes and how much is missing on each, or `None` if waiting would not help
    /// because the demand cannot fit at all or replicas are in its way.
    ///
    /// A reservation moves only to a node that is closer to fitting than its own ever was. It
    /// therefore moves a bounded number of times, and backfill does not drive it away.
    pub(crate) fn nodes(&self, may_be: impl Fn(usize) -> bool) -> Option<Vec<(usize, u64)>> {
        let Self { view, class, .. } = *self;
        let rank = |number: usize| {
            let mut lent = NodeResources::default();
            if self.lender.is_some() {
                let workers = workers_on(view, self.sharing, number).iter();
                let borrowers = workers.filter(|one| one.borrowed_from.as_ref() == self.lender);
                borrowers.for_each(|one| lent.add(one));
            }
            let (now, before) = (missing(view, number, class, &lent), self.before.get(&number));
            (before.map_or(now, |&least| least.min(now)), before.is_none(), number)
        };
        let mut ranked: Vec<(u64, bool, usize)> = (0..view.nodes.len())
            .filter(|&number| may_be(number) && is_only_busy(view, number, class))
            .map(rank)
            .collect();
        ranked.sort_unstable();
        let beside = |staying: &[ReleaseTime]| {
            let numbers = ranked.iter().map(|&(.., number)| number);
            first_gang(view, class, numbers.filter(|&one| self.fits_beside(one, staying)))
        };
        // The leader keeps a serving revision while the task could fit elsewhere, so a reservation
        // counts on its end only as a last resort.
        let gang = beside(&[ReleaseTime::Never, ReleaseTime::OnDemand])
            .or_else(|| beside(&[ReleaseTime::Never]))?;
        Some(gang.into_iter().map(|number| (number, rank(number).0)).collect())
    }

    /// Returns whether a worker fits once all work has ended whose release time is not in `kinds`.
    fn fits_beside(&self, number: usize, kinds: &[ReleaseTime]) -> bool {
        let Self { view, class, .. } = *self;
        let (node, mut staying) = (&view.nodes[number], NodeResources::default());
        let workers = workers_on(view, self.sharing, number).iter();
        workers.filter(|one| kinds.contains(&one.release)).for_each(|one| staying.add(one));
        let others = |place: usize| node.devices[place].used.saturating_sub(staying.of(place));
        node.cpu.saturating_sub(staying.cpu) >= class.cpu
            && node.memory.saturating_sub(staying.memory) >= class.memory
            && devices_with_room(view, number, class, others) >= class.devices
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
    pub(crate) fn add(&mut self, worker: &RunningAllocation) {
        self.cpu = self.cpu.saturating_add(worker.cpu.get());
        self.memory = self.memory.saturating_add(worker.memory.get());
        self.devices.extend(&worker.devices);
    }

    fn of(&self, place: usize) -> u32 {
        let own = self.devices.iter().filter(|(device, _)| *device == place);
        own.fold(0, |sum: u32, (_, part)| sum.saturating_add(*part))
    }

    /// Returns whether the node has capacity for a worker of `class` once this much is released.
    pub(crate) fn makes_room(
        &self,
        view: &ClusterView<'_>,
        number: usize,
        class: &DemandClass,
    ) -> bool {
        let node = &view.nodes[number];
        node.cpu_free.saturating_add(self.cpu) >= class.cpu
            && node.memory_free.saturating_add(self.memory) >= class.memory
            && devices_with_room(view, number, class, |place| self.of(place)) >= class.devices
    }
}

pub(crate) fn workers_on<'s>(
    view: &ClusterView<'_>,
    sharing: &'s SharingSnapshot,
    number: usize,
) -> &'s [RunningAllocation] {
    sharing.workers.get(view.nodes[number].name).map_or(&[], Vec::as_slice)
}

/// Returns whether at most running work keeps a worker of `class` off the node.
pub(crate) fn is_only_busy(view: &ClusterView<'_>, number: usize, class: &DemandClass) -> bool {
    // Persistent blockers come first.
    first_blocker(view, number, class, 0).is_none_or(|blocker| blocker.passes())
}

/// Returns the node's devices that a worker of `class` could use once they are free, by index.
pub(crate) fn usable_devices<'v, 'a>(
    view: &'v ClusterView<'a>,
    number: usize,
    class: &'v DemandClass,
) -> impl Iterator<Item = (usize, &'v DeviceState<'a>)> {
    view.nodes[number].devices.iter().enumerate().filter(move |&(place, device)| {
        class.suits(device)
            && !matches!(device.holder, DeviceOccupant::Withheld(_))
            && !class.avoid_devices.contains(&(number, place))
    })
}

/// Returns how much more than `released` must be released on the node before the worker fits, in
/// thousandths of the request, summed over devices, CPU and memory.
fn missing(
    view: &ClusterView<'_>,
    number: usize,
    class: &DemandClass,
    released: &NodeResources,
) -> u64 {
    let node = &view.nodes[number];
    let part = |wanted: u64, free: u64| match wanted {
        0 => 0,
        _ => (u128::from(wanted.saturating_sub(free)) * 1_000 / u128::from(wanted)) as u64,
    };
    // Each device counts with the fraction of the request that is free on it.
    let rooms = usable_devices(view, number, class).map(|(place, device)| {
        let wanted = class.part_of(device);
        u64::from(device.free_after(released.of(place)).min(wanted) * WHOLE_GPU / wanted.max(1))
    });
    let mut rooms: Vec<u64> = rooms.filter(|&room| room > 0 && class.devices > 0).collect();
    rooms.sort_unstable();
    let free = rooms.iter().rev().take(class.devices).sum();
    part(class.devices as u64 * u64::from(WHOLE_GPU), free)
        + part(class.cpu, node.cpu_free.saturating_add(released.cpu))
        + part(class.memory, node.memory_free.saturating_add(released.memory))
}
