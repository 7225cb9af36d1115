//! The champion is what is live: after rollbacks that fail or concern an input, and for other runs.

use runyard_state::entity::ResolvedSource;
use runyard_state::{Command, RevisionStep, Rollback};
use runyard_test_state::task;

use crate::cluster::Cluster;
use crate::pins::alias_rollback;
use crate::team::{advance, name, project, rollback};

const NIGHTLY: &str = "version: 3
name: nightly
stages:
  score: { run: score, inputs: { model: 'model://m@champion' } }
";

impl Cluster {
    /// Releases versions 2 and 3, after which the target of the next rollback does not start.
    fn before_failing_rollback(&mut self) -> &mut Self {
        self.upgrade_file().train("b").train("c").retire(1).retire(2).fail("m@4")
    }

    /// Adds a stage with these settings, which deploys `model` as `other`.
    fn add_other_deployment(&mut self, settings: &str, model: &str) -> &mut Self {
        let deploy = format!("deploy: {{ name: other, model: {model}, run: serve }}");
        self.edit_pipeline("  serve:", &format!("  other: {{ {settings}, {deploy} }}\n  serve:"))
    }

    fn roll_back_other(&mut self) -> &mut Self {
        let (deployment, principal, reason) = (name("other"), "ann".into(), "errors".into());
        self.apply(Command::Rollback(Rollback {
            project: project(),
            deployment,
            to: None,
            principal,
            reason,
        }))
    }

    fn champion_release(&self) -> Option<u64> {
        self.model().aliases["champion"].targets().settled?.release
    }

    #[track_caller]
    fn has_read(&mut self, key: &str, version: u64) -> &mut Self {
        let root = self.model().version(version).expect("a version").root;
        assert_eq!(self.env.state.tasks[&task(key)].inputs[0].source, ResolvedSource::Tree(root));
        self
    }
}

#[test]
fn champion_is_live_after_a_failed_rollback_and_after_each_way_on() {
    let mut cluster = Cluster::live();
    cluster.before_failing_rollback().roll_back().has_live(3).has_pins(1);

    cluster.clone().roll_back().has_live(2);
    cluster.clone().roll_back_to(Some(1)).has_live(1);
    cluster.clone().fail("m@5").roll_back().has_live(3).roll_back().has_live(2);
    cluster.clone().train("fix").approve("m-4/gate").has_live(4).has_pins(0);
    cluster.clone().fail("m@5").train("fix").approve("m-4/gate").has_live(1);
    cluster
        .set_pin("m", false)
        .push_readme()
        .says("m-4/serve", "rolled back")
        .roll_back()
        .has_live(2);
}

#[test]
fn champion_follows_the_restart_after_a_failed_rollback_without_capacity() {
    let mut cluster = Cluster::live();
    cluster.before_failing_rollback().env.ok(rollback(None));
    cluster.apply(advance(4, RevisionStep::MakeRoom)).has_live(3).roll_back().has_live(2);
}

#[test]
fn failed_rollback_of_a_prompt_returns_the_champions_evaluation() {
    let mut cluster = Cluster::live();
    cluster.edit("prompt.txt", "new").edit("codec.py", "new").push().retire(1).fail("m@3");
    assert_eq!(cluster.roll_back().champion_release(), Some(2));
    assert_eq!(cluster.roll_back().champion_release(), Some(1));
}

#[test]
fn failed_rollback_returns_an_adapter_but_keeps_it_out() {
    let mut cluster = Cluster::live();
    cluster.edit_pipeline("      model: m@champion", "      model: m@1");
    cluster
        .edit_pipeline("needs: smoke", "needs: smoke\n    inputs: { lora: 'model://m@champion' }");
    cluster.before_failing_rollback().roll_back().has_alias("champion", "3");

    let bad = cluster.model().version(3).expect("a version").root;
    assert!(cluster.env.state.are_weights_kept_out(&project(), bad));
    cluster.roll_back().has_alias("champion", "2");
}

#[test]
fn failed_rollback_does_not_undo_that_of_the_alias_or_of_another_deployment() {
    let mut cluster = Cluster::live();
    cluster.add_other_deployment("needs: gate", "m@champion").before_failing_rollback();

    cluster.clone().apply(alias_rollback(None, "")).roll_back().has_alias("champion", "2");
    cluster.roll_back_other().roll_back().has_alias("champion", "2").roll_back().has_live(2);
}

#[test]
fn rollback_of_a_dependent_deployment_leaves_the_alias_with_its_own_deployment() {
    let mut cluster = Cluster::live();
    cluster.add_other_deployment("needs: gate, inputs: { upstream: 'model://m@champion' }", "m@1");
    cluster.upgrade_file().train("b");

    cluster.clone().stall("m@3").train("c").roll_back_other().resume("m@3").has_live(3);
    cluster.train("c").roll_back_other().has_live(3).roll_back().has_live(2);
}

#[test]
fn run_without_a_gate_reads_the_settled_version() {
    for file_version in ["version: 1", "version: 3"] {
        let mut cluster = Cluster::live();
        cluster.require_approval().train("b").has_alias("champion", "2 pending");
        cluster.edit("runyard.yaml", &NIGHTLY.replace("version: 3", file_version));

        cluster.push().has_read("nightly-1/score", 1);
        cluster.approve("m-2/serve").push().has_read("nightly-2/score", 2);
    }
}

#[test]
fn run_with_a_gate_reads_the_pending_version_that_it_is_compared_with() {
    let mut cluster = Cluster::live();
    cluster.require_approval().train("b");
    cluster.edit_pipeline("outputs:", "inputs: { base: 'model://m@champion' }, outputs:");
    cluster.train("c").has_read("m-3/train", 2);
}

#[test]
fn run_without_a_gate_is_refused_until_the_first_release_is_live() {
    let mut cluster = Cluster::new();
    cluster.require_approval().train("a");
    let mut approved = cluster.clone();
    approved.approve("m-1/serve").edit("runyard.yaml", NIGHTLY).push();
    let nightly = approved.env.state.run(&project(), &name("nightly-1")).expect("a run");

    let pins = cluster.env.state.resolve_pins(&project(), &nightly.pipeline, &Default::default());
    let error = pins.expect_err("a refusal").to_string();
    assert!(error.contains("no live version") && error.contains("runyard releases m"), "{error}");
}

#[test]
fn input_counts_as_rolled_back_unless_it_was_named_by_number() {
    let is_rolled_back = |cluster: &Cluster| {
        let state = &cluster.env.state;
        let run = state.run(&project(), &name("nightly-1")).expect("a run");
        state.describe_rolled_back_input(run, &run.pipeline.stages[0]).is_some()
    };
    for (model, expected) in [("m@champion", true), ("m@2", false)] {
        let mut cluster = Cluster::live();
        cluster.train("b").has_live(2).env.submit(&NIGHTLY.replace("m@champion", model));
        cluster.settle();
        cluster.has_read("nightly-1/score", 2);

        assert!(!is_rolled_back(cluster.clone().train("c").has_live(3)));
        assert_eq!(is_rolled_back(cluster.roll_back().has_live(1)), expected, "{model}");
    }
}
