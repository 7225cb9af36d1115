//! Predicts which stages of a submission would be restored from the cache.
//!
//! The submission is applied to a copy of the state and resolved by the same code as a real one.
//! Nothing is proposed or persisted.

use std::collections::BTreeMap;

use runyard_controllers::resolve::{UncheckedResult, dry_run};
use runyard_controllers::sweep::ProjectSweepStore;
use runyard_leader::sweep::{advance_sweep, summarize_sweep};
use runyard_pipeline::ApproverRole;
use runyard_proto::v1::SubmitRequest;
use runyard_requests::grpc_status::{self, refusal_status};
use runyard_state::entity::{Run, TaskState};
use runyard_state::{
    Command, CommandReply, DecideStage, EntryTimestamp, IdempotencyKey, Resolution, ResolveTasks,
    State,
};
use runyard_support::wall_ms;
use runyard_types::{Digest, DurationMs, StageName, TaskKey, Uid};
use tonic::Status;

use crate::api::runs::submit::ValidatedSubmission;
use crate::context::ServerContext;

/// The predicted cache results of a submission.
#[derive(Debug, Default)]
pub(crate) struct CachePrediction {
    pub(crate) stages: BTreeMap<StageName, StagePrediction>,
    pub(crate) warnings: Vec<String>,
    /// The version that each `dataset://` and `model://` input would have.
    pub(crate) pinned: BTreeMap<String, u64>,
    /// The number of shards of each stage with `for-each` whose input is known.
    pub(crate) shards: BTreeMap<StageName, u32>,
}

/// The predicted cache result of a stage.
#[derive(Debug, Default)]
pub(crate) struct StagePrediction {
    /// Whether all of the stage's tasks would be restored from the cache.
    pub(crate) cached: bool,
    pub(crate) reason: String,
}

impl StagePrediction {
    /// Adds that the stage would first wait for `role`, if there is one.
    fn after_approval(self, role: Option<ApproverRole>) -> Self {
        let Some(role) = role.map(ApproverRole::as_str) else { return self };
        let separator = if self.reason.is_empty() { "" } else { "; " };
        let reason =
            format!("waits for `runyard approve` by the {role} role{separator}{}", self.reason);
        Self { reason, ..self }
    }
}

/// The number of a stage's tasks with each resolution.
#[derive(Debug, Default)]
struct StageOutcomeCounts {
    restored: OutcomeCount,
    queued: OutcomeCount,
    skipped: OutcomeCount,
    failed: OutcomeCount,
    /// Tasks that the coordinator runs itself, such as gates.
    on_coordinator: u32,
}

#[derive(Debug, Default)]
struct OutcomeCount {
    tasks: u32,
    /// The reason of the first of these tasks.
    reason: String,
}

