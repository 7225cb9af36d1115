//! Pins, rollbacks of aliases, and partial runs that leave a test out.

use runyard_leader::release::pipeline_to_record;
use runyard_state::entity::PinTarget;
use runyard_state::{Command, RollBackAlias, Rollback, RolloutAction, SetPin};

use crate::cluster::Cluster;
use crate::team::{alias_move, name, project};

fn target(text: &str) -> PinTarget {
    match text {
        "" => PinTarget::Triggers,
        _ => text.parse().map_or_else(|_| PinTarget::Deployment(name(text)), PinTarget::Alias),
    }
}

pub(crate) fn alias_rollback(to: Option<u64>, reason: &str) -> Command {
    let (alias, principal, reason) = (name("m@champion"), "ann".into(), reason.into());
    Command::RollBackAlias(RollBackAlias { project: project(), alias, to, principal, reason })
}

impl Cluster {
    pub(crate) fn upgrade_file(&mut self) -> &mut Self {
        self.edit_pipeline("version: 2", "version: 3")
    }

    pub(crate) fn set_pin(&mut self, text: &str, is_pinned: bool) -> &mut Self {
        let (target, principal, reason) = (target(text), "ann".into(), "the sale".into());
        self.apply(Command::SetPin(SetPin {
            project: project(),
            target,
            is_pinned,
            principal,
            reason,
        }))
    }

    pub(crate) fn pin(&mut self, text: &str) -> &mut Self {
        self.set_pin(text, true)
    }

    /// Unpins, and asserts what that was said to do.
    #[track_caller]
    pub(crate) fn unpin(&mut self, text: &str, effect: &str) -> &mut Self {
        let effects = self.env.state.describe_unpinning(&project(), &target(text)).join("; ");
        assert!(effects.contains(effect) && effects.is_empty() == effect.is_empty(), "{effects}");
        self.set_pin(text, false)
    }

    #[track_caller]
    pub(crate) fn has_pins(&mut self, count: usize) -> &mut Self {
        assert_eq!(self.env.state.pins_in(&project()).count(), count);
        self
    }

    /// Commits the working tree, and runs only these stages.
    pub(crate) fn push_only(&mut self, stages: &[&str]) -> &mut Self {
        let state = self.env.state.clone();
        self.repository.commits.push(self.repository.working_tree.clone());
        self.run_commit(self.repository.commits.len() - 1, |run| {
            let full = run.pipeline.clone();
            run.pipeline.stages.retain(|stage| stages.contains(&stage.name.as_str()));
            run.pipeline.stages[0].needs.clear();
            run.policy.note_omitted_stages(&run.pipeline, &full);
            run.policy.omitted_tests = state.omitted_tests(&run.pipeline, &full);
            run.policy.full_pipeline = pipeline_to_record(&run.pipeline, &full);
        })
    }

    fn promote(&mut self, layers: &str) -> &mut Self {
        self.edit("layers.py", layers).push_only(&["train", "eval", "gate"])
    }
}

pub(crate) fn rolled_back() -> Cluster {
    Cluster::live().upgrade_file().train("bad").roll_back().has_live(1).has_pins(1).clone()
}

#[test]
fn every_release_after_a_rollback_waits_until_an_approved_one_is_live() {
    let mut cluster = rolled_back();
    cluster.train("formatted").has_live(1).says("m-3/gate", "ends that pin");
    cluster.fail("m-4/smoke").train("fix").says("m-3/gate", "superseded");
    cluster.approve("m-4/gate").has_live(1).has_pins(1);

    cluster.train("second fix").approve("m-5/gate").has_live(4).has_pins(0);
    cluster.train("next").has_live(5);
}

#[test]
fn automatic_rollback_pins_and_an_older_file_does_not() {
    Cluster::live().upgrade_file().train("bad").retire(1).raise_alarm().has_live(1).has_pins(1);
    Cluster::live().train("bad").roll_back().has_pins(0).train("fix").has_live(3);
}

#[test]
fn unpinning_releases_what_waits_except_rolled_back_weights() {
    rolled_back().train("fix").unpin("m", "m-3 (commit 00000002) will go out").has_live(3);

    let mut cluster = rolled_back();
    cluster.edit("codec.py", "a comment").push().unpin("m", "will still wait").has_live(1);
    cluster.says("m-3/gate", "the same weights").approve("m-3/gate").has_live(3);
}

