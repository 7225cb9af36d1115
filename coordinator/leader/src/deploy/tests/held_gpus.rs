//! Tests what a task is told when live replicas hold the GPUs.

use runyard_scheduler::Demand;
use runyard_types::{ProjectName, Resources, TaskKey};

use super::fleet::Fleet;
use crate::deploy::held_gpus::{HeldGpus, held_gpus};

fn serving(gpus: &[u32], keys: &str) -> Fleet {
    let mut fleet = Fleet::with_gpus(gpus);
    fleet.deploy("one", keys);
    fleet
}

fn explain_in(project: &ProjectName, fleet: &Fleet, gpus: u32) -> Option<HeldGpus> {
    let mut resources = Resources::default();
    resources.gpu.count = gpus;
    let key = TaskKey::parse(project, "t-1/train").unwrap();
    held_gpus(&fleet.env.state, &Demand::new(key, resources), None)
}

fn explain(fleet: &Fleet, gpus: u32) -> Option<HeldGpus> {
    explain_in(&ProjectName::default_project(), fleet, gpus)
}

#[test]
fn only_remedies_that_would_start_the_task_are_named() {
    assert_eq!(
        explain(&serving(&[1], "replicas: 1"), 1).unwrap().to_string(),
        "the GPUs that it needs are held by live replicas of digits. To start it, let digits yield \
         while it is idle: set `replicas: { min: 0, max: 1, target-concurrency: 8 }` in stage serve; or \
         share a GPU: set \
         `gpu: 0.5` in its stage and in stage serve, deploy that without your other changes \
         (`runyard run --only serve`), and run again; or add a GPU or a node; or stop serving and \
         delete the deployment: `runyard deploy rm digits`"
    );

    let remedies = explain(&serving(&[3], "replicas: 3"), 2).unwrap().remedies;
    assert_eq!(
        [&remedies[0], &remedies[2]],
        ["run fewer replicas: `runyard deploy scale digits 1`", "add a GPU or a node"]
    );

    let autoscaled = serving(&[1], "replicas: { min: 0, max: 1, target-concurrency: 1 }");
    let HeldGpus { remedies, ends_when_idle, .. } = explain(&autoscaled, 1).unwrap();
    assert!(ends_when_idle);
    assert_eq!(
        remedies[0],
        "wait for its turn: digits scales down to 0 at the latest when the wait has lasted about 2m00s in all"
    );
    assert!(!remedies.concat().contains("deploy rm"), "{remedies:?}");
}

#[test]
fn free_and_missing_gpus_and_warm_replicas_are_other_cases() {
    let mut fleet = serving(&[2], "keep-warm: 1h");
    assert_eq!([0, 1, 3].map(|gpus| explain(&fleet, gpus)), [None, None, None]);

    fleet.deploy("two", "keep-warm: 1h");
    assert_eq!((fleet.running(1).len(), fleet.running(2).len()), (1, 1));
    assert_eq!(explain(&fleet, 1), None);
    assert!(explain(&fleet, 2).is_some());
}

#[test]
fn deployments_of_other_projects_are_not_named() {
    let held = explain_in(&"vision".parse().unwrap(), &serving(&[1], "replicas: 1"), 1).unwrap();
    assert!(held.to_string().ends_with("of another project. To start it, add a GPU or a node"));
}
