//! Cancelled canaries, second rollbacks, what still serves after a stop, and the approvals after it.

use runyard_state::{CancelRun, Command, ReleaseSubject, RollBackAlias, Rollback};

use crate::cluster::Cluster;
use crate::team::{advance, name, project};

/// Builds a rollback of a deployment or of `MODEL@ALIAS`.
fn rollback_by(principal: &str, target: &str, to: Option<u32>) -> Command {
    let (project, principal, reason) = (project(), principal.to_owned(), String::new());
    if target.contains('@') {
        let (alias, to) = (name(target), to.map(u64::from));
        return Command::RollBackAlias(RollBackAlias { project, alias, to, principal, reason });
    }
    Command::Rollback(Rollback { project, deployment: name(target), to, principal, reason })
}

impl Cluster {
    fn cancel(&mut self, run: &str) -> &mut Self {
        let (run, principal, reason) = (name(run), "ann".into(), "looks odd".into());
        self.apply(Command::CancelRun(CancelRun { project: project(), run, principal, reason }))
    }

    /// Adds the region `eu`, whose stage needs `needs`.
    fn add_eu_region(&mut self, needs: &str) -> &mut Self {
        let deploy = "deploy: { name: eu, model: m@champion, run: serve }";
        let stage = format!("  eu: {{ needs: {needs}, code: [serve.py], {deploy} }}\n  serve:");
        self.edit_pipeline("  serve:", &stage)
    }

    /// Makes `m@champion` an input of the deployment, whose model is then `m@1`.
    fn serve_as_adapter(&mut self) -> &mut Self {
        self.edit_pipeline("      model: m@champion", "      model: m@1")
            .edit_pipeline("needs: smoke", "needs: smoke\n    inputs: { a: 'model://m@champion' }")
    }

    #[track_caller]
    fn refusal(&mut self, command: Command) -> String {
        self.env.apply(command).outcome.expect_err("a refusal").to_string()
    }

    /// Applies the first `runyard rollback NAME --to N` in `text`, as yet another user.
    #[track_caller]
    fn paste(&mut self, text: &str) -> &mut Self {
        let (_, command) = text.split_once("`runyard rollback ").expect(text);
        let words: Vec<&str> = command.split([' ', '`']).collect();
        assert_eq!(words[1], "--to", "{text}");
        self.apply(rollback_by("cy", words[0], Some(name(words[2]))))
    }

    fn remaining(&self, subject: ReleaseSubject<'_>) -> String {
        self.env.state.describe_remaining_deployments(&project(), subject).join("\n")
    }

    /// Asserts that `run`, the deployment `m` and the model `m` all name `eu` with `cause`, and that the
    /// command returns `eu` to version 2.
    #[track_caller]
    fn leaves_eu_behind(&mut self, run: &str, cause: &str) {
        let text = self.remaining(ReleaseSubject::Run(&name(run)));
        assert!(text.starts_with("eu ") && text.contains(cause), "{text}");
        assert_eq!(self.remaining(ReleaseSubject::Model(&name("m"))), text);
        assert_eq!(self.remaining(ReleaseSubject::Deployment(&name("eu"))), text);

        self.paste(&text);
        let eu = self.env.state.deployment(&project(), &name("eu")).expect("a deployment");
        assert_eq!(eu.serving_revision().map(|it| it.spec.model_version), Some(2));
        assert_eq!(self.remaining(ReleaseSubject::Model(&name("m"))), "");
    }

    fn cancellation_notes(&self, run: &str) -> String {
        let run = self.env.state.run(&project(), &name(run)).expect("a run");
        self.env.state.describe_cancelled_rollouts(run).join("\n")
    }
}

fn cancelled_canary() -> Cluster {
    Cluster::live().upgrade_file().stall("m@2").train("odd").cancel("m-2").has_live(1).clone()
}

fn three_releases() -> Cluster {
    Cluster::live().upgrade_file().train("b").train("c").has_live(3).clone()
}

fn two_regions() -> Cluster {
    Cluster::live().upgrade_file().add_eu_region("gate").train("b").has_live(2).clone()
}

#[test]
fn weights_of_a_cancelled_canary_need_one_approval_and_others_none() {
    let mut cluster = cancelled_canary();
    assert!(cluster.cancellation_notes("m-2").contains("m@2 now need an operator's approval"));
    cluster.has_pins(0).clone().train("other").has_live(3);

    cluster.push_readme().has_live(1).says("m-3/gate", "by ann: looks odd");
    cluster.approve("m-3/gate").has_live(3).train("other").train("odd").has_live(5);
}

