//! Works out a gate's next step: wait, evaluate a baseline model (the champion or an anchor), or judge.
//!
//! An anchor is an earlier model that limits the total loss over a chain of promotions.

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{BaselineEvaluation, GateSpec, Remark};
use runyard_leader::release::{RunInState, check_first_model};
use runyard_leader::resolve::model_version;
use runyard_pipeline::{Against, Gate, IfNone, ModelRef};
use runyard_state::entity::{Run, Task};
use runyard_state::{Command, State};
use runyard_types::{Digest, StageName, TaskKey};

use super::added_columns::NarrowerResults;
use super::anchor::{AnchorLookup, anchors, last_results};
use super::baseline::{Baseline, BaselineModel, Evaluation, reference_tasks};
use super::job::{GateJob, JobAnchor, JobBaseline, JobSide};
use super::released_run::{ReleaseLookup, releasing_gate};
use super::rows;
use super::served::{self, ServedBaseline, ServedComparisons, ServedLookup};
use super::server_warnings::device_warning;
use super::settings::{gate_results_options, gate_spec};
use super::siblings::{
    check_same_test, evaluated_siblings, input_root, model_input, with_siblings,
};
use super::since_release::{champion_release, has_other_test_data};

pub(super) enum GateStep {
    Wait,
    /// The champion or an anchor must first be evaluated.
    Reference(Box<Command>),
    Judge(Box<GateJob>, Box<ComparisonNotes>, Fallbacks),
}

/// What to do if a job's record shows that a baseline's results are of no use.
#[derive(Default)]
pub(super) struct Fallbacks {
    pub(super) champion: Box<BaselineFallbacks>,
    /// One for each of the job's anchors.
    pub(super) anchors: Vec<BaselineFallbacks>,
    /// The other releases in production, each of which needs a job of its own.
    pub(super) served: Vec<ServedBaseline>,
}

/// What can replace one baseline's results.
#[derive(Default)]
pub(super) struct BaselineFallbacks {
    /// The command that evaluates it, should its stored results have other examples.
    pub(super) evaluation: Option<Box<Command>>,
    /// Its released results, if the test data has only gained columns.
    pub(super) narrower_results: Option<NarrowerResults>,
    /// The last results of an automatic anchor.
    pub(super) last_results: Option<JobSide>,
}

/// The runs that released a gate's champion and its anchors.
pub(super) struct BaselineRuns {
    pub(super) champion: ReleaseLookup,
    pub(super) anchors: Vec<AnchorLookup>,
}

/// How far an anchor's evaluation has got, and of what kind it is.
type FoundAnchor<'a> = (Baseline<'a>, BaselineEvaluation);

/// What the decision record must say about how the baselines were evaluated.
#[derive(Default)]
pub(super) struct ComparisonNotes {
    pub(super) remarks: Vec<Remark>,
    /// What of the model differs, if the champion was evaluated as released.
    pub(super) model_changes: Option<Vec<String>>,
    pub(super) served: ServedComparisons,
}

/// A model that a gate compares with, and the gate that released it, with that one's decision record.
pub(super) type BaselineRelease = (ModelRef, Option<(TaskKey, Digest)>);

/// Returns the gate's champion and its anchors, if it has them.
pub(super) fn baselines(today: RunInState<'_>, gate: &Gate) -> Vec<BaselineRelease> {
    let Some(against) = &gate.against else { return Vec::new() };
    let released_by = releasing_gate(today, gate, Some(&against.model));
    let champion = (against.model.clone(), released_by.map(|(gate, it)| (gate.clone(), it)));
    let anchors = anchors(today, gate).into_iter().map(|it| (it.model, it.released_by));
    [champion].into_iter().chain(anchors).collect()
}

