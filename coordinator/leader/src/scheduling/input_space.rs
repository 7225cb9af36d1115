//! Tells the scheduler which large inputs the waiting tasks have, and how much disk space the nodes
//! have for them.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::client::LARGE_TREE_BYTES_MIN;
use runyard_pipeline::{Preparation, PreparationStep};
use runyard_scheduler::{Demand, InputSpace, LargeInput, Node};
use runyard_state::entity::{self, ResolvedInput, ResolvedSource, ResumePoint};
use runyard_state::{Placement, State};
use runyard_types::{ByteSize, Digest, NodeName, Parent, TaskKey, WorkerKey};

use super::demands::stage_of;
use crate::input_overlays::allows_overlay;
use crate::input_sizes::input_id;
use crate::soft_state::LeaderSoftState;
use crate::stage_spec::{include_patterns, shard_of};

/// Adds the large inputs to `demands`, and the space for them to `nodes`. Returns the tasks that should
/// not be placed yet, because an input of theirs is still being measured.
pub fn add_input_space(
    soft_state: &LeaderSoftState,
    state: &State,
    nodes: &mut BTreeMap<NodeName, Node>,
    demands: &mut [Demand],
) -> BTreeSet<TaskKey> {
    let mut unmeasured_tasks = BTreeSet::new();
    if !soft_state.has_input_space_reports() {
        return unmeasured_tasks;
    }

    for demand in demands.iter_mut() {
        match large_inputs(soft_state, state, &demand.key) {
            Some(inputs) => demand.large_inputs = inputs,
            None => drop(unmeasured_tasks.insert(demand.key.clone())),
        }
    }

    if demands.iter().any(|demand| !demand.large_inputs.is_empty()) {
        for (name, node) in nodes {
            node.input_space =
                state.nodes.get(name).and_then(|node| input_space(soft_state, state, node));
        }
    }
    unmeasured_tasks
}

/// Removes the first prefetched placement whose inputs do not fit on its node, and all after it, which
/// may depend on it. The scheduler has checked only the others.
pub(super) fn truncate_to_input_space(
    placements: &mut Vec<Placement>,
    nodes: &BTreeMap<NodeName, Node>,
    demands: &[Demand],
) {
    let with_inputs = demands.iter().filter(|demand| !demand.large_inputs.is_empty());
    let demands: BTreeMap<&TaskKey, &Demand> = with_inputs.map(|it| (&it.key, it)).collect();
    let mut spaces = BTreeMap::new();

    let first_misfit = placements.iter().position(|placement| {
        let Some(demand) = demands.get(&placement.task) else { return false };
        let (inputs, is_container) = (&demand.large_inputs, demand.needs_container);
        let mut has_shortage = false;
        for worker in &placement.workers {
            let initial = || nodes.get(&worker.node)?.input_space.clone();
            if let Some(space) = spaces.entry(worker.node.clone()).or_insert_with(initial) {
                has_shortage |= space.shortage(inputs, is_container).is_some();
                space.allocate(inputs, is_container);
            }
        }
        has_shortage && placement.predecessor.is_some()
    });
    placements.truncate(first_misfit.unwrap_or(usize::MAX));
}

/// Returns the most disk space that the node can have for inputs once its workers have ended, if that
/// is known. Nothing says how much a worker frees, so a busy node counts with its whole disk.
pub fn input_capacity(soft_state: &LeaderSoftState, node: &entity::Node) -> Option<ByteSize> {
    let report = soft_state.input_space(&node.name)?;
    if node.workers.is_empty() && report.counted_workers.is_empty() {
        return Some(ByteSize(report.free_bytes));
    }
    (report.disk_bytes > 0).then_some(ByteSize(report.disk_bytes))
}

/// Returns the size of the cluster's largest disk, if every live node has reported its own. A lost
/// node counts with its last report, because it may return.
pub fn largest_disk(soft_state: &LeaderSoftState, state: &State) -> Option<ByteSize> {
    let mut largest = None;
    for node in state.nodes.values() {
        let is_down = matches!(node.liveness, entity::Liveness::Lost | entity::Liveness::Joined);
        match soft_state.input_space(&node.name).filter(|report| report.disk_bytes > 0) {
            Some(report) => largest = largest.max(Some(ByteSize(report.disk_bytes))),
            None if is_down => {}
            None => return None,
        }
    }
    largest
}