pub(crate) fn predict(
    ctx: &ServerContext,
    state: &State,
    raft_index: u64,
    submission: &ValidatedSubmission,
    request: &SubmitRequest,
    unchecked: UncheckedResult,
) -> Result<CachePrediction, Status> {
    // Cloning is O(1): entities are shared.
    let mut state = state.clone();
    let mut applier = DryRun { raft_index };

    let key = Uid::parse(&ulid::Ulid::generate().to_string())
        .ok_or_else(|| Status::internal("failed to parse a generated ULID"))?;
    let idempotency =
        IdempotencyKey { principal: "plan".to_owned(), key, request: Digest::of(b"plan") };
    let git = request.git.clone().unwrap_or_default();
    let command =
        submission.clone().into_command(idempotency, git, request.no_cache, request.priority);

    let name = match applier.apply(&mut state, Command::SubmitRun(Box::new(command))) {
        Ok(CommandReply::Run { name, .. }) => name,
        Ok(reply) => return Err(grpc_status::unexpected_reply("plan the run", &reply)),
        Err(refusal) => {
            // The pipeline file is not at fault, so warn and continue the plan without cache
            // predictions.
            let status = refusal_status(&refusal);
            let warning = format!("the run would be rejected now: {}", status.message());
            return Ok(CachePrediction { warnings: vec![warning], ..CachePrediction::default() });
        }
    };

    let mut counts_by_stage: BTreeMap<StageName, StageOutcomeCounts> = BTreeMap::new();
    let mut shards = BTreeMap::new();
    let sweep_store =
        ProjectSweepStore::for_plan(&ctx.store, &submission.project, &submission.code_files);
    // Each round resolves at least one task or advances a sweep, or is the last.
    while let Some(run) = state.run(&submission.project, &name).cloned() {
        let items =
            dry_run(&ctx.controller_context(), &state, &run, &submission.code_files, unchecked);
        if items.is_empty() {
            let step = sweep_step(ctx, &state, &run, &sweep_store);
            if step.is_some_and(|step| applier.apply(&mut state, step).is_ok()) {
                continue;
            }
            break;
        }

        for (task, resolution) in &items {
            if let (Resolution::Expand { shards: all, .. }, Some(stage)) =
                (resolution, stage_of(task))
            {
                shards.insert(stage.clone(), all.len() as u32);
            }
            // Do not count the task that begins a sweep: its trials decide whether it is cached.
            let is_sweep = state.tasks.get(task).is_some_and(|task| task.sweep().is_some());
            let is_counted = !(is_sweep && matches!(resolution, Resolution::Begin { .. }));
            if is_counted && let Some(stage) = stage_of(task) {
                counts_by_stage.entry(stage.clone()).or_default().count(resolution);
            }
        }

        match applier.apply(&mut state, Command::ResolveTasks(ResolveTasks { items })) {
            Ok(CommandReply::Items(results)) if results.iter().any(Result::is_ok) => {}
            _ => break,
        }
        applier
            .approve_waiting_stages(&mut state, &run)
            .map_err(|refusal| refusal_status(&refusal))?;
    }

    let run = state.run(&submission.project, &name);
    let stages = submission
        .pipeline
        .stages
        .iter()
        .map(|stage| {
            if let Some(reused) = submission.policy.reused_stage(&stage.name) {
                let reason = format!("reused from {}", reused.run);
                return (stage.name.clone(), StagePrediction { cached: true, reason });
            }

            let prediction = match counts_by_stage.get(&stage.name) {
                Some(counts) => counts.prediction(),
                None => StagePrediction {
                    cached: false,
                    reason: run
                        .map_or_else(String::new, |run| describe_pending_needs(run, &stage.name)),
                },
            };
            let prediction = run
                .and_then(|run| sweep_prediction(&state, run, &stage.name))
                .unwrap_or(prediction);
            let is_skipped =
                counts_by_stage.get(&stage.name).is_some_and(|counts| counts.skipped.tasks > 0);
            let prediction =
                if is_skipped { prediction } else { prediction.after_approval(stage.approval) };
            (stage.name.clone(), prediction)
        })
        .collect();

    let pins = state.run(&submission.project, &name).into_iter().flat_map(|run| &run.pinned);
    let pinned = pins.map(|(source, pin)| (source.clone(), pin.number)).collect();
    Ok(CachePrediction { stages, warnings: Vec::new(), pinned, shards })
}

/// Returns the next step of one of the run's sweeps whose trials so far are all cached.
fn sweep_step(
    ctx: &ServerContext,
    state: &State,
    run: &Run,
    store: &ProjectSweepStore,
) -> Option<Command> {
    let cached_stages =
        run.stages.iter().filter(|(_, progress)| progress.active > 0 && progress.queued == 0);
    let mut tasks = cached_stages
        .filter_map(|(stage, _)| state.stage_tasks(&run.project, &run.name, stage).next());
    tasks.find_map(|task| advance_sweep(&ctx.soft_state, state, task, state.clock.wall, store))
}

/// Returns the prediction for a sweep that has begun, or `None` if that of its tasks applies.
fn sweep_prediction(state: &State, run: &Run, stage: &StageName) -> Option<StagePrediction> {
    let summary = summarize_sweep(state, run, stage, state.clock.wall)?;
    let restored = summary.trials.iter().filter(|trial| trial.task.cached).count();

    let (cached, reason) = match summary.task.state {
        TaskState::Succeeded => (true, format!("all {restored} trials are cached")),
        TaskState::Failed | TaskState::Error => {
            (false, format!("would fail: {}", summary.task.reason))
        }
        TaskState::Active if summary.trials.is_empty() => {
            (false, "it starts with an archived sweep, which a plan does not read".to_owned())
        }
        TaskState::Active if restored > 0 => (
            false,
            format!("at least {restored} of {} trials from the cache", summary.sweep.trials_max),
        ),
        _ => return None,
    };
    Some(StagePrediction { cached, reason })
}

fn stage_of(task: &TaskKey) -> Option<&StageName> {
    match &task.parent {
        runyard_types::Parent::Stage { stage, .. } => Some(stage),
        runyard_types::Parent::Revision { .. } => None,
    }
}