/// Returns whether all evaluations of the gate's baselines have been added, and one has not ended.
/// A waiting gate is rechecked on every state change, so this reads neither archive nor store.
pub(super) fn awaits_baselines(state: &State, run: &Run, (gate, key): (&Gate, &TaskKey)) -> bool {
    let mut is_waiting = false;
    let baselines = baselines(RunInState { state, run }, gate).into_iter();
    for (model, released_by) in baselines.chain(served::baselines(state, run, key)) {
        let Ok(version) = model_version(state, &run.project, &model) else { continue };
        for root in version.roots() {
            // Only the archive can tell whether a deploy task has replaced the gate's server, or which
            // gate of the release's run was its holdout.
            let running_servers = run.released_stages.iter().filter(|(name, released)| {
                (released.definition.deployed_server().is_some() || gate.is_holdout)
                    && run.stages.get(*name).is_some_and(|progress| !progress.is_final())
            });
            let mut found = running_servers
                .map(|(_, released)| Some(&released.gate))
                .chain([released_by.as_ref().map(|(gate, _)| gate), None])
                .map(|released_by| reference_tasks(state, run, &gate.results, root, released_by));
            let Some(tasks) = found.find(|tasks| !tasks.is_empty()) else { return false };
            is_waiting |= tasks.iter().any(|task| !task.state.is_final());
        }
    }
    is_waiting
}