#[test]
fn pin_of_a_person_outlasts_approvals_and_rollbacks() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().pin("m").train("b").says("m-2/gate", "the sale").has_live(1);
    cluster.approve("m-2/gate").has_live(2).retire(1).roll_back().has_live(1).has_pins(2);
    cluster.train("c").approve("m-3/gate").has_live(3).has_pins(1).train("d").has_live(3);
}

#[test]
fn hotfix_ships_with_the_pinned_model_and_keeps_the_pin() {
    let mut cluster = rolled_back();
    cluster.edit("codec.py", "hotfix").push().push_only(&["serve"]).has_revisions(2);
    cluster.says("m-3/gate", "superseded").says("m-4/serve", "keeps that pin");
    cluster.approve("m-4/serve").has_revisions(3).has_live(1).has_pins(1);
    cluster.clone().unpin("m", "a new run releases");
    cluster.unpin("m", "the model of m-3 stays out");
}

#[test]
fn unpinning_names_the_retry_of_a_release_that_a_rejected_one_superseded() {
    let mut cluster = Cluster::live();
    cluster.pin("m").train("good").train("unclear").reject("m-3/gate");
    cluster.unpin("m", "`runyard retry m-2`").retry("m-2").has_live(2);
}

#[test]
fn hotfix_of_a_stage_with_approval_needs_one_decision() {
    let mut cluster = rolled_back();
    cluster.require_approval().edit("codec.py", "hotfix").push_only(&["serve"]);
    cluster.approve("m-3/serve").has_revisions(3).has_pins(1);
}

#[test]
fn unpinning_says_that_a_hotfix_has_overtaken_a_run() {
    let mut cluster = rolled_back();
    cluster.stall("m-3/train").train("fix").edit("codec.py", "hotfix").push_only(&["serve"]);
    cluster.approve("m-4/serve").resume("m-3/train").unpin("m", "start a new run").has_live(1);
}

#[test]
fn rollback_of_a_served_alias_outlasts_an_unchanged_run_and_its_own_deployment() {
    let mut cluster = Cluster::live();
    cluster.train("b").stall("m-3/smoke").push_readme().apply(alias_rollback(None, ""));
    cluster.resume("m-3/smoke").has_alias("champion", "1").serves(2);
    cluster.ship("m@champion").approve("ship-1/serve").has_live(1).has_pins(1);
}

#[test]
fn new_prompt_waits_for_a_pinned_alias() {
    let mut cluster = Cluster::new();
    cluster.promote("a").pin("m@champion").promote("a").has_history("live");
    cluster.edit("prompt.txt", "new").promote("a").has_history("live waiting");
}

#[test]
fn approved_fix_of_a_rolled_back_server_ends_the_pin() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().edit("codec.py", "bad").push().roll_back();
    cluster.edit("codec.py", "fix").push().has_revisions(2);
    cluster.approve("m-3/serve").has_revisions(3).has_pins(0);
}

#[test]
fn pin_stops_a_release_that_has_passed_its_gate_even_with_an_earlier_approval() {
    let mut cluster = Cluster::live();
    cluster.pin("m").stall("m-2/smoke").train("b").approve("m-2/gate");
    cluster.has_alias("champion", "2 pending").pin("m").has_live(1).resume("m-2/smoke").has_live(1);
    cluster.unpin("m", "will go out").has_live(2);
}

#[test]
fn pin_pauses_a_rollout_but_unpinning_keeps_the_pause_of_a_person() {
    let mut cluster = Cluster::live();
    cluster.stall("m@2").train("b").pin("m").resume("m@2").serves(1);
    cluster.clone().control_rollout(RolloutAction::Pause).unpin("m", "").serves(1);
    cluster.unpin("m", "will resume").has_live(2);
}

#[test]
fn pinned_deployment_scales_but_follows_no_alias_unasked() {
    let mut cluster = Cluster::live();
    cluster.train("b").pin("m").edit_pipeline("      name: m", "      name: m\n      replicas: 2");
    cluster.push().says("m-3/serve", "keeps serving").override_champion(1).serves(2);
    cluster.set_pin("m@champion", false);
    cluster.clone().unpin("m", "will follow").has_live(1);
    cluster.control_rollout(RolloutAction::Promote).has_live(1).has_pins(1);
}

#[test]
fn renamed_pipeline_supersedes_the_release_that_waits() {
    let mut cluster = rolled_back();
    cluster.push_readme().edit_pipeline("name: m", "name: renamed").train("fix");
    cluster.says("m-3/gate", "superseded by renamed-1").approve("renamed-1/gate").has_live(3);
}

