//! Scores candidate placements. The lowest cost wins.
//!
//! The cost uses integers, so that all machines agree, and has three parts:
//!
//! * **Fragmentation**: how many devices, in thousandths, the placement makes unusable for the
//!   typical demands of this queue. This is the gradient of expected fragmentation from Weng et
//!   al., "Beware of Fragmentation", USENIX ATC 2023, restricted to whole devices.
//! * **Best fit**: the capacity left free on the node, in thousandths of the node.
//! * **Data locality**: how much of the input is already in the node's cache.

use crate::class::DemandClass;
use crate::predicate::choose_devices;
use crate::view::{ClusterView, DeviceOccupant, NodeState};

/// One device lost to fragmentation costs as much as the entire free capacity of four nodes.
const FRAGMENT_WEIGHT: i64 = 4;
/// Having all inputs cached offsets half a node of free capacity.
const BYTES_WEIGHT: i64 = 500;
/// Keeps tasks that need no devices off nodes that have some, unless no other node fits.
const DEVICE_NODE_PENALTY: i64 = 2_000;
/// Number of most common classes that represent the typical workload.
const TYPICAL_MAX: usize = 8;

/// The most common classes that request devices, each with its share of the queue in thousandths.
pub(crate) struct TypicalWorkload {
    classes: Vec<(DemandClass, i64)>,
}

impl TypicalWorkload {
    /// Builds the workload from `counted`, which yields each class and its number of demands in
    /// order of first appearance.
    pub(crate) fn new<'c>(counted: impl Iterator<Item = (&'c DemandClass, usize)>) -> Self {
        let mut classes: Vec<_> = counted.filter(|(class, _)| class.devices > 0).collect();
        classes.sort_by_key(|&(_, count)| std::cmp::Reverse(count));
        classes.truncate(TYPICAL_MAX);
        let total = classes.iter().map(|(_, count)| count).sum::<usize>().max(1) as i64;
        let share =
            |(class, count): (&DemandClass, usize)| (class.clone(), count as i64 * 1_000 / total);
        Self { classes: classes.into_iter().map(share).collect() }
    }

    /// Returns how many of the node's free devices, in thousandths, the typical workload could not
    /// use after `taken`, `cpu` and `memory` are allocated.
    pub(crate) fn fragments(
        &self,
        node: &NodeState<'_>,
        taken: &[usize],
        cpu: u64,
        memory: u64,
    ) -> i64 {
        let is_free = |place: usize| {
            node.devices[place].holder == DeviceOccupant::Nobody && !taken.contains(&place)
        };
        let free = (0..node.devices.len()).filter(|&place| is_free(place)).count();
        if free == 0 {
            return 0;
        }
        let cpu_free = node.cpu_free.saturating_sub(cpu);
        let memory_free = node.memory_free.saturating_sub(memory);
        let hosts = |class: &DemandClass| {
            let suitable =
                node.devices.iter().enumerate().filter(|(_, device)| class.suits(device));
            let fit = suitable.filter(|(place, _)| is_free(*place));
            cpu_free >= class.cpu && memory_free >= class.memory && fit.count() >= class.devices
        };
        let lost = self.classes.iter().filter(|(class, _)| !hosts(class)).map(|(_, share)| share);
        lost.sum::<i64>() * free as i64
    }
}

/// Returns the cost of placing a worker of `class` on a node that it fits.
pub(crate) fn cost(
    view: &ClusterView<'_>,
    number: usize,
    class: &DemandClass,
    typical: &TypicalWorkload,
) -> i64 {
    let node = &view.nodes[number];
    let taken = choose_devices(view, number, class);
    let fragments = typical.fragments(node, &taken, class.cpu, class.memory) - node.fragments;
    let devices = match (class.devices, node.devices.len()) {
        (0, 0) => 0,
        (0, _) => DEVICE_NODE_PENALTY,
        (_, total) => {
            let free = node.devices.iter().filter(|d| d.holder == DeviceOccupant::Nobody).count();
            thousandths((free - taken.len()) as u64, total as u64)
        }
    };
    let leftover = devices
        + (thousandths(node.cpu_free - class.cpu, node.cpu)
            + thousandths(node.memory_free - class.memory, node.memory))
            / 2;
    let most = class.bytes.values().copied().max().unwrap_or(0);
    let present = class.bytes.get(&number).copied().unwrap_or(0);
    let bytes = thousandths(present, most) * BYTES_WEIGHT / 1_000;
    FRAGMENT_WEIGHT * fragments + leftover - bytes
}

fn thousandths(part: u64, whole: u64) -> i64 {
    if whole == 0 {
        return 0;
    }
    (u128::from(part.min(whole)) * 1_000 / u128::from(whole)) as i64
}
