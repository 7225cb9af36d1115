//! Scores candidate placements. The lowest cost wins.
//!
//! The cost uses integers, so that all machines agree, and has four parts:
//!
//! * **Packing**: a share opens a free GPU only if it fits on no GPU that is already shared.
//! * **Fragmentation**: how much GPU capacity the placement makes unusable for the typical workload.
//! * **Best fit**: the capacity left free on the node, in thousandths of the node.
//! * **Data locality**: how much of the input is already in the node's cache.
//!
//! A *class* is the per-worker resource request that similar waiting tasks share.

use runyard_types::WHOLE_GPU;

use crate::class::DemandClass;
use crate::fragmentation::FreeCapacity;
pub(crate) use crate::fragmentation::TypicalWorkload;
use crate::predicate::choose_devices;
use crate::view::ClusterView;

/// The cost of starting to share a free GPU. It exceeds the sum of all other parts.
const OPEN_DEVICE_PENALTY: i64 = 1 << 40;
/// One device lost to fragmentation costs as much as the entire free capacity of this many nodes,
/// so best fit mostly breaks ties.
const FRAGMENT_WEIGHT: i64 = 64;
/// The weight for a task whose inputs are cached on some node. With the full weight, a hundredth of
/// a device would outweigh downloading all inputs.
const FRAGMENT_WEIGHT_WITH_INPUTS: i64 = 4;
/// Having all inputs cached offsets at least half a node of free capacity.
const LOCALITY_WEIGHT: i64 = 500;
/// For a task with devices, which would be idle during the download, each GiB adds this much. From
/// `LOCALITY_GIB_MAX` on, locality outweighs any difference in fit.
const LOCALITY_WEIGHT_PER_GIB: i64 = 100;
const LOCALITY_GIB_MAX: u64 = 15;
/// Keeps tasks that need no devices off nodes that have some, unless no other node fits.
const DEVICE_NODE_PENALTY: i64 = 2_000;

/// Returns the cost of placing a worker of `class` on a node that it fits.
pub(crate) fn cost(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
    workload: &TypicalWorkload,
) -> i64 {
    let free = FreeCapacity::from_node(&view.nodes[node_index]);
    let fragments_before = workload.fragmented_capacity(&free);
    cost_from(view, node_index, class, workload, free, fragments_before)
}

/// Returns [`cost`], given the node's `free` capacity and its fragments before the placement.
pub(crate) fn cost_from(
    view: &ClusterView<'_>,
    node_index: usize,
    class: &DemandClass,
    workload: &TypicalWorkload,
    mut free: FreeCapacity,
    fragments_before: i64,
) -> i64 {
    let node = &view.nodes[node_index];
    free.cpu -= class.cpu;
    free.memory -= class.memory;
    let mut packing = 0;
    for device_index in choose_devices(view, node_index, class) {
        let device = &node.devices[device_index];
        let (_, free_thousandths) = &mut free.devices[device_index];
        *free_thousandths -= class.thousandths_of(device);
        if class.is_share() && device.used_thousandths == 0 {
            packing = OPEN_DEVICE_PENALTY;
        }
    }

    let device_leftover = match (class.device_count, node.devices.len()) {
        (0, 0) => 0,
        (0, _) => DEVICE_NODE_PENALTY,
        (_, total) => {
            let free_thousandths = free.devices.iter().map(|&(_, part)| u64::from(part)).sum();
            thousandths(free_thousandths, total as u64 * u64::from(WHOLE_GPU))
        }
    };
    let leftover = device_leftover
        + (thousandths(free.cpu, node.cpu) + thousandths(free.memory, node.memory)) / 2;

    let most_cached = class.cached_bytes.values().copied().max().unwrap_or(0);
    let cached_here = class.cached_bytes.get(&node_index).copied().unwrap_or(0);
    let gib = if class.device_count == 0 { 0 } else { (most_cached >> 30).min(LOCALITY_GIB_MAX) };
    let locality_weight = LOCALITY_WEIGHT + LOCALITY_WEIGHT_PER_GIB * gib as i64;
    let locality = thousandths(cached_here, most_cached) * locality_weight / 1_000;

    let weight = if most_cached == 0 { FRAGMENT_WEIGHT } else { FRAGMENT_WEIGHT_WITH_INPUTS };
    packing + weight * (workload.fragmented_capacity(&free) - fragments_before) / 1_000 + leftover
        - locality
}

fn thousandths(part: u64, total: u64) -> i64 {
    if total == 0 {
        return 0;
    }
    (u128::from(part.min(total)) * 1_000 / u128::from(total)) as i64
}