#[test]
fn model_without_a_deployment_is_rolled_back_and_pinned() {
    let mut cluster = Cluster::new();
    cluster.promote("a").promote("b").promote("c").apply(alias_rollback(None, ""));
    cluster.has_alias("champion", "2").has_history("replaced live rolled_back");
    cluster.clone().apply(alias_rollback(None, "")).has_alias("champion", "1");
    assert!(cluster.env.apply(alias_rollback(Some(3), "")).outcome.is_err());
    cluster.clone().apply(alias_rollback(Some(3), "false alarm")).has_alias("champion", "3");

    cluster.promote("d").has_alias("champion", "2").approve("m-4/gate").has_pins(0);
    cluster.promote("c").has_alias("champion", "4").says("m-5/gate", "rolled back as m@3");
    cluster.refuses(alias_move("spare", 3), "rolled back");
}

#[test]
fn pinned_alias_is_moved_by_neither_a_script_nor_a_stage() {
    let mut cluster = Cluster::live();
    cluster.train("b").apply(Command::SetAlias(alias_move("batch", 1))).pin("m@batch");
    cluster.refuses(alias_move("batch", 2), "runyard unpin m@batch");
    cluster.stall("m-3/train").train("c").call_mlflow("m-3/train", "batch", 2);
    cluster.has_alias("batch", "1").has_event("m@batch was not moved");
}

#[test]
fn rollback_returns_the_alias_of_an_adapter_and_its_undoing_restores_it() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().edit_pipeline("      model: m@champion", "      model: m@1");
    cluster
        .edit_pipeline("needs: smoke", "needs: smoke\n    inputs: { lora: 'model://m@champion' }");
    cluster.train("good").clone().roll_back().has_alias("champion", "1");
    cluster.retire(1).train("bad").has_alias("champion", "3");

    let mut undone = cluster.clone();
    undone.retire(2).env.ok(crate::team::rollback(None));
    undone.has_alias("champion", "2").undo_rollback().has_alias("champion", "3");

    cluster.roll_back().has_alias("champion", "2").train("fix").has_alias("champion", "2");
    cluster.approve("m-4/gate").has_revisions(4).has_pins(0);
}

#[test]
fn restore_holds_the_runs_of_the_backup_but_not_a_later_one_of_a_person() {
    let mut cluster = Cluster::live();
    cluster.stall("m-2/train").train("b").env.state.pin_after_restore();
    cluster.resume("m-2/train").has_live(1).says("m-2/gate", "restored");
    cluster.clone().train("c").has_live(2).has_pins(1);
    cluster.unpin("", "will go out").has_live(2);
}

#[test]
fn partial_run_waits_for_a_test_that_failed_until_it_has_passed() {
    let mut cluster = Cluster::live();
    cluster.fail("m-2/smoke").edit("layers.py", "b").push_only(&["train", "eval", "gate", "smoke"]);
    cluster
        .push_only(&["serve"])
        .serves(1)
        .says("m-3/serve", "smoke, which failed with m@2 in m-2");

    cluster.clone().approve("m-3/serve").serves(2);
    cluster.push_only(&["smoke"]).push_only(&["serve"]).serves(2);
}

#[test]
fn revision_that_a_rollback_restored_on_staging_goes_on_to_production() {
    let mut cluster = Cluster::live();
    cluster
        .upgrade_file()
        .add_staging()
        .edit_pipeline("name: staging,", "name: staging, tier: staging,")
        .fail("m-2/smoke")
        .train("good")
        .fail("m-3/smoke")
        .train("bad");
    let (deployment, principal, reason) = (name("staging"), "ann".into(), String::new());
    cluster.apply(Command::Rollback(Rollback {
        project: project(),
        deployment,
        to: None,
        principal,
        reason,
    }));

    cluster
        .train("good")
        .approve("m-4/gate")
        .says("m-4/staging", "no change")
        .has_live(4)
        .has_pins(0);
}

#[test]
fn rollback_of_an_alias_notifies_the_pipeline_that_promoted_it() {
    let mut cluster = Cluster::new();
    cluster.edit_pipeline("stages:", "notify: { url: HOOK, events: [rolled-back] }\nstages:");
    cluster.promote("a").promote("b").apply(alias_rollback(None, ""));
    assert_eq!(cluster.env.state.ci.outbox.size(), 1);
}
