//! The gate controller: reads result rows from the store, evaluates them in a child process, and
//! proposes the verdict.

pub(crate) mod child_process;
mod stored_rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use runyard_leader::expressions::TaskEnv;
use runyard_leader::promotion::promotion;
use runyard_leader::requeue::Requeue;
use runyard_leader::resolve::model_root;
use runyard_leader::{content_key, permissions};
use runyard_pipeline::{ErrorRows, Gate, IfNone, Missing, ModelAt, Stage, StageKind};
use runyard_replication::{ProposalError, StateView};
use runyard_state::entity::{GateVerdict, OutputRoot, ResolvedSource, Run, Task, TaskState};
use runyard_state::{AddReferenceTask, Command, DecideGate, FailTask, State};
use runyard_support::shortened;
use runyard_types::{Cause, Digest, StageName, TaskKey};
use tokio::sync::watch;
use tonic::Status;

use self::child_process::{GateJob, GateJobResult, GateJobRule, GateSideInput, ResultFiles, ask};
use self::stored_rows::{stored, view_with_champion_gate_run};
use super::IDLE;
use super::context::ControllerContext;
use crate::grpc_status::{self, status};

/// Maximum size of one side's rows, in bytes.
const ROWS_BYTES_MAX: u64 = 256 << 20;
/// Number of gates evaluated concurrently. More than one, so that a gate that takes minutes does
/// not block others; but few, because each may use gigabytes of memory.
const TOGETHER_MAX: usize = 2;
/// Minimum interval between checks for new gates while one is being evaluated.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum size of the summary stored in the state. The decision record has the full text.
const SUMMARY_BYTES_MAX: usize = 4 << 10;
/// The name of the output that holds an evaluation's results.
const RESULTS: &str = "results";

pub(super) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let ctx = &ctx;
    let mut changes = ctx.replicated.watch();
    let mut view = ctx.replicated.local_view();
    let (mut under_way, mut steps) = (BTreeSet::new(), FuturesUnordered::new());
    let mut waiting = undecided_gates(&view.state, &under_way).into_iter();
    let mut next = Requeue::OnChange;
    loop {
        while steps.len() < TOGETHER_MAX
            && let Some(key) = waiting.next()
        {
            under_way.insert(key.clone());
            let view = Arc::clone(&view);
            steps.push(async move { (advance(ctx, &view, &key).await, key) });
        }
        tokio::select! {
            // Cancel-safe: unfinished steps stay in the set, and the other branch consumes nothing.
            Some((found, key)) = steps.next() => {
                under_way.remove(&key);
                let found = found.unwrap_or_else(|error| {
                    tracing::warn!(gate = %key, %error, "gate step failed; will retry");
                    Requeue::After(IDLE)
                });
                next = if found == Requeue::OnChange { next } else { found };
            }
            // New gates may have appeared, or waiting ones may now be ready.
            () = next_look(&mut changes), if !steps.is_empty() => {
                view = ctx.replicated.local_view();
                waiting = undecided_gates(&view.state, &under_way).into_iter();
            }
            else => return Ok(next),
        }
    }
}

/// Returns the undecided gates that are not in `under_way`.
fn undecided_gates(state: &State, under_way: &BTreeSet<TaskKey>) -> Vec<TaskKey> {
    let tasks = state.active.iter().filter_map(|key| state.tasks.get(key));
    let open = tasks.filter(|task| state.is_undecided(task) && gate_of(state, task).is_some());
    open.map(|task| task.key.clone()).filter(|key| !under_way.contains(key)).collect()
}

/// Sleeps briefly, then waits for a state change.
async fn next_look(changes: &mut watch::Receiver<u64>) {
    tokio::time::sleep(POLL_INTERVAL).await;
    // Use a timeout, because some gates need rechecking even if nothing changes.
    let _ = tokio::time::timeout(IDLE, changes.changed()).await;
}