/// Returns the gate's next step.
pub(super) fn prepare(
    store: &BlobStore,
    RunInState { state, run }: RunInState<'_>,
    (gate, task): (&Gate, &Task),
    releases: &BaselineRuns,
    served: Option<Vec<ServedLookup>>,
) -> Result<GateStep, String> {
    let evaluation_named = |name: &StageName| -> Result<_, String> {
        let stage =
            run.pipeline.stage(name.as_str()).ok_or_else(|| format!("stage {name} not found"))?;
        Ok(Evaluation { store, state, run, stage })
    };
    let evaluation @ Evaluation { stage, .. } = evaluation_named(&gate.results)?;

    let candidates = own_tasks(evaluation);
    let first_candidate =
        candidates.first().ok_or_else(|| format!("stage {} has no tasks", gate.results))?;
    // Only check that results exist, so that no baseline is evaluated in vain. Files are listed last.
    let candidate_siblings = evaluated_siblings(state, run, stage);
    let sibling_tasks = candidate_siblings.iter().flat_map(|sibling| &sibling.tasks);
    candidates.iter().chain(sibling_tasks).try_for_each(|task| rows::results(task).map(drop))?;

    let mut spec = gate_spec(gate, |name| {
        let mut assumed = run.pipeline.assumed_goals.iter();
        assumed.any(|(stage, check)| task.stage.as_ref() == Some(stage) && check == name)
    })?;
    let mut notes = ComparisonNotes::default();
    let mut fallbacks = Fallbacks::default();
    let (champion, anchors) = if let Some(against) = &gate.against {
        check_same_test(stage, first_candidate, &candidate_siblings)?;
        check_first_model(state, &run.project, &run.pipeline, gate)?;
        find_baselines(
            evaluation,
            against,
            releases,
            &mut spec,
            &mut notes.remarks,
            &mut fallbacks,
        )?
    } else if let Some(name) = &gate.against_results {
        spec.champion_evaluation = BaselineEvaluation::Stage;
        let results = own_results(evaluation_named(name)?, name.to_string())?;
        (Baseline::Stored(results), Vec::new())
    } else {
        (Baseline::Nothing, Vec::new())
    };

    // Add all evaluations before waiting for any, so that they run at the same time.
    let of_anchors = anchors.iter().zip(&releases.anchors).map(|((it, _), (_, run))| (it, run));
    let found: Vec<_> = [(&champion, &releases.champion)].into_iter().chain(of_anchors).collect();
    for (baseline, _) in &found {
        if let Baseline::Add(command) = baseline {
            return Ok(GateStep::Reference(command.clone()));
        }
    }
    if found.iter().any(|(baseline, _)| matches!(baseline, Baseline::Wait)) {
        return Ok(GateStep::Wait);
    }

    let candidate = own_results(evaluation, run.name.to_string())?;
    if let Some(served) = served
        && let Some(step) = served::prepare(
            evaluation,
            (gate, task),
            &candidate,
            served,
            &mut notes,
            &mut fallbacks,
        )?
    {
        return Ok(step);
    }

    for (baseline, release) in found {
        let (label, tasks) = match (baseline, &gate.against_results, release) {
            (Baseline::Evaluated { label, tasks, .. }, ..) => (label, tasks.clone()),
            (Baseline::Stored(side), Some(name), _) => {
                (&side.label, own_tasks(evaluation_named(name)?))
            }
            (Baseline::Stored(side), None, Ok(release)) => {
                (&side.label, release.evaluation_tasks())
            }
            _ => continue,
        };
        notes.remarks.extend(device_warning(&candidates, label, &tasks));
    }
    // The first anchor may be the champion.
    notes.remarks.dedup();

    let released = gate.against.as_ref().and_then(|against| {
        let baseline = (&against.model, &champion, spec.champion_evaluation);
        champion_release(evaluation, (gate, task), baseline, &releases.champion)
    });
    fallbacks.champion.narrower_results = (gate.against.as_ref())
        .and_then(|it| narrower_results(evaluation, (&it.model, &releases.champion), &candidate));
    for (own, (anchor, release)) in fallbacks.anchors.iter_mut().zip(&releases.anchors) {
        own.narrower_results = narrower_results(evaluation, (&anchor.model, release), &candidate);
        own.last_results = last_results(store, RunInState { state, run }, anchor);
    }
    if let Baseline::Evaluated { root, tasks, .. } = &champion
        && let Some(first) = tasks.first().filter(|task| run.released_stage(task).is_some())
    {
        let weights = (candidate.model != root.to_string()).then(|| "the weights".to_owned());
        let others = evaluation.describe_changes(first, first_candidate)?;
        notes.model_changes = Some(weights.into_iter().chain(others).collect());
    }

    if let [(Baseline::Evaluated { label, root, .. }, BaselineEvaluation::Shared)] = &anchors[..]
        && let [(_, release)] = &releases.anchors[..]
        && gate.against.as_ref().is_some_and(|against| against.fixed_anchor().is_some())
        && candidate.model == root.to_string()
        && let Ok(released) = evaluation.released_results(release, label, *root)
        && released.evaluation_key != candidate.evaluation_key
    {
        let text = format!(
            "The anchor {label} has the candidate's weights and ran with its evaluation, so it \
                 cannot show a loss. Anchor a release that declared `test:`."
        );
        notes.remarks.push(Remark::warning("the anchor cannot show a loss", text));
    }

    let anchors = anchors.into_iter().zip(&releases.anchors).map(|((found, how), (anchor, _))| {
        let model = job_baseline(evaluation, found)?;
        Ok(JobAnchor { checks: anchor.checks.clone(), model, evaluation: how })
    });
    let job = GateJob {
        spec,
        options: gate_results_options(gate, stage),
        candidate,
        champion: job_baseline(evaluation, champion)?,
        anchors: anchors.collect::<Result<_, String>>()?,
        released,
        // Seed from the task key, so that the same gate of the same run draws the same resamples.
        seed: u64::from_le_bytes(digest_prefix_bytes(&Digest::of(task.key.to_string().as_bytes()))),
    };
    Ok(GateStep::Judge(Box::new(job), Box::new(notes), fallbacks))
}

