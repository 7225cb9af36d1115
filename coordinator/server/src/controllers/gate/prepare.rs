//! Works out a gate's next step: wait, evaluate a baseline model (the champion or the anchor), or judge.
//!
//! The anchor is a fixed model that limits the total loss over a chain of promotions.

use runyard_blobs::BlobStore;
use runyard_leader::resolve::model_root;
use runyard_pipeline::{Gate, IfNone};
use runyard_state::entity::{Run, Task};
use runyard_state::{Command, State};
use runyard_types::Digest;

use super::baseline::{Baseline, Evaluation};
use super::job::{GateJob, JobBaseline};
use super::rows;
use super::settings::{gate_spec, results_options};
use super::siblings::{
    check_same_test, evaluated_siblings, input_root, model_input, with_siblings,
};

pub(super) enum GateStep {
    Wait,
    /// The champion or the anchor must first be scored by this run's evaluation stage.
    Reference(Box<Command>),
    Judge(Box<GateJob>),
}

/// Returns the gate's next step. The two states include the runs whose gates passed the champion
/// and the anchor, if their stored results are needed.
pub(super) fn prepare(
    store: &BlobStore,
    [state, anchor_state]: [&State; 2],
    run: &Run,
    gate: &Gate,
    task: &Task,
) -> Result<GateStep, String> {
    let stage = run
        .pipeline
        .stage(gate.results.as_str())
        .ok_or_else(|| format!("stage {} not found", gate.results))?;
    let evaluation = Evaluation { store, state, run, stage };

    let candidates: Vec<&Task> =
        state.stage_tasks(&run.project, &run.name, &gate.results).map(|task| &**task).collect();
    let first_candidate =
        candidates.first().ok_or_else(|| format!("stage {} has no tasks", gate.results))?;
    // Only check that results exist. Files are listed last, because a gate that waits for its
    // champion is rechecked on every state change.
    let candidate_siblings = evaluated_siblings(state, run, stage);
    let sibling_tasks = candidate_siblings.iter().flat_map(|sibling| &sibling.tasks);
    candidates.iter().chain(sibling_tasks).try_for_each(|task| rows::results(task).map(drop))?;

    let mut spec = gate_spec(gate)?;
    let (mut champion, mut anchor) = (Baseline::Nothing, Baseline::Nothing);
    if let Some(against) = &gate.against {
        check_same_test(stage, first_candidate, &candidate_siblings)?;

        match model_root(state, &run.project, &against.model) {
            Err((_, reason)) if against.if_none == IfNone::Block => return Err(reason),
            Err(_) => {}
            Ok(root) => {
                // `stored_allow` permits the results with which a baseline passed its own gate.
                let stored_in = against.stored_allow.then_some(state);
                champion = evaluation.baseline("champion", &against.model, root, stored_in)?;
            }
        }

        if let Some(model) = against.anchor.as_ref().map(|anchor| &anchor.model) {
            match model_root(state, &run.project, model) {
                // The first model has nothing to be compared with.
                Err(_) if matches!(champion, Baseline::Nothing) => spec.anchor_margin = None,
                Err((_, reason)) => {
                    anchor = Baseline::Broken(format!(
                        "{reason}; set `anchor` to a version or alias that exists"
                    ));
                }
                Ok(root) => {
                    let stored_in = against.stored_allow.then_some(anchor_state);
                    anchor = evaluation.baseline("anchor", model, root, stored_in)?;
                }
            }
        }
    }

    // Add both evaluations before waiting for either, so that they run at the same time.
    let (champion, anchor) = match (champion, anchor) {
        (Baseline::Add(command), _) | (_, Baseline::Add(command)) => {
            return Ok(GateStep::Reference(command));
        }
        (Baseline::Wait, _) | (_, Baseline::Wait) => return Ok(GateStep::Wait),
        baselines => baselines,
    };

    let load = |baseline: Baseline<'_>| -> Result<JobBaseline, String> {
        Ok(match baseline {
            Baseline::Nothing | Baseline::Wait | Baseline::Add(_) => JobBaseline::Nothing,
            Baseline::Broken(reason) => JobBaseline::Broken(reason),
            Baseline::Stored(stored_results) => JobBaseline::Model(stored_results),
            Baseline::Evaluated { label, root, tasks, siblings } => {
                let first_seed = evaluation.model_results(label, root.to_string(), &tasks)?;
                JobBaseline::Model(with_siblings(store, first_seed, &siblings)?)
            }
        })
    };

    let model = model_input(run, stage).and_then(|input| input_root(first_candidate, input));
    let first_seed =
        evaluation.model_results(run.name.to_string(), model.unwrap_or_default(), &candidates)?;
    Ok(GateStep::Judge(Box::new(GateJob {
        spec,
        options: results_options(stage),
        candidate: with_siblings(store, first_seed, &candidate_siblings)?,
        champion: load(champion)?,
        anchor: load(anchor)?,
        // Seed from the task key, so that the same gate of the same run draws the same resamples.
        seed: u64::from_le_bytes(digest_prefix_bytes(&Digest::of(task.key.to_string().as_bytes()))),
        // How often the evaluation set has been used.
        set_uses: earlier_evaluations(state, run, task),
    })))
}

fn digest_prefix_bytes(digest: &Digest) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&digest.as_bytes()[..8]);
    bytes
}

