//! Tests sweeps that read a registered model, or whose winner is promoted and deployed.

use std::sync::Arc;

use runyard_pipeline::{Inconclusive, StageKind};
use runyard_state::entity::{Alias, GateVerdict, ModelVersion, ResolvedSource};
use runyard_state::{CancelRun, DecideGate, RetryRun};
use runyard_types::ProjectName;

use super::*;

const RELEASE: &str = "  eval: { run: x, evaluates: { model: s.best.model }, results: rows.csv }
  gate:
    gate:
      results: eval
      against: { model: digits@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.9, margin: 2pt } }
      promote: { model: s.best.model, to: digits@champion }
  serve: { needs: gate, deploy: { name: digits, model: digits@champion, run: serve } }
";

impl SweepCluster {
    /// Points `digits@champion` to a new version whose digest is that of `content`.
    fn set_champion(&mut self, content: &str) {
        let key = (ProjectName::default_project(), "digits".parse().expect("a name"));
        let model = Arc::make_mut(self.env.state.models.get_mut(&key).expect("the model"));
        let (number, root) = (model.versions.len() as u64 + 1, Digest::of(content.as_bytes()));
        let version = ModelVersion { number, root, ..model.versions[0].clone() };
        model.versions.push_back_mut(version);
        let alias = Alias {
            version: number,
            protected: false,
            moves: Vec::new(),
            revision: 1,
            ..Alias::default()
        };
        model.aliases.insert("champion".parse().expect("a name"), alias);
    }
}

#[test]
fn all_trials_get_the_model_that_the_sweep_began_with() {
    let inputs = "    inputs: { base: 'model://digits@champion' }\n";
    // A stored run of version 1 has not pinned its models at the submission.
    let text = file(&format!("{RANDOM}, trials: 2, parallel: 1"), inputs)
        .replace("version: 3", "version: 1");
    let mut it = SweepCluster::unsettled(&text);
    it.env.model();
    it.set_champion("old");
    while it.resolve() || it.next_step().map(|step| it.env.ok(step)).is_some() {}
    it.set_champion("new");
    let attempt = it.start(0);
    it.env.finish(attempt, Outcome::Succeeded, 0, trial_result("", "loss", 1.0));
    while it.resolve() || it.next_step().map(|step| it.env.ok(step)).is_some() {}
    assert_eq!(it.task("s[1]").inputs[0].source, ResolvedSource::Tree(Digest::of(b"old")));
}

/// The earlier champion may be a cached trial of this sweep. Retrying only the deploy stage would
/// then serve that model and report success.
#[test]
fn retry_reruns_the_gate_if_the_alias_went_back_to_another_trial() {
    for (champion, expected) in [("p-1/s[0]", &["gate", "serve"][..]), ("p-1/s[1]", &["serve"])] {
        let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 2"), RELEASE));
        it.complete(0, 2.0);
        it.complete(1, 1.0);
        let attempt = it.env.place("p-1/eval", &["n1"]);
        it.succeed(attempt, "none", 0.0);
        let stage = it.run().pipeline.stage("gate").expect("a stage");
        let StageKind::Gate(gate) = &stage.kind else { panic!("not a gate") };
        let promote = crate::gate_promotion(&it.env.state, it.run(), gate).expect("a model");
        assert_eq!(promote.as_ref().map(|promotion| &promotion.from), Some(&task("p-1/s[1]")));
        it.apply(Command::DecideGate(Box::new(DecideGate {
            test_use: None,
            task: task("p-1/gate"),
            verdict: GateVerdict::Pass,
            record: Digest::of(b"record"),
            summary: String::new(),
            inconclusive: Inconclusive::Block,
            promote,
            champion: None,
            changed_test: None,
            evaluation: None,
            champion_evaluation: None,
            champion_drop: None,
            basis: None,
            served: None,
            sources: None,
        })));
        let (project, run) = (it.run().project.clone(), it.run().name.clone());
        it.apply(Command::CancelRun(CancelRun {
            project: project.clone(),
            run: run.clone(),
            reason: String::new(),
            principal: "ann".into(),
        }));
        it.set_champion(champion);
        let retry = RetryRun { project, run, stage: None, principal: "ann".into() };
        let expected = expected.iter().map(|stage| task(&format!("p-1/{stage}"))).collect();
        assert_eq!(it.env.ok(Command::RetryRun(retry)), CommandReply::Tasks(expected));
    }
}
