//! Tests model names and MIG instances, on which placement, feasibility and suggestions must agree.

use runyard_scheduler::{
    ClusterSnapshot, Demand, Device, Node, PassOptions, check_ever_schedulable, explain, schedule,
};
use runyard_types::{CpuMilli, GpuRequest, ProjectName, Resources, TaskKey};

const INSTANCE: &str = "NVIDIA H100 80GB HBM3 MIG 3g.40gb";

/// Returns a cluster of one node with these devices, given as UUID and model.
fn cluster(devices: &[(&str, &str)]) -> ClusterSnapshot {
    let device = |(uuid, model): &(&str, &str)| Device {
        uuid: (*uuid).into(),
        model: (*model).into(),
        ..Device::default()
    };
    let devices = devices.iter().map(device).collect();
    let node = Node { cpu: CpuMilli(8_000), devices, ..Node::default() };
    let nodes = [("n1".parse().expect("a name"), node)].into();
    ClusterSnapshot { nodes, ..ClusterSnapshot::default() }
}

fn demand(key: &str, count: u32, models: &[&str], whole_words: bool) -> Demand {
    let models = models.iter().map(|model| (*model).to_owned()).collect();
    let gpu = GpuRequest { count, models, whole_words, ..GpuRequest::default() };
    let key = TaskKey::parse(&ProjectName::default_project(), key).expect("a key");
    Demand::new(key, Resources { gpu, ..Resources::default() })
}

/// Returns the first wait reason and the suggested change.
fn why(cluster: &ClusterSnapshot, demand: &Demand) -> (String, String) {
    let queue = std::slice::from_ref(demand);
    let found = explain(cluster, queue, &PassOptions::default(), &demand.key).expect("queued");
    (found.reasons[0].reason.to_string(), found.suggested_change.expect("a change").to_string())
}

#[test]
fn whole_word_and_substring_requests_for_one_model_are_placed_differently() {
    let cluster = cluster(&[("GPU-1", "NVIDIA A100"), ("GPU-2", "NVIDIA A100")]);
    let queue = [demand("new-1/a", 1, &["A10"], true), demand("old-1/a", 1, &["A10"], false)];
    let plan = schedule(&cluster, &queue, &PassOptions::default());
    let placed: Vec<_> = plan.placements.iter().map(|one| one.task.to_string()).collect();
    assert_eq!(placed, ["old-1/a"]);
    assert!(check_ever_schedulable(&cluster, &queue[0].resources, 1).is_err());
    assert_eq!(why(&cluster, &queue[0]), ("no A10".into(), "accept NVIDIA A100".into()));
}

#[test]
fn worker_with_several_gpus_gets_no_mig_instances() {
    let two = demand("a-1/a", 2, &[], false);
    let devices = [("MIG-1", INSTANCE), ("MIG-2", INSTANCE), ("GPU-1", "H100"), ("GPU-2", "H100")];
    let plan = schedule(&cluster(&devices), std::slice::from_ref(&two), &PassOptions::default());
    assert_eq!(plan.placements[0].workers[0].devices, ["GPU-1", "GPU-2"]);

    let instances = cluster(&devices[..2]);
    let (reason, change) = why(&instances, &two);
    assert!(reason.contains("MIG instances, which cannot be combined"), "{reason}");
    assert_eq!(change, "request 1 GPU per node");
    let never = check_ever_schedulable(&instances, &two.resources, 1).expect_err("too few");
    assert!(never.to_string().contains("MIG instances cannot be combined"), "{never}");
}
