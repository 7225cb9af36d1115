//! Reserves nodes for a demand that has waited too long, to prevent starvation.
//!
//! The scheduler backfills: it places every demand that fits even if an earlier one does not, so a
//! large gang does not block the queue. To keep a stream of small tasks from starving the gang, the
//! first demand that has waited longer than the limit reserves the nodes that are closest to
//! fitting it, and later demands cannot use them.
//!
//! There is one such reservation at a time, recomputed in each pass. The choice is stable because
//! nodes that are emptying rank first. Nodes being preempted for a demand are reserved in addition.

use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::predicate::blockers;
use crate::view::{ClusterView, DeviceOccupant};

/// Chooses the nodes to reserve for a gang of `class`, least occupied first, among those that pass
/// `may_be` and are blocked only by running work. Returns `None` if the gang would not fit even
/// after all work has finished.
pub(crate) fn nodes_for(
    view: &ClusterView<'_>,
    class: &DemandClass,
    may_be: impl Fn(usize) -> bool,
) -> Option<Vec<usize>> {
    let mut ranked: Vec<(u64, usize)> = (0..view.nodes.len())
        .filter(|&number| may_be(number))
        .filter(|&number| blockers(view, number, class, usize::MAX).iter().all(|b| b.passes()))
        .map(|number| (missing(view, number, class), number))
        .collect();
    ranked.sort_unstable();
    first_gang(view, class, ranked.into_iter().map(|(_, number)| number))
}

/// Returns how much must be released on the node before the worker fits, in thousandths of the
/// request, summed over devices, CPU and memory.
fn missing(view: &ClusterView<'_>, number: usize, class: &DemandClass) -> u64 {
    let node = &view.nodes[number];
    let free = node.devices.iter().enumerate().filter(|(place, device)| {
        device.holder == DeviceOccupant::Nobody
            && class.suits(device)
            && !class.avoid_devices.contains(&(number, *place))
    });
    let free = if class.devices == 0 { 0 } else { free.count() as u64 };
    let part = |wanted: u64, free: u64| match wanted {
        0 => 0,
        _ => (u128::from(wanted.saturating_sub(free)) * 1_000 / u128::from(wanted)) as u64,
    };
    part(class.devices as u64, free)
        + part(class.cpu, node.cpu_free)
        + part(class.memory, node.memory_free)
}
