//! Determines which waiting tasks would benefit from freeing capacity.

use std::collections::BTreeSet;

use runyard_types::TaskKey;

use crate::{ClusterSnapshot, Demand, PassOptions, schedule};

/// Returns the tasks that cannot be placed in `current` but could be placed in `after_release`, in
/// queue order. `after_release` is the same fleet with some allocations removed.
pub fn tasks_unblocked_by(
    current: &ClusterSnapshot,
    after_release: &ClusterSnapshot,
    queue: &[Demand],
    options: &PassOptions,
) -> Vec<TaskKey> {
    let options =
        PassOptions { computes_wait_reasons: false, listed_waiting_max: usize::MAX, ..*options };
    let waiting = schedule(current, queue, &options).waiting;
    if waiting.is_empty() {
        return Vec::new();
    }

    let placed = schedule(after_release, queue, &options).placements;
    let placed: BTreeSet<&TaskKey> = placed.iter().map(|placement| &placement.task).collect();
    waiting.into_iter().map(|waiting| waiting.task).filter(|task| placed.contains(task)).collect()
}

#[cfg(test)]
mod tests {
    use runyard_types::{CpuMilli, GpuRequest, GpuShare, ProjectName, Resources};

    use super::*;
    use crate::{Device, DeviceShare, Node};

    fn fleet(used: u64) -> ClusterSnapshot {
        let node = Node { cpu: CpuMilli(2_000), cpu_used: CpuMilli(used), ..Node::default() };
        ClusterSnapshot {
            nodes: [("n1".parse().expect("a name"), node)].into(),
            ..ClusterSnapshot::default()
        }
    }

    fn demand(key: &str, cpu: u64) -> Demand {
        let key = TaskKey::parse(&ProjectName::default_project(), key).expect("a task");
        Demand::new(key, Resources { cpu: CpuMilli(cpu), ..Resources::default() })
    }

    #[test]
    fn capacity_gain_lists_only_waiting_tasks_that_would_then_fit() {
        let queue =
            [demand("a-1/fits", 500), demand("a-1/large", 9_000), demand("a-1/waits", 1_000)];
        let gained = |now, then| {
            tasks_unblocked_by(&fleet(now), &fleet(then), &queue, &PassOptions::default())
        };
        assert_eq!(gained(1_500, 500), [queue[2].key.clone()]);
        assert_eq!(gained(1_500, 1_400), [], "too little is gone");
        assert_eq!(gained(500, 0), [], "it has room as it is");
    }

    #[test]
    fn released_share_is_a_gain_only_for_shares_that_then_fit() {
        let shared = |thousandths| {
            let shares = vec![DeviceShare { holder: "old-1/a.1:0".into(), thousandths }];
            let mut fleet = fleet(0);
            for node in fleet.nodes.values_mut() {
                node.devices = vec![Device { shares: shares.clone(), ..Device::default() }];
            }
            fleet
        };
        let mut half = demand("a-1/half", 500);
        let share = Some(GpuShare::Thousandths(500));
        half.resources.gpu = GpuRequest { count: 1, share, ..GpuRequest::default() };
        let queue = [half];
        let gained =
            |then| tasks_unblocked_by(&shared(800), &shared(then), &queue, &PassOptions::default());
        assert_eq!(gained(500), [queue[0].key.clone()]);
        assert_eq!(gained(501), []);
    }
}