/// Returns the space that the node's agent has reported, less the inputs of the workers that the report
/// does not count yet.
fn input_space(
    soft_state: &LeaderSoftState,
    state: &State,
    node: &entity::Node,
) -> Option<InputSpace> {
    let report = soft_state.input_space(&node.name)?;
    let mut space = InputSpace {
        free: ByteSize(report.free_bytes),
        capacity: input_capacity(soft_state, node),
        processes_share: report.processes_share,
        containers_share: report.containers_share,
        needs_overlay: report.needs_overlay,
        shared_inputs: BTreeSet::new(),
    };
    let is_counted = |key: &WorkerKey| {
        let (project, name) = (key.attempt.task.project.as_str(), key.to_string());
        report.counted_workers.iter().any(|worker| worker.project == project && worker.key == name)
    };

    let mut uncounted = Vec::new();
    for key in &node.workers {
        let task = &key.attempt.task;
        let inputs = large_inputs(soft_state, state, task).unwrap_or_default();
        if inputs.is_empty() {
            continue;
        }

        let is_container = state.tasks.get(task).is_some_and(|task| task.image().is_some());
        if is_counted(key) {
            space.add_present(&inputs, is_container);
        } else {
            uncounted.push((inputs, is_container));
        }
    }

    for (inputs, is_container) in uncounted {
        space.allocate(&inputs, is_container);
    }
    Some(space)
}

/// Returns the task's large inputs, or `None` while any input is being measured.
fn large_inputs(
    soft_state: &LeaderSoftState,
    state: &State,
    key: &TaskKey,
) -> Option<Vec<LargeInput>> {
    let mut inputs = Vec::new();
    let mut is_complete = true;
    // Continue after an unknown size, so that all are measured together.
    for (root, include) in trees(state, key) {
        match soft_state.input_size(&key.project, root, include) {
            Some(bytes @ LARGE_TREE_BYTES_MIN..) => {
                let task = state.tasks.get(key);
                inputs.push(LargeInput {
                    id: input_id(root, include),
                    size: ByteSize(bytes),
                    allows_overlay: task.is_some_and(|task| allows_overlay(state, task)),
                });
            }
            Some(_) => {}
            None => is_complete = false,
        }
    }
    is_complete.then_some(inputs)
}