/// Advances a gate by one step, unless it has to wait. Returns when to check it again.
async fn advance(
    ctx: &ControllerContext,
    view: &Arc<StateView>,
    key: &TaskKey,
) -> Result<Requeue, Status> {
    let task = view.state.tasks.get(key);
    let found = task.and_then(|task| Some((task, gate_of(&view.state, task)?)));
    let Some((task, (run, gate))) = found else { return Ok(Requeue::OnChange) };
    let known = match view_with_champion_gate_run(ctx, view, &run.project, gate).await {
        Ok(known) => known,
        Err(status) => {
            tracing::debug!(gate = %key, %status, "gate is waiting for the champion's rows");
            return Ok(Requeue::After(IDLE));
        }
    };
    let promotes = gate.promote.is_some() && run.policy.no_promote.is_none();
    let may = if promotes { permissions::check_owner_may_deploy(&view.state, run) } else { Ok(()) };
    // Reading and decoding rows blocks, so keep it off the async runtime's threads.
    let prepared = if let Err(reason) = may {
        Err(reason)
    } else {
        let (ctx, run, gate, task) = (ctx.clone(), run.clone(), gate.clone(), Task::clone(task));
        tokio::task::spawn_blocking(move || prepare(&ctx, &known.state, &run, &gate, &task))
            .await
            .map_err(grpc_status::task_failed("prepare the gate"))?
    };
    let command = match prepared {
        Ok(GateStep::Wait) => return Ok(Requeue::OnChange),
        Ok(GateStep::Reference(command)) => *command,
        Ok(GateStep::Judge(job)) => match ask(&ctx.group.program, job).await {
            // The alias moved during the evaluation. The next pass compares against the new
            // champion.
            Ok(_)
                if baseline_model_root(&ctx.replicated.local_view().state, run, gate)
                    != baseline_model_root(&view.state, run, gate) =>
            {
                return Ok(Requeue::OnChange);
            }
            Ok(answer) => decide(ctx, &view.state, run, gate, key, answer).await?,
            Err(reason) => fail(key, Cause::Error, reason),
        },
        Err(reason) => fail(key, Cause::Failure, reason),
    };
    match ctx.replicated.propose(command).await {
        Err(ProposalError::Refused(refusal)) => {
            tracing::debug!(%refusal, "gate step rejected")
        }
        proposed => drop(proposed.map_err(status)?),
    }
    Ok(Requeue::OnChange)
}

fn fail(task: &TaskKey, cause: Cause, reason: String) -> Command {
    Command::FailTask(FailTask { task: task.clone(), cause, reason })
}

fn gate_of<'a>(state: &'a State, task: &Task) -> Option<(&'a Run, &'a Gate)> {
    let run = state.run(&task.key.project, task.key.run()?)?;
    match &run.pipeline.stage(task.stage.as_ref()?.as_str())?.kind {
        StageKind::Gate(gate) => Some((run, gate)),
        _ => None,
    }
}

/// Returns the root of the model that the gate currently compares against.
fn baseline_model_root(state: &State, run: &Run, gate: &Gate) -> Option<Digest> {
    model_root(state, &run.project, &gate.against.as_ref()?.model).ok()
}

enum GateStep {
    Wait,
    /// The champion must first be scored by this run's evaluation stage.
    Reference(Box<Command>),
    Judge(Box<GateJob>),
}