#[test]
fn retry_of_a_cancelled_canary_asks_after_each_cancellation() {
    let mut cluster = cancelled_canary();
    cluster.retry("m-2").has_revisions(2).says("m-2/gate", "was cancelled");
    cluster.stall("m@3").approve("m-2/gate").cancel("m-2").retry("m-2").has_revisions(3);
    cluster.approve("m-2/gate").has_live(2);
}

#[test]
fn approval_of_a_stage_also_asks_about_its_cancelled_canary() {
    let mut cluster = Cluster::live();
    cluster.require_approval().stall("m@2").train("odd").approve("m-2/serve").cancel("m-2");
    cluster.retry("m-2").serves(1).approve("m-2/serve").has_live(2);
}

#[test]
fn adapter_of_a_cancelled_canary_needs_an_approval() {
    let mut cluster = Cluster::live();
    cluster.serve_as_adapter().train("b").stall("m@3").train("odd").cancel("m-3");
    cluster.push_readme().has_revisions(3).says("m-4/serve", "the canary of m@3");
    cluster.approve("m-4/serve").has_revisions(4);
}

#[test]
fn cancellation_keeps_out_neither_served_weights_nor_those_without_traffic() {
    let mut cluster = Cluster::live();
    cluster.stall("m@2").edit("codec.py", "new").push().cancel("m-2");
    assert!(cluster.cancellation_notes("m-2").contains("it has the weights that serve"));
    cluster.push_readme().has_revisions(3);

    let mut cluster = Cluster::live();
    cluster.stall("m@2 start").train("b").cancel("m-2");
    assert!(cluster.cancellation_notes("m-2").contains("the next run can deploy it again"));
    cluster.push_readme().has_live(3);
}

#[test]
fn canary_that_no_person_cancelled_goes_out_with_the_next_run() {
    let mut replaced = Cluster::live();
    replaced.edit_pipeline("stages:", "concurrency: { group: g, if-running: replace }\nstages:");
    replaced.stall("m@2").train("b").push_readme().says("m-2/serve", "replaced by").has_live(3);

    let mut superseded = Cluster::live();
    superseded.require_rollout_approval().train("b").push_readme().has_revisions(3);
}

#[test]
fn second_user_must_name_the_target_and_the_first_need_not() {
    let mut cluster = three_releases();
    cluster.roll_back().has_live(2).clone().roll_back().has_live(1);

    for target in ["m", "m@champion"] {
        let refusal = cluster.refusal(rollback_by("bob", target, None));
        for part in ["revision 3 of m was rolled back at 20", "by ann: errors"] {
            assert!(refusal.contains(part), "{refusal}");
        }
        cluster.has_live(2).clone().paste(&refusal).has_alias("champion", "1");
    }

    cluster.env.pass(15 * 60_000);
    cluster.apply(rollback_by("bob", "m", None)).has_live(1);
}

#[test]
fn rollback_after_an_automatic_one_must_name_its_target() {
    let mut cluster = three_releases();
    cluster.retire(1).retire(2).raise_alarm().has_live(2);

    let refusal = cluster.refusal(rollback_by("ann", "m", None));

    assert!(refusal.contains("by the gateway's watch"), "{refusal}");
    cluster.paste(&refusal).has_live(1);
}

#[test]
fn second_rollback_of_an_alias_must_name_its_target_but_not_that_of_its_deployment() {
    let mut cluster = three_releases();
    cluster.apply(rollback_by("ann", "m@champion", None));

    let refusal = cluster.refusal(rollback_by("bob", "m@champion", None));

    assert!(refusal.contains("version 3 was rolled back at"), "{refusal}");
    cluster.clone().paste(&refusal).has_alias("champion", "1");
    cluster.apply(rollback_by("bob", "m", None)).has_live(2);
}

#[test]
fn rollback_needs_no_target_after_a_new_release_or_a_rollback_that_did_not_hold() {
    let by_bob = || rollback_by("bob", "m", None);
    let mut cluster = three_releases();
    cluster.clone().roll_back().train("d").approve("m-4/gate").apply(by_bob()).has_live(2);

    cluster.retire(1).retire(2);
    cluster.clone().fail("m@4").roll_back().has_live(3).apply(by_bob()).has_live(2);
    cluster.stall("m@4 start").roll_back();
    assert!(cluster.refusal(by_bob()).contains("by ann: errors"));
    cluster.undo_rollback().apply(by_bob()).has_live(2);
}

#[test]
fn other_region_is_named_after_each_kind_of_stop() {
    let mut cluster = two_regions();
    assert_eq!(cluster.remaining(ReleaseSubject::Model(&name("m"))), "");

    cluster.clone().train("c").roll_back().leaves_eu_behind("m-3", "rolled back in m");
    let mut alarm = cluster.clone();
    alarm.train("c").retire(1).retire(2).raise_alarm().leaves_eu_behind("m-3", "rolled back in m");
    cluster.clone().fail("m@3").train("c").leaves_eu_behind("m-3", "did not go live in m");
    cluster.clone().fail("m-3/smoke").train("c").leaves_eu_behind("m-3", "whose run failed");
    let mut canary = cluster.clone();
    canary.stall("m@3").train("c").cancel("m-3").leaves_eu_behind("m-3", "canary was cancelled");
    cluster.stall("m-3/smoke").train("c").cancel("m-3").leaves_eu_behind("m-3", "was cancelled");
}

