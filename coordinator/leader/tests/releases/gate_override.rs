//! Tests an admin's override of a gate's rejection.

use runyard_leader::release::{gate_promotion, gate_sources};
use runyard_pipeline::StageKind;
use runyard_state::entity::{GateVerdict, RunState};
use runyard_state::{Command, OverrideGate};
use runyard_test_state::task;

use crate::cluster::Cluster;
use crate::team::{name, project};

impl Cluster {
    /// Pushes `m-2`, which its gate rejects.
    fn push_rejected(&mut self) -> &mut Self {
        self.fail("m-2/gate").train("no leak")
    }

    fn add_stage(&mut self, stage: &str) -> &mut Self {
        self.edit_pipeline("  smoke:", &format!("  {stage}\n  smoke:"))
    }

    fn override_command(&self, key: &str) -> Command {
        let (state, task) = (&self.env.state, task(key));
        let run = state.run(&task.project, task.run().expect("a run")).expect("a run");
        let stage = run.stage_of(&task).expect("a stage");
        let StageKind::Gate(gate) = &stage.kind else { panic!("{key} is no gate") };

        Command::OverrideGate(Box::new(OverrideGate {
            promote: gate_promotion(state, run, gate).expect("a model"),
            sources: gate_sources(&self.repository, state, run, stage),
            task,
            principal: "ada".into(),
            reason: "the leak is gone".into(),
        }))
    }

    fn override_gate(&mut self, key: &str) -> &mut Self {
        self.apply(self.override_command(key))
    }

    #[track_caller]
    fn refuses_override(&mut self, key: &str, text: &str) -> &mut Self {
        let error = self.env.apply(self.override_command(key)).outcome.expect_err("a refusal");
        assert!(error.to_string().contains(text), "{error}");
        self
    }

    fn attempts_of(&self, key: &str) -> usize {
        self.env.state.tasks[&task(key)].attempts.len()
    }

    fn run_state(&self, run: &str) -> RunState {
        self.env.state.run(&project(), &name(run)).expect("a run").state
    }
}

#[test]
fn override_releases_one_run_and_keeps_its_verdict() {
    let mut cluster = Cluster::live();
    cluster.add_stage("alert: { run: 'true', needs: gate, if: 'failure()' }").push_rejected();
    cluster.has_live(1).override_gate("m-2/gate").has_live(2);
    cluster.has_history("replaced rejected live").has_event("overridden by ada: the leak is gone");

    assert_eq!(cluster.run_state("m-2"), RunState::Succeeded);
    for stage in ["train", "eval", "alert", "smoke"] {
        assert_eq!(cluster.attempts_of(&format!("m-2/{stage}")), 1, "{stage}");
    }
    let release = cluster.env.state.releases_of(&project(), &name("m")).next().expect("a release");
    assert_eq!(release.gate, Some((name("gate"), GateVerdict::Fail)));
    assert!(release.overridden.is_some() && release.sources.is_some());

    cluster.refuses_override("m-2/gate", "has already passed");
    cluster.fail("m-3/gate").train("worse").has_live(2);
}

#[test]
fn override_does_not_wait_for_the_other_stages_of_its_run() {
    let mut cluster = Cluster::live();
    cluster.add_stage("report: { run: 'true', needs: serve, if: 'always()' }").stall("m-2/report");
    cluster.push_rejected().override_gate("m-2/gate").has_live(2).resume("m-2/report");
    assert_eq!(cluster.run_state("m-2"), RunState::Succeeded);
}

#[test]
fn override_is_refused_after_the_champion_has_changed() {
    let mut cluster = Cluster::live();
    cluster.train("second").fail("m-3/gate").train("third").override_champion(1);
    cluster.refuses_override("m-3/gate", "`runyard retry m-3` compares");
}

#[test]
fn override_is_refused_if_a_newer_commit_holds_the_alias() {
    let mut cluster = Cluster::live();
    cluster.stall("m-2/eval").push_rejected().train("newer").resume("m-2/eval");
    cluster.refuses_override("m-2/gate", "m@champion has the release of m-3");
}

#[test]
fn overridden_gate_still_waits_for_a_rollback() {
    let mut cluster = Cluster::live();
    cluster.train("bad").roll_back().fail("m-3/gate").push_readme().override_gate("m-3/gate");
    cluster.has_live(1).says("m-3/gate", "was rolled back");
    cluster.refuses_override("m-3/gate", "--reason TEXT").approve("m-3/gate").has_live(3);
}

#[test]
fn overridden_gate_of_an_older_commit_still_waits() {
    let mut cluster = Cluster::live();
    cluster.push_rejected().train("newer").fail("m-4/gate").run_commit(1, |_| {});
    cluster.override_gate("m-4/gate").has_live(2).says("m-4/gate", "newer commit");
    cluster.approve("m-4/gate").has_live(3);
}

#[test]
fn override_does_not_approve_the_deployment() {
    let mut cluster = Cluster::live();
    cluster.require_approval().push_rejected().override_gate("m-2/gate");
    cluster.serves(1).has_alias("champion", "2 pending").approve("m-2/serve").has_live(2);
}

#[test]
fn override_does_not_overtake_its_concurrency_group() {
    let mut cluster = Cluster::live();
    cluster.edit_pipeline("stages:", "concurrency: { group: all }\nstages:").push_rejected();
    cluster.stall("m-3/train").fail("m-3/train").push_readme();
    cluster.refuses_override("m-2/gate", "`runyard cancel m-3`");
    cluster.resume("m-3/train").override_gate("m-2/gate").has_live(2);
}

#[test]
fn retry_after_a_failed_deploy_is_judged_and_overridden_again() {
    let mut cluster = Cluster::live();
    cluster.fail("m@2").push_rejected().override_gate("m-2/gate").has_live(1);

    let retry = runyard_state::RetryRun {
        project: project(),
        run: name("m-2"),
        stage: None,
        principal: "ann".into(),
    };
    cluster.apply(Command::RetryRun(retry)).has_live(1).override_gate("m-2/gate").has_live(2);
    assert_eq!(cluster.attempts_of("m-2/train"), 1);
}

#[test]
fn only_a_rejection_by_the_checks_can_be_overridden() {
    let mut cluster = Cluster::live();
    cluster.fail("m-2/eval").train("second").refuses_override("m-2/gate", "no verdict");
    cluster.train("unclear").reject("m-3/gate").refuses_override("m-3/gate", "`runyard retry m-3`");
}

/// Returns a cluster in which `m-3` passed its promoting gate, and a later gate rejected it.
fn rejected_by_second_gate() -> Cluster {
    let mut cluster = Cluster::live();
    cluster.train("second").edit_pipeline("needs: gate", "needs: fair").add_stage(
        "fair: { needs: gate, gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } } } }",
    );
    cluster.fail("m-3/fair").train("third").has_live(2);
    cluster
}

#[test]
fn override_of_a_second_gate_releases_what_the_first_passed() {
    rejected_by_second_gate().override_gate("m-3/fair").has_live(3);
}

#[test]
fn override_of_a_second_gate_needs_a_current_verdict_of_the_first() {
    rejected_by_second_gate().override_champion(1).refuses_override("m-3/fair", "gate m-3/gate");
}
