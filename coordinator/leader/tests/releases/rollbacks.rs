//! Tests which changes free a release after a rollback.

use runyard_state::{Command, Rollback, RolloutAction};

use crate::cluster::Cluster;
use crate::team::{name, project, rollback};

pub(crate) type Change = fn(&mut Cluster) -> &mut Cluster;

/// Changes to one source each.
pub(crate) const CHANGES: [Change; 7] = [
    |cluster| cluster.edit("layers.py", "wider"),
    |cluster| cluster.edit_pipeline("train.py", "train.py --fast"),
    |cluster| cluster.edit_pipeline("outputs:", "env: { SEED: a }, outputs:"),
    |cluster| cluster.edit_pipeline("stages:", "params: { rate: 0.5 }\nstages:"),
    |cluster| cluster.edit("codec.py", "faster"),
    |cluster| {
        cluster.edit_pipeline("      rollout:", "      gateway: { max-queue: 9 }\n      rollout:")
    },
    |cluster| cluster.edit_pipeline("    code:", "    env: { MODE: fast }\n    code:"),
];

pub(crate) fn with_unrepeatable_training() -> Cluster {
    Cluster { is_training_repeatable: false, ..Cluster::live() }
}

#[test]
fn only_a_change_to_what_was_new_goes_out_unasked() {
    for (index, fault) in CHANGES.iter().enumerate() {
        let mut cluster = with_unrepeatable_training();
        let original = cluster.repository.working_tree.clone();
        fault(&mut cluster).push().has_live(2).roll_back();

        for (_, change) in CHANGES.iter().enumerate().filter(|(other, _)| *other != index) {
            change(&mut cluster);
        }
        cluster.edit("eval.py", "stricter").push().has_history("live rolled_back waiting");

        cluster.repository.working_tree = original;
        cluster.push().has_live(3);
    }
}

#[test]
fn same_weights_go_out_with_a_corrected_server() {
    let mut cluster = Cluster::live();
    cluster.edit("codec.py", "broken").train("b").roll_back();

    cluster.edit("codec.py", "fixed").push().has_live(3);
    cluster.push_readme().says("m-4/serve", "no change");
}

#[test]
fn rolled_back_server_waits_at_the_deploy_stage() {
    let mut cluster = Cluster::live();
    cluster.edit("codec.py", "broken").push().roll_back();

    cluster.push_readme().says("m-3/serve", "file codec.py").has_revisions(2);
    cluster.edit("codec.py", "fixed").push().has_revisions(3).says("m-3/serve", "superseded");
}

#[test]
fn fault_that_comes_back_after_its_fix_waits_again() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").roll_back().train("fixed").has_live(3);

    cluster.train("b").says("m-4/gate", "rolled back").has_live(3);
}

#[test]
fn rollback_stops_a_release_that_has_passed_its_gate() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").stall("m-3/smoke").push_readme().has_alias("champion", "3 pending");

    cluster.roll_back().has_live(1);

    cluster.resume("m-3/smoke").says("m-3/serve", "rolled back").has_live(1);
    cluster.approve("m-3/serve").has_live(3);
}

#[test]
fn approval_that_was_asked_before_a_rollback_does_not_lift_it() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").require_approval().push().roll_back();

    cluster.approve("m-3/serve").says("m-3/serve", "rolled back").has_live(1);
}

#[test]
fn unrelated_commit_does_not_complete_a_paused_rollout() {
    let mut cluster = with_unrepeatable_training();
    cluster.stall("m@2").train("b").control_rollout(RolloutAction::Pause);

    cluster.push_readme().has_live(1).has_history("live superseded waiting");
}

#[test]
fn pull_request_after_a_rollback_neither_waits_nor_releases() {
    let mut cluster = Cluster::live();
    cluster.train("b").roll_back();

    cluster.run_commit(1, |run| run.policy.no_promote = Some("a pull request".into()));

    cluster.says("m-3/serve", "deployment skipped").has_history("live rolled_back");
}

