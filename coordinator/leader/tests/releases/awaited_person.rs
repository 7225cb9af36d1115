//! When only a person can make a run go on, and the command that its messages name.

use runyard_state::RolloutAction;

use crate::cluster::Cluster;

#[track_caller]
fn assert_awaiting(cluster: &Cluster, expected: &[&str]) {
    let state = &cluster.env.state;
    let runs = state.runs.values().filter(|run| state.awaits_person(run));
    assert_eq!(runs.map(|run| run.name.to_string()).collect::<Vec<_>>(), expected);
}

#[test]
fn waiting_gate_awaits_a_person_until_it_is_decided() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().pin("m").train("b");

    cluster.says("m-2/gate", "`runyard approve m-2/gate --reason TEXT`");
    assert_awaiting(&cluster, &["m-2"]);
    assert_awaiting(cluster.clone().reject("m-2/gate"), &[]);
    assert_awaiting(cluster.stall("m@2").approve("m-2/gate"), &[]);
}

#[test]
fn stage_with_approval_awaits_a_person() {
    let mut cluster = Cluster::live();
    assert_awaiting(cluster.require_approval().train("b"), &["m-2"]);
    assert_awaiting(cluster.approve("m-2/serve"), &[]);
}

#[test]
fn rollout_awaits_a_person_at_an_approval_or_a_pause_but_not_during_a_hold() {
    let mut cluster = Cluster::live();
    cluster.require_rollout_approval().train("b");
    cluster.says("m-2/serve", "`runyard approve m-2/serve --step 1 --reason TEXT`");
    assert_awaiting(&cluster, &["m-2"]);

    let mut cluster = Cluster::live();
    assert_awaiting(cluster.stall("m@2").train("b"), &[]);
    assert_awaiting(cluster.control_rollout(RolloutAction::Pause), &["m-2"]);
}
