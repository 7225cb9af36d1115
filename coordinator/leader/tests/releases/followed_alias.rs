//! Tests a person's move of an alias. A revision which follows it must not be taken for a rollback's
//! restart, although the two can have the same spec.

use runyard_state::Command;

use crate::cluster::Cluster;
use crate::team::alias_move;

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
    cluster
        .override_champion(1)
        .set_pin("m@champion", false)
        .retire(2)
        .train("c")
        .has_live(3)
        .retire(3);
    cluster.roll_back().has_live(1).has_revisions(5);

    cluster.raise_alarm().has_live(1).has_event("already the last good revision");
}

#[test]
fn alias_that_is_moved_back_by_hand_holds_like_a_rollback() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().train("bad").has_live(2);

    cluster.override_champion(1).has_live(1).has_pins(1);
    cluster.push_readme().has_live(1).says("m-3/gate", "back from these weights (version 2)");

    // Other weights wait only for the pin, and their approval ends it.
    cluster.train("fix").has_live(1).says("m-4/gate", "ends that pin");
    cluster.approve("m-4/gate").has_live(3).has_pins(0);
}

#[test]
fn move_back_to_a_model_that_a_run_is_rolling_out_lets_that_rollout_finish() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().stall("m@2").train("second").stall("m-3/smoke").train("bad");

    cluster.override_champion(2).has_pins(1).serves(1);

    cluster.resume("m@2").has_live(2).has_pins(1);
}

#[test]
fn weights_that_an_alias_has_left_by_hand_need_an_approval_without_the_pin() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().train("bad").override_champion(1).unpin("m@champion", "");

    cluster.push_readme().has_live(1).approve("m-3/gate").has_live(3).has_pins(0);
    cluster.train("other").has_live(4).train("bad").has_live(5);
}

#[test]
fn move_forward_undoes_a_move_back_except_for_its_pin() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().train("second").override_champion(1).has_live(1);

    cluster.override_champion(2).has_live(2).has_pins(1);
    cluster.unpin("m@champion", "").train("third").has_live(3);
}

#[test]
fn alias_that_only_people_move_goes_back_and_forth_freely() {
    let mut cluster = Cluster::live();
    cluster.train("second");
    for version in [1, 2, 1, 2] {
        cluster.apply(Command::SetAlias(alias_move("baseline", version))).has_pins(0);
    }
}

#[test]
fn undoing_a_move_by_hand_to_a_model_that_no_run_released_holds_nothing() {
    let mut cluster = Cluster::live();
    cluster.fail("m-2/smoke").train("second").has_live(1);

    cluster.override_champion(2).has_live(2).override_champion(1).has_live(1).has_pins(0);
}

#[test]
fn move_back_holds_nothing_before_state_version_9() {
    let mut cluster = Cluster::live();
    cluster.env.state.version = 8;
    cluster.train("bad").override_champion(1).has_live(1).has_pins(0);
}