#[test]
fn alias_that_a_script_sets_returns_while_its_release_is_held() {
    let mut cluster = Cluster { is_training_repeatable: false, ..Cluster::new() };
    let pipeline = cluster.repository.working_tree["runyard.yaml"].clone();
    let [start, end] = ["  eval:", "  smoke:"].map(|stage| pipeline.find(stage).expect("a stage"));
    cluster.edit_pipeline(&pipeline[start..end], "").edit_pipeline("needs: gate", "needs: train");
    cluster.edit_pipeline("type: model", "type: model, register: m");
    let release = |cluster: &mut Cluster, layers, number| {
        let script = format!("m-{number}/smoke");
        cluster.stall(&script).train(layers).call_mlflow(&script, "champion", number);
        cluster.resume(&script);
    };
    release(&mut cluster, "a", 1);
    release(&mut cluster, "b", 2);
    cluster.has_live(2).roll_back().has_live(1);

    release(&mut cluster, "b", 3);

    cluster.says("m-3/serve", "rolled back").has_live(1).approve("m-3/serve").has_live(3);
}

#[test]
fn approved_release_that_stops_short_lifts_nothing() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").roll_back().push_readme().fail("m-3/smoke").approve("m-3/gate");

    cluster.push_readme().says("m-4/gate", "rolled back").has_live(1);
}

#[test]
fn fix_goes_out_after_a_rollback_in_two_steps() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").stall("m@3").push_readme().roll_back().has_live(2).roll_back();

    cluster.push_readme().has_live(1).train("fixed").has_live(4);
}

#[test]
fn other_weights_do_not_free_a_model_whose_sources_are_unknown() {
    let mut cluster = with_unrepeatable_training();
    cluster.edit_pipeline("type: model", "type: model, register: m").fail("m-2/eval");
    cluster.train("b").override_champion(2).has_live(2).roll_back();

    cluster.push_readme().says("m-3/gate", "rolled back").has_live(1);
}

#[test]
fn second_rollback_of_a_server_keeps_the_first_hold() {
    let mut cluster = Cluster::live();
    cluster.edit("codec.py", "broken").push().roll_back().edit("codec.py", "first").train("b");
    cluster.stall("m@4").edit("codec.py", "broken").train("first").approve("m-4/gate").roll_back();

    cluster.train("c").says("m-5/gate", "file codec.py").has_live(2);
}

#[test]
fn rollback_to_a_followed_alias_holds_when_an_admin_allows_a_later_model() {
    let mut cluster = Cluster::live();
    cluster.train("b").override_champion(1).set_pin("m@champion", false).has_live(1);
    cluster.edit("train.py", "import layers  # faulty").edit("layers.py", "first");
    cluster.is_training_repeatable = false;
    cluster.push().has_live(3).stall("m@5").train("c").roll_back().roll_back().has_live(1);

    cluster.stall("m@6").override_champion(4);

    cluster.edit("codec.py", "faster").train("d").says("m-5/gate", "sources: file train.py");
}

#[test]
fn one_off_parameter_frees_a_release_only_if_it_is_the_only_suspect() {
    let rolled_back = |layers| {
        let mut cluster = with_unrepeatable_training();
        cluster.edit_pipeline("stages:", "params: { rate: 5 }\nstages:").push().has_live(2);
        cluster.edit("layers.py", layers);
        cluster.repository.commits.push(cluster.repository.working_tree.clone());
        cluster.run_commit(2, |run| drop(run.params.insert("rate".into(), "9".into())));
        cluster.has_live(3).roll_back().has_live(2);
        cluster
    };

    rolled_back("first").push_readme().has_live(4);
    rolled_back("b").push_readme().says("m-4/gate", "sources: file layers.py").has_live(2);
}

#[test]
fn second_rollback_does_not_undo_one_that_is_under_way() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").train("c").retire(1).retire(2).env.ok(rollback(None));

    for to in [None, Some(1), Some(2)] {
        let refusal = cluster.env.apply(rollback(to)).outcome.expect_err("revision 4 is starting");
        assert!(refusal.to_string().contains("`runyard rollback m --to 3 --reason"), "{refusal}");
    }

    cluster.settle();
    cluster.push_readme().says("m-4/gate", "revision 3) was rolled back").has_live(2);
}

#[test]
fn undone_rollback_leaves_that_of_another_deployment() {
    let mut cluster = Cluster::new();
    cluster.add_staging().train("first").train("b").retire(1);
    let Command::Rollback(command) = rollback(None) else { panic!("not a rollback") };
    cluster.apply(Command::Rollback(Rollback { deployment: name("staging"), ..command }));

    cluster.env.ok(rollback(None));
    cluster.undo_rollback().serves(2);

    let root = cluster.model().versions[1].root;
    let blocking = cluster.env.state.blocking_rollbacks(&project(), root);
    assert_eq!(Vec::from_iter(blocking.map(|it| it.deployment.as_str())), ["staging"]);
}

