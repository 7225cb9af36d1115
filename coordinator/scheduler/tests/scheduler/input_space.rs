//! Tests that tasks go only to nodes with disk space for their inputs.

use runyard_scheduler::{
    ClusterSnapshot, Demand, InputSpace, LargeInput, Node, PassOptions, SchedulingPlan, schedule,
};
use runyard_types::{ByteSize, CpuMilli, Digest, ProjectName, Resources, TaskKey};

const GB: u64 = 1_000_000_000;

fn input(name: &str, gb: u64) -> LargeInput {
    LargeInput { id: Digest::of(name.as_bytes()), size: ByteSize(gb * GB), allows_overlay: true }
}

fn space(free_gb: u64, processes_share: bool) -> InputSpace {
    InputSpace { free: ByteSize(free_gb * GB), processes_share, ..InputSpace::default() }
}

/// Schedules eight trials with `inputs` on one node.
fn trials(
    input_space: Option<InputSpace>,
    inputs: &[LargeInput],
    in_image: bool,
) -> SchedulingPlan {
    let node = Node { cpu: CpuMilli(64_000), has_containers: true, input_space, ..Node::default() };
    let nodes = [("n1".parse().expect("a name"), node)].into();
    let trial = |index| {
        let key = TaskKey::parse(&ProjectName::default_project(), &format!("fit-1/train[{index}]"));
        let demand = Demand::new(key.expect("a key"), Resources::default());
        Demand { large_inputs: inputs.to_vec(), needs_container: in_image, ..demand }
    };

    let queue: Vec<Demand> = (0..8).map(trial).collect();
    schedule(&ClusterSnapshot { nodes, ..Default::default() }, &queue, &PassOptions::default())
}

#[test]
fn shared_input_takes_space_once_and_a_copy_each_time() {
    let placed = |space, in_image| trials(space, &[input("rows", 40)], in_image).placements.len();
    assert_eq!(placed(Some(space(100, true)), false), 8);
    assert_eq!(placed(Some(space(100, false)), false), 2);
    assert_eq!(placed(Some(space(100, true)), true), 2, "containers do not share here");
    assert_eq!(placed(Some(space(39, true)), false), 0);
    assert_eq!(placed(None, false), 8, "an agent that reports nothing");

    let overlays = InputSpace { needs_overlay: true, ..space(100, true) };
    let copied = [LargeInput { allows_overlay: false, ..input("rows", 40) }];
    assert_eq!(trials(Some(overlays), &copied, false).placements.len(), 2);

    let twice = [input("rows", 40), input("rows", 40)];
    assert_eq!(trials(Some(space(40, true)), &twice, false).placements.len(), 8);
}

#[test]
fn input_in_use_needs_no_space_and_the_reason_counts_it() {
    let mut full = space(1, true);
    full.add_present(&[input("rows", 40)], false);
    assert_eq!(trials(Some(full.clone()), &[input("rows", 40)], false).placements.len(), 8);

    let plan = trials(Some(full), &[input("rows", 40), input("weights", 10)], false);
    let reason = plan.waiting[0].reasons[0].reason.to_string();
    assert!(reason.contains("at most 41 GB of the task's 50 GB"), "{reason}");
    assert!(plan.reservations.is_empty(), "waiting for the disk keeps nobody from the node");
}

#[test]
fn reason_advises_waiting_only_if_an_idle_node_could_hold_the_inputs() {
    for (gb, can_wait) in [(40, true), (400, false)] {
        let busy = InputSpace { capacity: Some(ByteSize(100 * GB)), ..space(1, true) };
        let plan = trials(Some(busy), &[input("rows", gb)], false);
        let reason = plan.waiting[0].reasons[0].reason.to_string();
        assert_eq!(reason.contains("wait"), can_wait, "{reason}");
        assert_eq!(reason.contains("`fetch: false`"), !can_wait, "{reason}");
    }
}
