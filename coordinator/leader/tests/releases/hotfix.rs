//! A new server around the live weights, through the gate and without it.

use runyard_leader::release::server_changes;

use crate::cluster::Cluster;
use crate::pins::rolled_back;
use crate::team::{name, project};

const FROM_EVAL: &str = "eval gate smoke serve";

/// Returns a cluster whose live server imports `layers.py`, as the training does.
fn sharing_layers() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.upgrade_file().edit("serve.py", "import codec, layers").train("first").has_live(1);
    cluster
}

#[test]
fn hotfix_through_the_gate_needs_one_approval_and_keeps_the_pin() {
    let mut cluster = rolled_back();
    cluster.train("waits").edit("codec.py", "hotfix").push_reusing(FROM_EVAL, "m-1");
    cluster.says("m-4/gate", "keeps that pin").has_revisions(2);
    cluster.approve("m-4/gate").has_revisions(3).has_live(1).has_pins(1);
    cluster.says("m-3/gate", "superseded").unpin("m", "the model of m-3 stays out");
}

#[test]
fn hotfix_keeps_a_pin_that_came_after_its_gate() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().train("bad").edit("codec.py", "hotfix").stall("m-3/smoke");
    cluster.push_reusing(FROM_EVAL, "m-2").approve("m-3/gate").pin("m").resume("m-3/smoke");
    cluster.says("m-3/serve", "keeps that pin").approve("m-3/serve").has_live(2).has_pins(1);
}

#[test]
fn reused_new_weights_end_the_pin_as_any_approved_release_does() {
    let mut cluster = rolled_back();
    cluster.fail("m-3/eval").train("fix").push_reusing(FROM_EVAL, "m-3");
    cluster.says("m-4/gate", "ends that pin").approve("m-4/gate").has_live(3).has_pins(0);
}

#[test]
fn run_without_the_gate_waits_only_for_files_that_the_training_uses() {
    let mut cluster = sharing_layers();
    cluster.edit("codec.py", "hotfix").push_only(&["serve"]).has_revisions(2);

    cluster.edit("layers.py", "second").edit("codec.py", "more").push_only(&["serve"]);
    cluster.has_revisions(2).says("m-3/serve", "changes layers.py, which the training uses too");
    let state = &cluster.env.state;
    let run = state.run(&project(), &name("m-3")).expect("a run");
    let changes = server_changes(&cluster.repository, state, run, &run.pipeline.stages[0]);
    assert_eq!(changes.expect("it has no gate").differing, ["codec.py", "layers.py"]);

    // The approved file is live now, so nobody decides on it twice.
    cluster.approve("m-3/serve").has_revisions(3);
    cluster.edit("codec.py", "again").push_only(&["serve"]).has_revisions(4);
}

#[test]
fn file_counts_if_either_the_live_or_the_current_training_uses_it() {
    let mut dropped = sharing_layers();
    dropped.edit("train.py", "").edit("layers.py", "second").push_only(&["serve"]);
    dropped.says("m-2/serve", "changes layers.py");

    let mut added = sharing_layers();
    added.edit("train.py", "import codec").edit("codec.py", "second").push_only(&["serve"]);
    added.says("m-2/serve", "changes codec.py");
}

#[test]
fn file_that_a_gate_has_passed_with_these_weights_needs_no_person() {
    let mut cluster = sharing_layers();
    cluster.edit("layers.py", "second").push_only(&["train", "eval", "gate"]).serves(1);
    cluster.push_only(&["serve"]).has_live(2);
}

#[test]
fn hotfix_with_an_approval_stage_asks_once_there_and_keeps_the_pin() {
    let mut cluster = rolled_back();
    cluster.require_approval().edit("codec.py", "hotfix").push_reusing(FROM_EVAL, "m-1");
    cluster
        .has_event("reuses the results of m-1/train")
        .has_event("keeps that pin")
        .has_revisions(2);
    cluster.approve("m-3/serve").has_revisions(3).has_live(1).has_pins(1);
}

#[test]
fn hotfix_reaches_declared_staging_before_its_one_approval() {
    let mut cluster = Cluster::new();
    cluster.upgrade_file().add_staging().require_approval();
    cluster.edit_pipeline("name: staging,", "name: staging, tier: staging,");
    cluster.train("first").approve("m-1/serve").has_live(1);

    cluster.edit("codec.py", "hotfix").push_reusing("eval gate staging smoke serve", "m-1");
    cluster.has_revisions(1).approve("m-2/serve").has_revisions(2).has_live(1);
}

#[test]
fn reused_new_weights_wait_at_their_gate_despite_an_approval_stage() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().require_approval().fail("m-2/eval").train("second");
    cluster.push_reusing(FROM_EVAL, "m-2").says("m-3/gate", "reuses the results").has_live(1);
}