#[test]
fn region_is_not_named_once_the_release_has_gone_out_after_all() {
    let mut cluster = two_regions();
    let mut approved = cluster.clone();
    cluster.fail("m@3").train("c");
    assert!(cluster.remaining(ReleaseSubject::Deployment(&name("m"))).starts_with("eu "));
    assert_eq!(cluster.remaining(ReleaseSubject::Run(&name("m-2"))), "");

    approved.train("c").roll_back().push_readme().approve("m-4/gate");
    for cluster in [&mut approved, cluster.clone().retry("m-3"), cluster.push_readme()] {
        assert_eq!(cluster.remaining(ReleaseSubject::Model(&name("m"))), "");
    }
}

#[test]
fn command_after_an_alias_rollback_passes_over_revisions_with_the_same_weights() {
    let mut cluster = Cluster::live();
    cluster.serve_as_adapter().train("b").train("c").edit("codec.py", "new").push();
    cluster.apply(rollback_by("ann", "m@champion", None));

    let text = cluster.remaining(ReleaseSubject::Model(&name("m")));

    assert!(text.contains("m still serves m@3") && text.ends_with("returns m to m@2"), "{text}");
    assert_eq!(cluster.paste(&text).deployment().serving, Some(2));
}

#[test]
fn rollback_that_keeps_the_weights_names_a_command_that_works_at_once() {
    let mut warm = Cluster::live();
    warm.upgrade_file().train("bad").edit("codec.py", "new").push();
    let mut starting = warm.clone();
    starting.retire(1).retire(2).stall("m@4 start");
    let mut without_capacity = starting.clone();
    without_capacity.roll_back().apply(advance(4, runyard_state::RevisionStep::MakeRoom));

    for cluster in [warm.roll_back(), starting.roll_back(), &mut without_capacity] {
        let lines = cluster.env.state.describe_kept_weights(cluster.deployment(), 3);
        let text = lines.expect("a note").join("\n");
        assert!(text.contains("keeps the weights of m@2"), "{text}");
        cluster.paste(&text).has_live(1).has_pins(1).push_readme().has_live(1);
    }

    let mut cluster = three_releases();
    cluster.roll_back();
    assert_eq!(cluster.env.state.describe_kept_weights(cluster.deployment(), 3), None);
}

#[test]
fn fix_after_a_rollback_needs_only_the_approval_of_its_stage() {
    let mut cluster = Cluster::live();
    cluster.upgrade_file().add_staging().require_approval();
    cluster.edit_pipeline("name: staging,", "name: staging, tier: staging,");
    cluster.train("bad").approve("m-2/serve");
    // If the first deployment is a region, the pin must hold that too.
    let mut region = cluster.roll_back().clone();
    region.edit_pipeline("tier: staging", "tier: production");
    region.train("fix").says("m-3/gate", "is pinned");

    let mut skippable = cluster.clone();
    skippable.edit_pipeline("needs: smoke", "needs: smoke\n    if: git.tag != 'v0'");
    skippable.train("fix").says("m-3/gate", "is pinned");

    cluster.stall("m-3/smoke").train("fix").has_live(1).resume("m-3/smoke").has_live(1);

    let run = cluster.env.state.run(&project(), &name("m-3")).expect("a run");
    assert!(
        run.approvals[&name::<runyard_types::StageName>("serve")].objections[0].pin().is_some()
    );
    cluster.clone().reject("m-3/serve").has_live(1).has_pins(1);
    cluster.approve("m-3/serve").has_live(3).has_pins(0);
}

#[test]
fn gate_still_waits_for_a_pin_if_another_region_would_go_out_unasked() {
    let mut cluster = two_regions();
    cluster.require_approval().train("bad").approve("m-3/serve").roll_back();
    cluster.train("fix").says("m-4/gate", "is pinned");
}

#[test]
fn rollback_of_staging_withdraws_the_approval_of_production() {
    let mut cluster = Cluster::live();
    cluster.add_staging().train("b").require_approval();
    let staging = || rollback_by("ann", "staging", None);

    let mut during_test = cluster.clone();
    during_test.stall("m-3/smoke").train("c").apply(staging()).resume("m-3/smoke");
    for cluster in [&mut during_test, cluster.train("c").apply(staging())] {
        cluster.says("m-3/serve", "of staging was rolled back").has_live(2);
    }
}
