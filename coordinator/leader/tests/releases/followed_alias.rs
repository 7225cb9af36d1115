//! Tests that a revision which follows an alias is not taken for a rollback's restart. Without
//! rollout steps, the two can have the same spec.

use crate::cluster::Cluster;

/// Returns a cluster whose revision 2 serves version 2, and has no rollout steps.
fn without_steps() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.edit_pipeline("rollout: { steps: [10%] }", "").train("a").train("b");
    cluster.retire(1).has_live(2);
    cluster
}

#[track_caller]
fn assert_is_watched(cluster: &mut Cluster) {
    let serving = cluster.deployment().serving_revision().expect("a revision");
    assert!(serving.progress.is_unproven);
    cluster.retire(2).raise_alarm().has_live(2);
}

#[test]
fn alias_that_is_set_again_after_a_failed_start_is_rolled_back_on_an_alarm() {
    let mut cluster = without_steps();
    cluster.fail("m@3").override_champion(1).has_live(2);

    cluster.override_champion(1).has_live(1);

    assert_is_watched(&mut cluster);
}

#[test]
fn rolled_back_model_that_an_admin_brings_back_is_rolled_back_again_on_an_alarm() {
    let mut cluster = without_steps();
    cluster.override_champion(1).has_live(1).roll_back().has_live(2);

    cluster.override_champion(1).has_live(1);

    assert_is_watched(&mut cluster);
}

#[test]
fn restart_of_a_revision_that_followed_an_alias_keeps_serving_on_an_alarm() {
    let mut cluster = without_steps();
    cluster.override_champion(1).retire(2).train("c").has_live(3).retire(3);
    cluster.roll_back().has_live(1).has_revisions(5);

    cluster.raise_alarm().has_live(1).has_event("already the last good revision");
}
