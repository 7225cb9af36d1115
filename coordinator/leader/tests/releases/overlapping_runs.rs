//! Tests where the alias ends up when releases overlap or stop short.

use runyard_state::RolloutAction;
use runyard_state::entity::{ResolvedSource, promoted_alias};
use runyard_test_state::task;

use crate::cluster::Cluster;

#[test]
fn newest_release_that_reaches_production_is_the_champion() {
    let [older, newer] = ["m-2/smoke", "m-3/smoke"];
    for (failing, live) in [(&[][..], 3), (&[older], 3), (&[newer], 2), (&[older, newer], 1)] {
        for [first, second] in [[older, newer], [newer, older]] {
            let mut cluster = Cluster::live();
            cluster.failing.extend(failing.iter().map(ToString::to_string));
            cluster.stall(older).stall(newer).train("b").train("c");

            cluster.resume(first).resume(second).has_live(live);
        }
    }
}

#[test]
fn first_release_that_stops_short_leaves_no_champion() {
    Cluster::new().fail("m-1/smoke").push().has_alias("champion", "none").retry("m-1").has_live(1);
}

#[test]
fn deploy_stage_that_is_turned_off_does_not_count() {
    let mut cluster = Cluster::live();
    cluster.edit_pipeline("needs: smoke", "needs: smoke\n    if: git.branch == 'release'");

    cluster.fail("m-2/smoke").train("b").has_alias("champion", "2").serves(1);
}

#[test]
fn other_pipeline_does_not_deploy_a_pending_model() {
    let mut cluster = Cluster::live();
    cluster.stall("m-2/smoke").train("b");

    cluster.ship("m@champion").serves(1).resume("m-2/smoke").has_live(2);
}

#[test]
fn rejected_model_does_not_supersede_a_waiting_one() {
    let mut cluster = Cluster::live();
    cluster.train("unclear").fail("m-3/gate").train("worse").has_history("live waiting rejected");

    cluster.approve("m-2/gate").has_live(2);
}

fn with_staging() -> Cluster {
    let mut cluster = Cluster::live();
    cluster.add_staging();
    cluster
}

#[test]
fn release_that_fails_on_staging_is_no_champion_and_blocks_no_older_run() {
    let mut cluster = with_staging();
    cluster.require_approval().train("b").fail("m-3/smoke").train("c");
    cluster.has_live(1).has_history("live superseded stopped");

    cluster.retry("m-2").approve("m-2/serve").has_live(2);
}

#[test]
fn failure_on_staging_returns_the_alias_to_what_production_serves() {
    let mut cluster = with_staging();
    cluster.require_approval().train("b").approve("m-2/serve").fail("m-3/smoke").train("c");

    cluster.fail("staging@3").override_champion(1).has_live(2);
}

#[test]
fn stage_after_a_gate_reads_the_model_that_this_gate_passed() {
    let mut cluster = Cluster::live();
    let export = "  export: { run: x, needs: smoke, inputs: { model: 'model://m@champion' } }";
    cluster.edit_pipeline("  serve:", &format!("{export}\n  serve:"));

    cluster.stall("m-2/smoke").train("b").train("c").resume("m-2/smoke");

    let input = &cluster.env.state.tasks[&task("m-2/export")].inputs[0];
    assert_eq!(input.source, ResolvedSource::Tree(cluster.model().versions[1].root));
}

#[test]
fn approval_that_is_turned_off_does_not_count_for_another_pipeline() {
    let mut cluster = Cluster::live();
    let original = cluster.repository.working_tree.clone();
    cluster.require_approval().push();

    cluster.repository.working_tree = original;
    cluster.edit_pipeline("name: m", "name: other");
    cluster.edit_pipeline("needs: gate", "needs: gate, approval: admin, if: git.branch == 'x'");
    cluster.edit_pipeline("needs: smoke", "needs: smoke\n    if: always()");

    cluster.train("b").says("other-1/serve", "need approval").serves(1);
}

#[test]
fn first_approval_already_binds_another_pipeline() {
    let mut cluster = Cluster::live();
    cluster.require_approval().train("b");

    cluster.ship("m@2").says("ship-1/serve", "need approval").serves(1);
    cluster.reject("m-2/serve").override_champion(2).serves(1);
}