fn prepare(
    ctx: &ControllerContext,
    state: &State,
    run: &Run,
    gate: &Gate,
    task: &Task,
) -> Result<GateStep, String> {
    let evaluation = run
        .pipeline
        .stage(gate.results.as_str())
        .ok_or_else(|| format!("stage {} not found", gate.results))?;
    let candidates: Vec<&Task> =
        state.stage_tasks(&run.project, &run.name, &gate.results).map(|task| &**task).collect();
    let options = evaluation.results.clone().unwrap_or_default();
    let swapped = evaluation.evaluates.iter().next();
    let first = candidates.first().ok_or_else(|| format!("stage {} has no tasks", gate.results))?;
    // Only check that results exist. Rows are read last, because a gate that waits for its champion
    // is rechecked on every state change.
    candidates.iter().try_for_each(|task| results(task).map(drop))?;
    let champion = match &gate.against {
        None => GateSideLookup::Nothing,
        Some(against) => match model_root(state, &run.project, &against.model) {
            Err((_, reason)) if against.if_none == IfNone::Block => return Err(reason),
            Err(_) => GateSideLookup::Nothing,
            Ok(root) => {
                let side = |evaluation_key, files| {
                    GateSideLookup::Side(GateSideInput {
                        label: label_of(state, run, against),
                        model: root.to_string(),
                        evaluation_key,
                        files,
                    })
                };
                let stored = against
                    .stored_allow
                    .then(|| stored(ctx, state, &run.project, &against.model))
                    .flatten();
                match (stored, swapped) {
                    (Some((key, files)), _) => side(key, files),
                    (None, None) => {
                        return Err(format!(
                            "stage {} has no model input to swap; add `evaluates:` so that it can evaluate {}",
                            gate.results, against.model
                        ));
                    }
                    (None, Some(input)) => {
                        match reference(ctx, state, run, evaluation, input.as_str(), root)? {
                            ReferenceLookup::Wait => return Ok(GateStep::Wait),
                            ReferenceLookup::Add(command) => {
                                return Ok(GateStep::Reference(Box::new(command)));
                            }
                            ReferenceLookup::Broken(reason) => GateSideLookup::Broken(reason),
                            ReferenceLookup::Rows(key, files) => side(key, files),
                        }
                    }
                }
            }
        },
    };
    let candidate = GateSideInput {
        label: format!("{}", run.name),
        model: swapped.and_then(|input| input_root(first, input.as_str())).unwrap_or_default(),
        evaluation_key: evaluation_key(
            ctx,
            state,
            run,
            evaluation,
            first,
            swapped.map(runyard_types::Name::as_str),
        )?,
        files: rows(ctx, &candidates)?,
    };
    Ok(GateStep::Judge(Box::new(GateJob {
        rule: GateJobRule::of(gate),
        id: options.id.clone(),
        error_rows: match options.error_rows {
            ErrorRows::Zero => "zero",
            ErrorRows::Drop => "drop",
            ErrorRows::Fail => "fail",
        }
        .to_owned(),
        missing_at_most: match options.missing {
            Missing::CannotTest => None,
            Missing::Drop { at_most } => Some(at_most),
        },
        candidate,
        champion: match champion {
            GateSideLookup::Side(side) => Some(Ok(side)),
            GateSideLookup::Broken(reason) => Some(Err(reason)),
            GateSideLookup::Nothing => None,
        },
        // Seed from the task key, so that the same gate of the same run draws the same resamples.
        seed: u64::from_le_bytes(digest_prefix_bytes(&Digest::of(task.key.to_string().as_bytes()))),
        set_uses: uses(state, run, task),
    })))
}

enum GateSideLookup {
    Nothing,
    Side(GateSideInput),
    Broken(String),
}

fn digest_prefix_bytes(digest: &Digest) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&digest.as_bytes()[..8]);
    bytes
}

fn label_of(state: &State, run: &Run, against: &runyard_pipeline::Against) -> String {
    match &against.model.at {
        ModelAt::Version(number) => format!("{}@{number}", against.model.name),
        ModelAt::Alias(alias) => state
            .model(&run.project, &against.model.name)
            .and_then(|model| model.aliases.get(alias))
            .map_or_else(
                || against.model.to_string(),
                |found| format!("{}@{}", against.model.name, found.version),
            ),
    }
}

/// Returns how many times this gate of this pipeline has been evaluated before.
fn uses(state: &State, run: &Run, task: &Task) -> u32 {
    let count = state
        .tasks
        .values()
        // Re-evaluating the same gate task counts only once.
        .filter(|other| other.gate.is_some() && other.stage == task.stage && other.key != task.key)
        .filter(|other| {
            let pipeline = other.key.run().map(|name| &name.pipeline);
            other.key.project == run.project && pipeline == Some(&run.name.pipeline)
        })
        .count();
    let archive = state.archives.get(&run.project);
    let before = archive.zip(task.stage.as_ref());
    let before = before.map_or(0, |(past, stage)| past.judged(&run.name.pipeline, stage));
    u32::try_from(count).unwrap_or(u32::MAX).saturating_add(before)
}

fn input_root(task: &Task, input: &str) -> Option<String> {
    task.inputs.iter().find(|own| own.name == input).and_then(|own| match &own.source {
        ResolvedSource::Tree(root) => Some(root.to_string()),
        ResolvedSource::Mount { .. } | ResolvedSource::Image(_) => None,
    })
}

/// Returns the key that identifies the test: the evaluation's content key without the swapped model
/// input.
fn evaluation_key(
    ctx: &ControllerContext,
    state: &State,
    run: &Run,
    stage: &Stage,
    task: &Task,
    swapped: Option<&str>,
) -> Result<String, String> {
    let code = match run.code_root {
        Some(root) => content_key::code_files(&ctx.store, &run.project, root, stage)
            .map_err(|error| format!("failed to read the code snapshot: {error}"))?,
        None => BTreeMap::new(),
    };
    let env = TaskEnv { state, run, stage, task }.variables()?;
    let mut inputs: Vec<_> =
        task.inputs.iter().filter(|input| Some(input.name.as_str()) != swapped).cloned().collect();
    for input in &mut inputs {
        // Ignore mount fingerprints, which may be unknown for one side. The rows show whether the
        // examples are the same.
        if let ResolvedSource::Mount { found, .. } = &mut input.source {
            *found = None;
        }
    }
    Ok(content_key::components(run, stage, task, &inputs, &env, &code).key().to_string())
}