/// Explains why a stage's result cannot be predicted yet.
fn describe_pending_needs(run: &Run, stage: &StageName) -> String {
    let Some(stage) = run.pipeline.stage(stage.as_str()) else { return String::new() };
    if let Some(reason) = run.holdout_skip_reason(stage) {
        return format!("would be skipped: {reason}");
    }

    let needs: Vec<String> = stage
        .needs
        .iter()
        .filter(|need| run.stages.get(*need).is_some_and(|progress| !progress.is_final()))
        .map(ToString::to_string)
        .collect();
    if needs.is_empty() {
        String::new()
    } else {
        format!("depends on the results of {}", needs.join(", "))
    }
}

/// Applies commands to the copy of the state.
struct DryRun {
    raft_index: u64,
}

impl DryRun {
    /// Gives the approvals that the run waits for, so that the plan shows what follows them.
    fn approve_waiting_stages(
        &mut self,
        state: &mut State,
        run: &Run,
    ) -> Result<(), runyard_state::CommandError> {
        let Some(run) = state.run(&run.project, &run.name).cloned() else { return Ok(()) };
        for stage in run.stages_awaiting_approval() {
            let decision = DecideStage {
                project: run.project.clone(),
                run: run.name.clone(),
                stage: stage.clone(),
                approve: true,
                principal: run.principal.clone(),
                reason: "assumed by the plan".to_owned(),
            };
            self.apply(state, Command::DecideStage(decision))?;
        }
        Ok(())
    }

    fn apply(
        &mut self,
        state: &mut State,
        command: Command,
    ) -> Result<CommandReply, runyard_state::CommandError> {
        self.raft_index += 1;
        let wall = runyard_types::TimestampMs(wall_ms()).max(state.clock.wall);
        let at = EntryTimestamp { wall, delta: DurationMs::ZERO };
        state.apply(self.raft_index, at, command).outcome
    }
}

impl StageOutcomeCounts {
    fn count(&mut self, resolution: &Resolution) {
        let (outcome, reason) = match resolution {
            Resolution::Restore { reason, .. } => (&mut self.restored, reason),
            Resolution::Queue { reason, .. } => (&mut self.queued, reason),
            Resolution::Skip { reason } => (&mut self.skipped, reason),
            Resolution::Fail { reason, .. } => (&mut self.failed, reason),
            Resolution::RequestApproval | Resolution::WaiveApproval | Resolution::Expand { .. } => {
                return;
            }
            Resolution::Begin { .. } => {
                self.on_coordinator += 1;
                return;
            }
        };

        if outcome.tasks == 0 {
            outcome.reason.clone_from(reason);
        }
        outcome.tasks += 1;
    }

    fn prediction(&self) -> StagePrediction {
        let Self { restored, queued, skipped, failed, on_coordinator } = self;
        let total = restored.tasks + queued.tasks + skipped.tasks + failed.tasks + on_coordinator;
        if restored.tasks == total {
            return StagePrediction { cached: true, reason: restored.reason.clone() };
        }

        let mut parts = Vec::new();
        if restored.tasks > 0 {
            parts.push(format!("{} of {total} from the cache", restored.tasks));
        }
        if queued.tasks > 0 {
            parts.push(queued.reason.clone());
        }
        if skipped.tasks > 0 {
            parts.push(format!("would be skipped: {}", skipped.reason));
        }
        if failed.tasks > 0 {
            parts.push(format!("would fail: {}", failed.reason));
        }
        StagePrediction { cached: false, reason: parts.join("; ") }
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::Cause;

    use super::*;

    fn queue(reason: &str) -> Resolution {
        Resolution::Queue {
            content_key: None,
            inputs: Vec::new(),
            env: BTreeMap::new(),
            reason: reason.to_owned(),
        }
    }

    fn restore() -> Resolution {
        Resolution::Restore {
            content_key: Digest::of(b"k"),
            inputs: Vec::new(),
            result: Default::default(),
            reason: "nothing has changed since d-1/a.1".to_owned(),
        }
    }

    #[test]
    fn stage_prediction_summarizes_task_resolutions() {
        let prediction = |resolutions: &[Resolution]| {
            let mut counters = StageOutcomeCounts::default();
            resolutions.iter().for_each(|resolution| counters.count(resolution));
            let stage = counters.prediction();
            (stage.cached, stage.reason)
        };
        assert_eq!(
            prediction(&[restore()]),
            (true, "nothing has changed since d-1/a.1".to_owned())
        );
        assert_eq!(
            prediction(&[restore(), queue("changed: file a.py"), queue("x")]),
            (false, "1 of 3 from the cache; changed: file a.py".to_owned())
        );
        let fail = Resolution::Fail { cause: Cause::Failure, reason: "there is no model".into() };
        assert_eq!(prediction(&[fail]), (false, "would fail: there is no model".to_owned()));
    }
}