/// Releases a faulty model as revision 2, and its weights again after a comment was added to `train.py`.
fn with_fault_and_comment() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.edit_pipeline("    code: [serve.py]\n", "").train("first").train("faulty");
    cluster.edit("train.py", "import layers  # a comment").push().has_revisions(3);
    cluster.is_training_repeatable = false;
    cluster
}

#[test]
fn only_a_fix_goes_out_after_a_rollback_past_a_release_with_the_same_weights() {
    for to in [None, Some(1)] {
        let mut cluster = with_fault_and_comment();
        cluster.roll_back_to(to).has_live(1);

        cluster.edit("train.py", "import layers  # another comment").push().has_revisions(3);
        cluster.says("m-4/gate", "sources: file layers.py");

        cluster.edit("train.py", "import layers  # a comment").train("fixed").has_revisions(4);
    }
}

#[test]
fn undone_rollback_frees_a_skipped_release_with_the_same_weights() {
    let mut cluster = with_fault_and_comment();
    cluster.retire(1).env.ok(rollback(None));

    cluster.undo_rollback().has_history("replaced replaced live");

    cluster.push_readme().has_revisions(5);
}

/// Returns a cluster whose live server, revision 2, also takes an output of the training stage.
fn with_input_from_training(is_training_repeatable: bool) -> Cluster {
    let mut cluster = Cluster { is_training_repeatable, ..Cluster::live() };
    cluster.edit_pipeline("stages:", "params: { rate: 5 }\nstages:");
    cluster.edit_pipeline("  serve:", "  serve:\n    inputs: { tokenizer: train.model }").push();
    cluster.has_revisions(2);
    cluster
}

#[test]
fn unrelated_change_to_the_producer_of_a_servers_input_is_no_fix() {
    for is_training_repeatable in [true, false] {
        let mut cluster = with_input_from_training(is_training_repeatable);
        cluster.train("faulty").has_revisions(3).roll_back();

        cluster.edit("train.py", "import layers  # a comment").push().has_revisions(3);
        cluster.says("m-4/gate", "sources: file layers.py");

        cluster.train("fixed").has_revisions(4);
    }
}

#[test]
fn servers_variable_with_the_name_of_a_suspect_of_its_input_is_no_fix() {
    let mut cluster = with_input_from_training(false);
    cluster.edit_pipeline("outputs:", "env: { MODE: a }, outputs:").push().has_live(3).roll_back();

    cluster.edit_pipeline("    code:", "    env: { MODE: b }\n    code:").push().has_live(2);
}

#[test]
fn dropped_one_off_parameter_of_a_servers_input_is_no_fix() {
    let mut cluster = with_input_from_training(false);
    cluster.edit("layers.py", "faulty");
    cluster.repository.commits.push(cluster.repository.working_tree.clone());
    cluster.run_commit(2, |run| drop(run.params.insert("rate".into(), "9".into())));
    cluster.has_live(3).roll_back();

    cluster.push_readme().says("m-4/gate", "sources: file layers.py").has_live(2);
}

#[test]
fn server_setting_with_the_value_of_its_inputs_producer_is_a_suspect() {
    let mut cluster = with_input_from_training(true);
    cluster.edit_pipeline("outputs:", "env: { MODE: a }, outputs:");
    cluster.edit_pipeline("    code:", "    env: { MODE: b }\n    code:").push().has_revisions(3);
    cluster.edit_pipeline("MODE: b", "MODE: a").push().has_revisions(4).roll_back();

    cluster.edit_pipeline("    env: { MODE: a }", "    env: { MODE: c }").push().has_revisions(5);
}

#[test]
fn fix_goes_out_past_a_comment_in_the_producer_of_a_servers_input() {
    let mut cluster = with_input_from_training(true);
    cluster.edit_pipeline("    code: [serve.py]\n", "").train("faulty");
    cluster.edit("train.py", "import layers  # a comment").push().has_revisions(4);

    cluster.roll_back_to(Some(2)).train("fixed").has_revisions(5);
}