enum ReferenceLookup {
    Wait,
    Add(Command),
    Broken(String),
    Rows(String, ResultFiles),
}

/// Gets the champion's rows under this run's evaluation, by adding a reference task that is either
/// restored from the cache or run.
fn reference(
    ctx: &ControllerContext,
    state: &State,
    run: &Run,
    evaluation: &Stage,
    input: &str,
    root: Digest,
) -> Result<ReferenceLookup, String> {
    if evaluation.matrix.is_some() {
        return Ok(ReferenceLookup::Broken(format!(
            "stage {} has a matrix, but only a stage without one can evaluate a champion; do the comparison \
             within one task",
            evaluation.name
        )));
    }
    let Some(task) = reference_task(state, run, evaluation, input, root) else {
        let number = added(run).count() + 1;
        let suffix = if number == 1 { "champion".to_owned() } else { format!("champion-{number}") };
        let name = StageName::new(&format!("{}.{suffix}", evaluation.name))
            .map_err(|error| error.to_string())?;
        return Ok(ReferenceLookup::Add(Command::AddReferenceTask(AddReferenceTask {
            project: run.project.clone(),
            run: run.name.clone(),
            stage: evaluation.name.clone(),
            name,
            input: input.to_owned(),
            root,
        })));
    };
    match task.state {
        TaskState::Waiting | TaskState::Queued | TaskState::Active => Ok(ReferenceLookup::Wait),
        TaskState::Succeeded => {
            let key = evaluation_key(ctx, state, run, evaluation, task, Some(input))?;
            Ok(ReferenceLookup::Rows(key, rows(ctx, &[task])?))
        }
        TaskState::Failed | TaskState::Error | TaskState::Cancelled | TaskState::Skipped => {
            Ok(ReferenceLookup::Broken(format!(
                "failed to evaluate the champion ({}): {}; see `runyard logs {}`",
                task.state.as_str(),
                task.reason,
                task.key
            )))
        }
    }
}

/// Returns the stages that gates have added to `run`.
fn added(run: &Run) -> impl Iterator<Item = &StageName> {
    run.stages.keys().filter(|stage| run.pipeline.stage(stage.as_str()).is_none())
}

/// Finds the reference task that evaluates the model `root`. It matches by model rather than by
/// name, because the alias may have moved since an earlier task was added.
fn reference_task<'a>(
    state: &'a State,
    run: &Run,
    evaluation: &Stage,
    input: &str,
    root: Digest,
) -> Option<&'a Task> {
    let tasks = added(run).flat_map(|stage| state.stage_tasks(&run.project, &run.name, stage));
    tasks.map(|task| &**task).find(|task| {
        let variant = task.variant.as_deref();
        task.stage.as_ref() == Some(&evaluation.name)
            && variant.is_some_and(|(swapped, model)| swapped == input && *model == root)
    })
}

fn results(task: &Task) -> Result<&OutputRoot, String> {
    task.result.outputs.get(RESULTS).ok_or_else(|| {
        format!("{} produced no results; write rows to $RUNYARD_RESULTS/ or list the files in `results:`", task.key)
    })
}

/// Reads the result files of `tasks`.
pub(super) fn rows(ctx: &ControllerContext, tasks: &[&Task]) -> Result<ResultFiles, String> {
    let mut files = Vec::new();
    let mut left = ROWS_BYTES_MAX;
    for task in tasks {
        let output = results(task)?;
        let source = ctx.store.source(&task.key.project);
        let tree =
            ctx.store.tree(&task.key.project, output.root).map_err(|error| error.to_string())?;
        for file in &tree.files {
            let bytes = runyard_blobs::tree::read_file(&source, file, left)
                .map_err(|error| format!("results of {}: {}: {error}", task.key, file.path))?;
            left -= bytes.len() as u64;
            files.push((file.path.to_string(), bytes));
        }
    }
    Ok(files)
}