#[test]
fn retried_approval_is_superseded_too() {
    let mut cluster = Cluster::live();
    cluster.require_approval().edit("codec.py", "b").push().reject("m-2/serve").retry("m-2");

    cluster.train("b").says("m-2/serve", "superseded by m-3");
}

#[test]
fn gate_that_promotes_nothing_does_not_block_a_queued_fix() {
    let mut cluster = Cluster::live();
    let check =
        "{ results: eval, inconclusive: ask, checks: { a: { metric: correct, min: 0.5 } } }";
    cluster.edit_pipeline(
        "  gate:\n",
        &format!("  safety: {{ gate: {check} }}\n  gate:\n    needs: safety\n"),
    );
    cluster.edit_pipeline("stages:", "concurrency: { group: main, if-running: queue }\nstages:");

    cluster.train("unclear").train("fixed").says("m-2/safety", "superseded").has_live(2);
}

#[test]
fn superseded_move_by_hand_does_not_come_back() {
    let mut cluster = Cluster::live();
    cluster.require_rollout_approval().train("b").control_rollout(RolloutAction::Promote);
    cluster.override_champion(1).set_pin("m@champion", false).serves(2);

    cluster.fail("m@4").train("c").has_live(2);
}

#[test]
fn run_without_the_gate_does_not_pair_its_server_with_the_previous_model() {
    let mut cluster = Cluster::live();
    cluster.fail("m-2/smoke").edit("codec.py", "for b").train("b");

    cluster.run_commit(1, |run| {
        run.policy.omitted_promotions =
            run.pipeline.stages.iter().filter_map(promoted_alias).collect();
        run.pipeline.stages.retain(|stage| stage.name.as_str() == "serve");
        run.pipeline.stages[0].needs.clear();
    });

    cluster.says("m-3/serve", "run the whole pipeline").has_revisions(1);
}

#[test]
fn failure_on_staging_never_returns_the_alias_to_a_model_that_stopped_there() {
    let mut cluster = with_staging();
    cluster.train("b").ship("m@2").fail("m-3/smoke").train("c");

    cluster.fail("staging@3").override_champion(1).has_live(2);
}

#[test]
fn rolled_back_release_that_is_still_on_staging_blocks_no_older_commit() {
    let mut cluster = Cluster { is_training_repeatable: false, ..with_staging() };
    cluster.train("b").train("branch").roll_back().has_live(2);

    cluster.run_commit(1, |_| {}).has_live(4);
}

#[test]
fn release_that_is_approved_after_a_rollback_keeps_older_runs_off_staging() {
    let mut cluster = with_staging();
    cluster.train("b").stall("m-3/train").train("c").train("b").roll_back();

    cluster.push().approve("m-5/gate").resume("m-3/train");

    cluster.says("m-3/staging", "superseded");
}

#[test]
fn run_that_found_staging_unchanged_keeps_older_runs_off_it_after_the_first_has_stopped() {
    let mut cluster = with_staging();
    cluster.stall("m-2/train").train("b").stall("m-3/smoke").train("c");

    cluster.stall("m-4/smoke").push_readme().fail("m-3/smoke").resume("m-3/smoke");
    cluster.resume("m-2/train");

    cluster.says("m-2/staging", "superseded");
}

#[test]
fn alias_that_moves_under_a_waiting_stage_does_not_mix_up_the_sources_of_two_models() {
    let mut cluster = Cluster::live();
    cluster.require_approval().train("b").approve("m-2/serve");
    let sources_of_version_2 = |cluster: &Cluster| {
        let model = cluster.model();
        let sources =
            cluster.env.state.known_sources(&model.project, &model.name, model.versions[1].root);
        sources.expect("sources").model.clone()
    };
    let before = sources_of_version_2(&cluster);

    cluster.edit("codec.py", "faster").ship("m@champion").override_champion(1);
    cluster.approve("ship-1/serve").says("ship-1/serve", "has moved");

    assert_eq!(sources_of_version_2(&cluster), before);
}