/// Returns how many times this gate of this pipeline has been evaluated before.
fn earlier_evaluations(state: &State, run: &Run, task: &Task) -> u32 {
    let in_state = state
        .tasks
        .values()
        // Re-evaluating the same gate task counts only once.
        .filter(|earlier| {
            earlier.gate.is_some() && earlier.stage == task.stage && earlier.key != task.key
        })
        .filter(|earlier| {
            let pipeline = earlier.key.run().map(|name| &name.pipeline);
            earlier.key.project == run.project && pipeline == Some(&run.name.pipeline)
        })
        .count();

    let archive = state.archives.get(&run.project);
    let archived = archive
        .zip(task.stage.as_ref())
        .map_or(0, |(archive, stage)| archive.verdict_count(&run.name.pipeline, stage));
    u32::try_from(in_state).unwrap_or(u32::MAX).saturating_add(archived)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::entity::{
        GateDecision, GateOutcome, GateVerdict, ResolvedInput, ResolvedSource,
    };
    use runyard_test_state::{StateFixture, task};
    use runyard_types::{ProjectName, TaskKey};

    use super::*;
    use crate::controllers::gate::gate_of;
    use crate::controllers::gate::rows::RESULTS_OUTPUT;
    use crate::testing::TestServer;

    const GATED: &str = "version: 1\nname: digits\nstages:\n  train: { run: x, outputs: { model: { path: out, type: model } } }\n  eval: { evaluates: { model: train.model }, run: x, results: rows.csv }\n  gate: { gate: { results: eval, against: { model: digits@1 }, checks: { accuracy: { metric: accuracy, min: 0.5 } } } }\n";

    #[tokio::test]
    async fn gate_reads_no_results_while_waiting_for_champion_evaluation() {
        let stage = TestServer::new().await;
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.model();
        env.submit(GATED);
        env.work("digits-1/train", "n1", "model");
        // The results are not in the store, so any attempt to read them fails.
        env.work("digits-1/eval", "n1", RESULTS_OUTPUT);
        let step = |env: &StateFixture| {
            let gate = &env.state.tasks[&task("digits-1/gate")];
            let (run, rule) = gate_of(&env.state, gate).expect("a gate");
            let store = &stage.ctx.controller_context().store;
            prepare(store, [&env.state; 2], run, rule, gate)
        };
        let Ok(GateStep::Reference(command)) = step(&env) else {
            panic!("the champion has no rows")
        };
        env.ok(*command);
        assert!(matches!(step(&env), Ok(GateStep::Wait)), "its evaluation has not begun");
        env.work("digits-1/eval.champion", "n1", RESULTS_OUTPUT);
        assert!(step(&env).is_err(), "now they are read");
    }

    #[tokio::test]
    async fn gate_refuses_seeds_whose_test_data_differs() {
        let server = TestServer::new().await;
        let mut env = StateFixture::finalized();
        env.node("n1", &[]);
        env.model();
        let with_seeds = GATED.replace("train: {", "train: { seeds: 2,");
        env.submit(&with_seeds.replace("eval: {", "eval: { inputs: { test: train.model },"));
        for seed in ["", "-seed2"] {
            env.work(&format!("digits-1/train{seed}"), "n1", "model");
            env.work(&format!("digits-1/eval{seed}"), "n1", RESULTS_OUTPUT);
        }

        let mut step = |test_sets: [&str; 2]| {
            for (key, test_set) in ["digits-1/eval", "digits-1/eval-seed2"].iter().zip(test_sets) {
                let evaluation = env.state.tasks.get_mut(&task(key)).map(Arc::make_mut);
                evaluation.expect("a task").inputs = vec![ResolvedInput {
                    name: "test".into(),
                    declared_source: "train.model".into(),
                    source: ResolvedSource::Tree(Digest::of(test_set.as_bytes())),
                    workspace_path: None,
                    matrix_dir: None,
                    arch: None,
                    warning: None,
                }];
            }
            let gate = &env.state.tasks[&task("digits-1/gate")];
            let (run, rule) = gate_of(&env.state, gate).expect("a gate");
            prepare(&server.ctx.controller_context().store, [&env.state; 2], run, rule, gate).err()
        };
        assert_eq!(step(["same", "same"]), None);
        assert!(step(["one", "other"]).is_some_and(|reason| reason.contains("input `test`")));
    }

    #[test]
    fn a22_evaluation_set_use_count_excludes_other_projects() {
        let mut env = StateFixture::new();
        let other: ProjectName = "vision".parse().expect("a name");
        env.submit(GATED);
        env.submit(GATED);
        env.submit_to(&other, GATED);
        let judged = GateOutcome {
            verdict: GateVerdict::Pass,
            decision: GateDecision::Passed,
            record: Digest::of(b"record"),
            summary: String::new(),
            approver: None,
            reason: String::new(),
            champion: None,
            objections: Vec::new(),
            not_promoted: None,
        };
        for key in [task("digits-1/gate"), TaskKey { project: other, ..task("digits-1/gate") }] {
            let gate = env.state.tasks.get_mut(&key).map(Arc::make_mut).expect("a gate");
            gate.gate = Some(Box::new(judged.clone()));
        }
        let gate = &env.state.tasks[&task("digits-2/gate")];
        let (run, _) = gate_of(&env.state, gate).expect("a gate");
        assert_eq!(earlier_evaluations(&env.state, run, gate), 1);
    }
}