async fn decide(
    ctx: &ControllerContext,
    state: &State,
    run: &Run,
    gate: &Gate,
    key: &TaskKey,
    answer: GateJobResult,
) -> Result<Command, Status> {
    let store = ctx.store.clone();
    let project = key.project.clone();
    let record = tokio::task::spawn_blocking(move || store.put_blob(&project, answer.record))
        .await
        .map_err(grpc_status::task_failed("store the decision record"))?
        .map_err(grpc_status::shared_store)?;
    let verdict = match answer.verdict.as_str() {
        "pass" => GateVerdict::Pass,
        "fail" => GateVerdict::Fail,
        "inconclusive" => GateVerdict::Inconclusive,
        _ => GateVerdict::CannotTest,
    };
    let promote = match promotion(state, run, gate) {
        Ok(promote) => promote,
        Err(reason) => return Ok(fail(key, Cause::Failure, reason)),
    };
    Ok(Command::DecideGate(Box::new(DecideGate {
        task: key.clone(),
        verdict,
        record,
        summary: shortened(&answer.summary, SUMMARY_BYTES_MAX),
        inconclusive: gate.inconclusive,
        promote,
        champion: state.champion_of(key),
    })))
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::{GateDecision, GateOutcome};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::ProjectName;

    use super::*;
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
        env.work("digits-1/eval", "n1", RESULTS);
        let step = |env: &StateFixture| {
            let gate = &env.state.tasks[&task("digits-1/gate")];
            let (run, rule) = gate_of(&env.state, gate).expect("a gate");
            prepare(&stage.ctx.controller_context(), &env.state, run, rule, gate)
        };
        let Ok(GateStep::Reference(command)) = step(&env) else {
            panic!("the champion has no rows")
        };
        env.ok(*command);
        assert!(matches!(step(&env), Ok(GateStep::Wait)), "its evaluation has not begun");
        env.work("digits-1/eval.champion", "n1", RESULTS);
        assert!(step(&env).is_err(), "now they are read");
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
        };
        for key in [task("digits-1/gate"), TaskKey { project: other, ..task("digits-1/gate") }] {
            let gate = env.state.tasks.get_mut(&key).map(Arc::make_mut).expect("a gate");
            gate.gate = Some(Box::new(judged.clone()));
        }
        let gate = &env.state.tasks[&task("digits-2/gate")];
        let (run, _) = gate_of(&env.state, gate).expect("a gate");
        assert_eq!(uses(&env.state, run, gate), 1);
    }

    #[test]
    fn champion_reference_task_is_matched_by_model_digest() {
        let mut env = StateFixture::new();
        env.submit(
            "version: 1\nname: digits\nstages:\n  train: { run: 'true', outputs: { model: { path: out, type: model } } }\n  eval: { evaluates: { model: train.model }, run: 'true', results: rows.csv }\n",
        );
        let roots = [b"first", b"other"].map(|bytes| Digest::of(bytes));
        let reference = |name: &str, root| {
            Command::AddReferenceTask(AddReferenceTask {
                project: runyard_types::ProjectName::default_project(),
                run: "digits-1".parse().expect("a run"),
                stage: "eval".parse().expect("a stage"),
                name: name.parse().expect("a stage"),
                input: "model".into(),
                root,
            })
        };
        let found = |env: &StateFixture, input: &str, root| {
            let run = "digits-1".parse().expect("a run");
            let project = runyard_types::ProjectName::default_project();
            let run = env.state.run(&project, &run).expect("it is there");
            let evaluation = run.pipeline.stage("eval").expect("it is there");
            reference_task(&env.state, run, evaluation, input, root)
                .map(|task| task.key.to_string())
        };
        assert_eq!(found(&env, "model", roots[0]), None);
        env.ok(reference("eval.champion", roots[0]));
        assert_eq!(found(&env, "model", roots[0]).as_deref(), Some("digits-1/eval.champion"));
        // The alias has moved, so the previous champion's rows do not apply.
        assert_eq!(found(&env, "model", roots[1]), None);
        assert_eq!(found(&env, "tokenizer", roots[0]), None);
        env.ok(reference("eval.champion-2", roots[1]));
        assert_eq!(found(&env, "model", roots[1]).as_deref(), Some("digits-1/eval.champion-2"));
        assert_eq!(found(&env, "model", roots[0]).as_deref(), Some("digits-1/eval.champion"));
    }
}