/// Returns the roots of the task's inputs and of the model that it serves, each with its `include`.
pub(crate) fn trees<'s>(state: &'s State, key: &TaskKey) -> Vec<(Digest, &'s [String])> {
    let root = |input: &ResolvedInput| match input.source {
        // The agent restores a checkpoint by other means.
        ResolvedSource::Tree(root) if input.name != ResumePoint::INPUT_NAME => Some(root),
        _ => None,
    };

    if let Parent::Revision { deployment, revision } = &key.parent {
        let deployment = state.deployment(&key.project, deployment);
        let Some(revision) = deployment.and_then(|found| found.revision(*revision)) else {
            return Vec::new();
        };
        let inputs = revision.spec.inputs.iter();
        let inputs = inputs.filter_map(|input| Some((root(&input.resolved)?, &input.include[..])));
        return inputs.chain([(revision.spec.model_root, &[][..])]).collect();
    }

    // A selection of rows fetches only a version's tables, and most of a large version is uploads.
    let preparation = stage_of(state, key).and_then(|stage| stage.preparation.as_ref());
    if preparation.is_some_and(|it| it.step == PreparationStep::Select) {
        return Vec::new();
    }

    let inputs = state.tasks.get(key).into_iter().flat_map(|task| &task.inputs);
    // The agent leaves out an earlier fetch that does not fit.
    let inputs = inputs.filter(|input| {
        !matches!(&key.parent, Parent::Stage { stage, .. } if Preparation::is_previous_fetch(stage, &input.name))
    });
    let with_include = |input: &ResolvedInput| {
        let stage = stage_of(state, key)?;
        let shard = shard_of(stage, state.tasks.get(key)?, &input.name).map(|it| (it, &[][..]));
        shard.or_else(|| Some((root(input)?, include_patterns(stage, &input.name))))
    };
    inputs.filter_map(with_include).collect()
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent::{self as wire, NodeHealth, WorkerName};
    use runyard_state::Command;
    use runyard_test_state::StateFixture;
    use tokio::sync::mpsc;

    use super::*;
    use crate::scheduling::placement::place_queued_tasks;

    const GIB: u64 = 1 << 30;

    fn input(content: &str) -> Vec<ResolvedInput> {
        vec![ResolvedInput {
            name: "data".into(),
            declared_source: "file:data".into(),
            source: ResolvedSource::Tree(Digest::of(content.as_bytes())),
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        }]
    }

    /// Returns the tasks that are placed once each input has been measured as 6 GiB.
    fn placed(soft_state: &LeaderSoftState, state: &State) -> Vec<String> {
        let pass = || place_queued_tasks(soft_state, state, state.clock.elapsed).0;
        let mut entries = pass();
        while soft_state.has_unmeasured_inputs() {
            assert!(entries.is_empty(), "placed before the sizes were known");
            for input in soft_state.take_unmeasured_inputs() {
                soft_state.record_input_size(&input, Some(6 * GIB));
            }
            entries = pass();
        }

        let placements = entries.into_iter().flatten().flat_map(|command| match command {
            Command::Place(placements) => placements,
            _ => Vec::new(),
        });
        placements.map(|placement| placement.task.to_string()).collect()
    }

    #[test]
    fn largest_disk_may_be_that_of_a_lost_node() {
        let (mut env, soft_state) = (StateFixture::new(), LeaderSoftState::new());
        let name: NodeName = "n1".parse().expect("a name");
        env.node("n1", &[]);
        soft_state.open_session(&name, mpsc::channel(1).0, &Default::default());
        let input_space = Some(wire::InputSpace { disk_bytes: GIB, ..Default::default() });
        soft_state.set_health(&name, NodeHealth { input_space, ..NodeHealth::default() });

        let mut node = entity::Node::clone(&env.state.nodes[&name]);
        node.liveness = entity::Liveness::Lost;
        env.state.nodes.insert_mut(name, std::sync::Arc::new(node));
        assert_eq!(largest_disk(&soft_state, &env.state), Some(ByteSize(GIB)));
    }

    #[test]
    fn tasks_are_prefetched_only_while_their_inputs_fit() {
        let node: NodeName = "n1".parse().expect("a name");
        let large =
            LargeInput { id: Digest::of(b"rows"), size: ByteSize(4 * GIB), allows_overlay: true };
        let keys = (0..4).map(|index| runyard_test_state::task(&format!("p-1/a[{index}]")));
        let demand =
            |key| Demand { large_inputs: vec![large], ..Demand::new(key, Default::default()) };
        let demands: Vec<Demand> = keys.map(demand).collect();
        let prefetch = |demand: &Demand| Placement {
            task: demand.key.clone(),
            workers: vec![runyard_state::WorkerPlacement {
                node: node.clone(),
                devices: Vec::new(),
            }],
            predecessor: Some(runyard_types::AttemptKey {
                task: demands[0].key.clone(),
                number: 1,
            }),
        };

        for (processes_share, expected) in [(true, 4), (false, 2)] {
            let space =
                InputSpace { free: ByteSize(10 * GIB), processes_share, ..Default::default() };
            let nodes =
                [(node.clone(), Node { input_space: Some(space), ..Node::default() })].into();
            let mut placements = demands.iter().map(prefetch).collect();
            truncate_to_input_space(&mut placements, &nodes, &demands);
            assert_eq!(placements.len(), expected);
        }
    }

    #[test]
    fn inputs_of_a_placed_task_take_space_before_and_after_its_agent_counts_them() {
        let (mut env, soft_state) = (StateFixture::new(), LeaderSoftState::new());
        let node: NodeName = "n1".parse().expect("a name");
        env.node("n1", &[]);
        soft_state.open_session(&node, mpsc::channel(1).0, &Default::default());
        let stage = "{ run: x, resources: { cpu: 0.1 } }";
        env.submit(&format!(
            "version: 3\nname: p\nstages: {{ a: {stage}, b: {stage}, c: {stage} }}\n"
        ));
        for (task, content) in [("p-1/a", "rows"), ("p-1/b", "images"), ("p-1/c", "rows")] {
            env.queue(task, input(content));
        }
        let worker = WorkerKey { attempt: env.place("p-1/a", &["n1"]), rank: 0 };
        assert_eq!(placed(&soft_state, &env.state), ["p-1/b", "p-1/c"], "before a report");

        let report = |free_gib: u64, is_counted: bool| {
            let project = worker.attempt.task.project.to_string();
            let counted = is_counted.then(|| WorkerName { project, key: worker.to_string() });
            let input_space = Some(wire::InputSpace {
                free_bytes: free_gib * GIB,
                disk_bytes: 0,
                processes_share: true,
                containers_share: true,
                needs_overlay: false,
                counted_workers: counted.into_iter().collect(),
            });
            soft_state.set_health(&node, NodeHealth { input_space, ..NodeHealth::default() });
            placed(&soft_state, &env.state)
        };
        assert_eq!(report(10, false), ["p-1/c"]);
        assert_eq!(report(4, true), ["p-1/c"]);
        assert_eq!(report(6, true), ["p-1/b", "p-1/c"]);
    }
}