/// Looks up the champion and the anchors, and notes in `spec` and `remarks` how each is evaluated.
fn find_baselines<'a>(
    evaluation: Evaluation<'a>,
    against: &Against,
    releases: &BaselineRuns,
    spec: &mut GateSpec,
    remarks: &mut Vec<Remark>,
    fallbacks: &mut Fallbacks,
) -> Result<(Baseline<'a>, Vec<FoundAnchor<'a>>), String> {
    let Evaluation { state, run, .. } = evaluation;
    let mut find = |model: BaselineModel<'_>,
                    how: &mut BaselineEvaluation,
                    fallback: &mut Option<Box<Command>>| {
        find_baseline(evaluation, against, &model, (how, fallback), remarks)
    };

    let reference = &against.model;
    let champion = match model_version(state, &run.project, reference) {
        Err((_, reason)) if against.if_none == IfNone::Block => return Err(reason),
        Err(_) => Baseline::Nothing,
        Ok(version) => {
            let model =
                BaselineModel { role: "champion", reference, version, release: &releases.champion };
            find(model, &mut spec.champion_evaluation, &mut fallbacks.champion.evaluation)?
        }
    };

    let mut anchors = Vec::new();
    for (anchor, release) in &releases.anchors {
        let (reference, mut how) = (&anchor.model, BaselineEvaluation::default());
        let mut own = BaselineFallbacks::default();
        let found = match model_version(state, &run.project, reference) {
            // The first model has nothing to be compared with.
            Err(_) if matches!(champion, Baseline::Nothing) => {
                spec.anchor_margin = None;
                Baseline::Nothing
            }
            Err((_, reason)) if against.has_automatic_anchor() => Baseline::Broken(reason),
            Err((_, reason)) => Baseline::Broken(format!(
                "{reason}; set `anchor` to a version or alias that exists"
            )),
            Ok(version) => {
                let model = BaselineModel { role: "anchor", reference, version, release };
                find(model, &mut how, &mut own.evaluation)?
            }
        };
        anchors.push((found, how));
        fallbacks.anchors.push(own);
    }
    Ok((champion, anchors))
}

/// Looks up one baseline, and notes in `how` and `remarks` how it is evaluated. If stored results are
/// used, `fallback` gets the command that evaluates it.
pub(super) fn find_baseline<'a>(
    evaluation @ Evaluation { stage, .. }: Evaluation<'a>,
    against: &Against,
    model: &BaselineModel<'_>,
    (how, fallback): (&mut BaselineEvaluation, &mut Option<Box<Command>>),
    remarks: &mut Vec<Remark>,
) -> Result<Baseline<'a>, String> {
    let separates_test = stage.test.is_some() || stage.deployed_server().is_some();
    let released = separates_test.then(|| evaluation.released_stage(model)).transpose();
    let mut baseline = evaluation.baseline(model, released.as_ref().ok().and_then(Option::as_ref));

    if against.stored_allow
        && let Ok(release) = model.release
        && let Ok(stored) =
            evaluation.released_results(model.release, &model.label(), model.version.root)
    {
        baseline = match baseline {
            Ok(Baseline::Add(command)) if !has_other_test_data(evaluation, release) => {
                *fallback = Some(command);
                return Ok(Baseline::Stored(stored));
            }
            // The stage cannot evaluate another model.
            Err(_) => return Ok(Baseline::Stored(stored)),
            evaluated => evaluated,
        };
    }

    match &released {
        Ok(Some(_)) => *how = BaselineEvaluation::AsReleased,
        Ok(None) => {}
        // The champion's note covers an anchor that is the champion.
        Err(_) if model.role == "anchor" && *model.reference == against.model => {}
        // Nothing would notice if today's code harmed it, so its last results count instead.
        Err(reason) if model.role == "anchor" && against.has_automatic_anchor() => {
            return Ok(Baseline::Broken(reason.clone()));
        }
        Err(reason) => remarks.push(fallback_note(model, reason)),
    }
    baseline
}

