//! Counts the workers that hold GPUs by their request, from which the scheduler predicts requests.

use std::collections::BTreeMap;

use runyard_scheduler::RunningWorkers;
use runyard_state::State;

/// Returns the distinct requests of the workers that hold GPUs, each with its number of workers.
pub(super) fn running_workers(state: &State) -> Vec<RunningWorkers> {
    // `Resources` has no order, so requests with equal amounts are searched linearly.
    let mut by_size: BTreeMap<_, Vec<RunningWorkers>> = BTreeMap::new();
    let nodes = state.nodes.values().filter(|node| !node.devices.is_empty());
    for worker in nodes.flat_map(|node| &node.workers) {
        let Some((task, attempt)) = state.attempt(&worker.attempt) else { continue };
        let resources = &task.resources;
        if resources.gpu.count == 0 || attempt.is_freed() {
            continue;
        }

        let size = (resources.gpu.count, resources.gpu.share, resources.cpu, resources.memory);
        let similar = by_size.entry(size).or_default();
        match similar.iter_mut().find(|group| group.resources == *resources) {
            Some(group) => group.count += 1,
            None => similar.push(RunningWorkers { resources: resources.clone(), count: 1 }),
        }
    }
    by_size.into_values().flatten().collect()
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn equal_requests_are_counted_together_and_queued_tasks_are_left_out() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.devices("n1", 2);
        let stage = "{ run: x, resources: { gpu: 1 } }";
        env.submit(&format!(
            "version: 3\nname: t\nstages: {{ a: {stage}, b: {stage}, c: {stage} }}\n"
        ));
        for task in ["t-1/a", "t-1/b", "t-1/c"] {
            env.queue(task, Vec::new());
        }
        env.place_on("t-1/a", "n1:0");
        env.place_on("t-1/b", "n1:1");
        let running = running_workers(&env.state);
        let found: Vec<_> =
            running.iter().map(|workers| (workers.resources.gpu.count, workers.count)).collect();
        assert_eq!(found, [(1, 2)]);
    }
}
