//! Changes of the number of replicas, and where replicas go.

use std::collections::BTreeSet;

use runyard_state::DeploymentAction::Scale;

use super::fleet::Fleet;

#[test]
fn change_of_replicas_scales_the_serving_revision() {
    let mut fleet = Fleet::with_gpus(&[4]);
    fleet.deploy("server", "replicas: 2");
    let before = fleet.running(1);

    fleet.deploy("server", "replicas: 3");
    assert_eq!(fleet.running(1)[..2], before);
    assert_eq!(fleet.running(1).len(), 3);

    fleet.deploy("server", "replicas: { min: 1, max: 2, target-concurrency: 4 }");
    assert_eq!(fleet.running(1), before);
    assert_eq!(fleet.deployment().revisions.len(), 1);
    assert!(fleet.control(Scale(3)).unwrap_err().contains("scales by itself between 1 and 2"));
}

#[test]
fn manual_scale_lasts_until_the_pipeline_changes_replicas() {
    let mut fleet = Fleet::with_gpus(&[8]);
    fleet.deploy("old", "replicas: 1");
    assert!(fleet.control(Scale(0)).unwrap_err().contains("must be from 1 to 1000"));
    fleet.control(Scale(3)).unwrap();

    fleet.deploy("old", "replicas: 1");
    assert_eq!(fleet.running(1).len(), 3, "a run that changes nothing");
    fleet.deploy("new", "replicas: 1");
    assert_eq!(fleet.running(2).len(), 3, "a new revision");
    fleet.deploy("new", "replicas: 2");
    assert_eq!(fleet.running(2).len(), 2);
}

#[test]
fn replica_that_is_wanted_again_while_it_stops_starts_again() {
    let mut fleet = Fleet::with_gpus(&[2]);
    fleet.deploy("server", "replicas: 2");

    fleet.control(Scale(1)).unwrap();
    fleet.control(Scale(2)).unwrap();
    fleet.run_for(10);
    assert_eq!(fleet.running(1).len(), 2);
}

#[test]
fn cold_rollback_keeps_the_size_that_the_earlier_revision_was_scaled_to() {
    let mut fleet = Fleet::with_gpus(&[8]);
    fleet.deploy("old", "replicas: 1, keep-warm: 1s");
    fleet.deploy("old", "replicas: 3, keep-warm: 1s");
    fleet.deploy("new", "replicas: 3, keep-warm: 1s");

    fleet.tamper = Box::new(|report| {
        if report.revision == 2 {
            report.alarm = "too many errors".into();
        }
    });
    fleet.run_for(20);
    assert_eq!(fleet.running(3).len(), 3);
}

#[test]
fn replicas_spread_over_nodes_also_when_they_are_added_later() {
    let mut fleet = Fleet::with_gpus(&[4, 4, 4]);
    let nodes =
        |fleet: &Fleet| BTreeSet::from_iter(fleet.running(1).into_iter().map(|(_, node)| node));

    fleet.deploy("server", "replicas: 2");
    assert_eq!(nodes(&fleet).len(), 2);
    fleet.deploy("server", "replicas: 3");
    assert_eq!(nodes(&fleet).len(), 3);
}