fn narrower_results(
    evaluation @ Evaluation { store, state, run, .. }: Evaluation<'_>,
    (model, release): (&ModelRef, &ReleaseLookup),
    candidate: &JobSide,
) -> Option<NarrowerResults> {
    let version = model_version(state, &run.project, model).ok()?;
    let label = format!("{}@{}", model.name, version.number);
    let released = evaluation.released_results(release, &label, version.root).ok()?;
    NarrowerResults::of((store, &run.project), candidate, released)
}

/// Only a note: the gate asks if the model scores worse than at its release or, without one, misses a bound.
fn fallback_note(model: &BaselineModel<'_>, reason: &str) -> Remark {
    let role = if model.role == "production" { "production model" } else { model.role };
    let label = model.label();
    Remark::note(format!(
        "The {role} {label} ran with today's evaluation, not as it was released: {reason}."
    ))
}

fn own_tasks(Evaluation { state, run, stage, .. }: Evaluation<'_>) -> Vec<&Task> {
    state.stage_tasks(&run.project, &run.name, &stage.name).map(|task| &**task).collect()
}

/// Lists the results of all seeds of one of the run's own evaluations.
fn own_results(evaluation: Evaluation<'_>, label: String) -> Result<JobSide, String> {
    let Evaluation { store, state, run, stage } = evaluation;
    let tasks = own_tasks(evaluation);
    let model = model_input(run, stage).and_then(|input| input_root(tasks.first()?, input));
    let first_seed = evaluation.model_results(label, model.unwrap_or_default(), &tasks)?;
    with_siblings(store, first_seed, &evaluated_siblings(state, run, stage))
}

pub(super) fn job_baseline(
    evaluation: Evaluation<'_>,
    baseline: Baseline<'_>,
) -> Result<JobBaseline, String> {
    Ok(match baseline {
        Baseline::Nothing | Baseline::Wait | Baseline::Add(_) => JobBaseline::Nothing,
        Baseline::Broken(reason) => JobBaseline::Broken(reason),
        Baseline::Stored(results) => JobBaseline::Model(results),
        Baseline::Evaluated { label, root, tasks, siblings } => {
            let first_seed = evaluation.model_results(label, root.to_string(), &tasks)?;
            JobBaseline::Model(with_siblings(evaluation.store, first_seed, &siblings)?)
        }
    })
}

fn digest_prefix_bytes(digest: &Digest) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&digest.as_bytes()[..8]);
    bytes
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::entity::{ResolvedInput, ResolvedSource};
    use runyard_test_state::{StateFixture, task};

    use super::*;
    use crate::gate::gate_of;
    use crate::gate::rows::RESULTS_OUTPUT;
    use crate::testing::TestPeer;

    const IMPORTED: BaselineRuns =
        BaselineRuns { champion: Err(String::new()), anchors: Vec::new() };

    const GATED: &str = "version: 3\nname: digits\nstages:\n  train: { run: x, outputs: { model: { path: out, type: model } } }\n  eval: { evaluates: { model: train.model }, run: x, results: rows.csv }\n  gate: { gate: { results: eval, against: { model: digits@1 }, checks: { accuracy: { metric: accuracy, min: 0.5 } } } }\n";

    #[tokio::test]
    async fn gate_reads_no_results_while_waiting_for_champion_evaluation() {
        let stage = TestPeer::new().await;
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
            let store = &stage.ctx.store;
            let step = prepare(
                store,
                RunInState { state: &env.state, run },
                (rule, gate),
                &IMPORTED,
                None,
            );
            assert_eq!(
                awaits_baselines(&env.state, run, (rule, &gate.key)),
                matches!(step, Ok(GateStep::Wait))
            );
            step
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
        let server = TestPeer::new().await;
        let mut env = StateFixture::new();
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
            prepare(
                &server.ctx.store,
                RunInState { state: &env.state, run },
                (rule, gate),
                &IMPORTED,
                None,
            )
            .err()
        };
        assert_eq!(step(["same", "same"]), None);
        assert!(step(["one", "other"]).is_some_and(|reason| reason.contains("input `test`")));
    }
}
