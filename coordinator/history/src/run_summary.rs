//! Converts a run to the summary that run lists show and the read model stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_pipeline_model::{Stage, StageKind, StageRole};
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{
    Attempt, GateDecision, GateVerdict, ResourceUsage, Run, RunState, Task, TaskState, TriggerEvent,
};
use runyard_types::FrozenText;
use runyard_types::states::ReasonKind;
use runyard_types::{ProjectName, StageName};

use crate::gate_results::gate_result;
use crate::run_outcome::run_outcome;
use crate::run_trigger::{trigger_view, waiting_for};
use crate::stage_approval::{approval_view, describe_awaited_approval};

/// Maximum length of the command in a run's summary.
const COMMAND_CHARS_MAX: usize = 300;

/// Returns a run's summary for listings, without its tasks.
pub fn run_summary(state: &State, run: &Run) -> v1::Run {
    let mut view = run_base(state, run);
    view.waiting_for = waiting_for(state, run);
    if view.reason.is_empty() && !view.waiting_for.is_empty() {
        view.reason = format!("waiting for {}", view.waiting_for);
    }
    if view.reason.is_empty() {
        view.reason = describe_hang(state, run).unwrap_or_else(|| describe_idle_stages(state, run));
    }

    for stage in &run.pipeline.stages {
        let stage_view = stage_base(run, &stage.name, stage.kind.noun(), &stage.needs);
        let queued = run.stages.get(&stage.name).map_or(0, |progress| progress.queued);
        let waiting_gate = describe_waiting_gate(state, run, stage);
        let reason_kind =
            if waiting_gate.is_some() { ReasonKind::AwaitsApprover.into() } else { String::new() };
        let reason = describe_awaited_approval(run, &stage.name)
            .or(waiting_gate)
            .or_else(|| describe_held_rollout(state, run, stage))
            .unwrap_or_else(|| describe_queued_tasks(queued));
        view.stages.extend(stage_view.map(|stage_view| v1::Stage {
            reason,
            reason_kind,
            ..stage_view
        }));
    }

    if view.reason.is_empty() {
        let waiting_stages = view.stages.iter().filter(|stage| !stage.reason.is_empty());
        let wait_reasons: Vec<String> =
            waiting_stages.map(|stage| format!("{}: {}", stage.name, stage.reason)).collect();
        view.reason = wait_reasons.join(", ");
    }
    if view.reason.is_empty() && is_scheduled(run) && is_wholly_cached(run) {
        view.reason =
            "all from the cache; a stage that fetches new data needs `cache: false`".to_owned();
    }

    add_usage_and_cost(&mut view, state, run);
    with_reason_label(view)
}

/// `view` must have its stages.
pub fn with_reason_label(view: v1::Run) -> v1::Run {
    v1::Run { reason_label: view.describe_rejection().unwrap_or_default(), ..view }
}

/// Returns whether `task` is a gate that waits for a person.
pub fn awaits_approver(task: &Task) -> bool {
    task.state == TaskState::Active
        && task.gate.as_ref().is_some_and(|gate| gate.decision == GateDecision::Waiting)
}

fn is_scheduled(run: &Run) -> bool {
    run.policy
        .automatic_trigger()
        .is_some_and(|it| matches!(it.event, TriggerEvent::Schedule { .. }))
}

/// Returns whether the run has succeeded without running any of its own commands. This needs no task,
/// so it also works for an archived run.
fn is_wholly_cached(run: &Run) -> bool {
    let commands = run
        .pipeline
        .user_stages()
        .filter(|stage| !matches!(stage.role(), StageRole::Gate | StageRole::Deploy));
    let stages = Vec::from_iter(commands.filter_map(|stage| run.stages.get(&stage.name)));
    run.state == RunState::Succeeded
        && stages.iter().any(|stage| stage.succeeded > 0)
        && stages.iter().all(|stage| {
            stage.recent_durations_ms.is_empty() && stage.spent == ResourceUsage::default()
        })
}

/// Returns the summary of a run that has left the state with its `tasks`.
pub(crate) fn archived_run_summary(run: &Run, tasks: &[Arc<Task>]) -> v1::Run {
    let first_task = |stage: &StageName| {
        tasks.iter().find(|task| task.stage.as_ref() == Some(stage)).map(Arc::as_ref)
    };

    // Only these fields need tasks: a finished run's cost is recorded in its stages.
    let summary = run_summary(&State::default(), run);
    let gate = gate_result(run, first_task);
    let earlier_ms = time_before_retry_ms(run, tasks.iter());
    v1::Run { outcome: run_outcome(run, first_task).to_owned(), gate, earlier_ms, ..summary }
}

/// Returns for how long any attempt ran before the last retry. The pause until a retry does not count.
fn time_before_retry_ms<'a>(run: &Run, tasks: impl Iterator<Item = &'a Arc<Task>>) -> u64 {
    if run.retries == 0 {
        return 0;
    }

    let mut periods: Vec<(u64, u64)> = tasks
        .flat_map(|task| task.attempts.iter())
        .filter(|attempt| run.started_at.is_none_or(|retried_at| attempt.placed_at < retried_at))
        .filter_map(|attempt| Some((attempt.placed_at.0, attempt.ended_at?.0)))
        .collect();
    periods.sort_unstable();

    let (mut total_ms, mut counted_to_ms) = (0_u64, 0_u64);
    for (from_ms, to_ms) in periods {
        total_ms += to_ms.saturating_sub(from_ms.max(counted_to_ms));
        counted_to_ms = counted_to_ms.max(to_ms);
    }
    total_ms
}

/// Adds the current title, the tags and the label of the reason to the stored summary of an archived run.
pub fn with_labels(state: &State, summary: v1::Run) -> v1::Run {
    let key = ProjectName::new(&summary.project).ok().zip(summary.name.parse().ok());
    let labels = key.and_then(|(project, name)| state.labels_of(&project, &name));
    let labels = labels.cloned().unwrap_or_default();
    with_reason_label(v1::Run { title: labels.title, tags: labels.tags, ..summary })
}

/// Describes the wait if `stage` is a gate that is waiting for manual approval.
fn describe_waiting_gate(state: &State, run: &Run, stage: &Stage) -> Option<String> {
    let StageKind::Gate(_) = stage.kind else { return None };
    let task = state
        .stage_tasks(&run.project, &run.name, &stage.name)
        .find(|task| awaits_approver(task))?;
    let gate = task.gate.as_ref()?;

    Some(match gate.verdict {
        GateVerdict::Inconclusive if gate.objections.is_empty() => {
            "waiting for approval".to_owned()
        }
        // The task's reason names the release policy's objections and the remedy.
        _ => format!("waiting for approval: {}", task.reason),
    })
}

/// Describes the wait if `stage` has a rollout that waits for a user or for evidence.
fn describe_held_rollout(state: &State, run: &Run, stage: &Stage) -> Option<String> {
    let StageKind::Deploy(deploy) = &stage.kind else { return None };
    let task = state.stage_tasks(&run.project, &run.name, &stage.name).next()?;
    let revision = state.deployment(&run.project, &deploy.name)?.rolling_revision()?;

    let progress = &revision.progress;
    let is_held = progress.paused_by.is_some()
        || progress.awaits_approval
        || progress.missing_evidence.is_some();
    (is_held && task.revision == Some(revision.number)).then(|| task.reason.clone())
}

/// Describes how many of a stage's tasks are queued, which the stage's state does not show. Empty
/// if none are.
fn describe_queued_tasks(count: u32) -> String {
    match count {
        0 => String::new(),
        1 => "1 task queued".to_owned(),
        _ => format!("{count} tasks queued"),
    }
}

/// Returns the fields that a run's summary and its detailed view share.
pub fn run_base(state: &State, run: &Run) -> v1::Run {
    let first_task = |stage: &StageName| {
        state.stage_tasks(&run.project, &run.name, stage).next().map(Arc::as_ref)
    };
    let git = &run.git;
    let labels = state.labels_of(&run.project, &run.name).cloned().unwrap_or_default();

    v1::Run {
        project: run.project.to_string(),
        name: run.name.to_string(),
        uid: run.uid.to_string(),
        title: labels.title,
        tags: labels.tags,
        command: adhoc_command(run).unwrap_or_default(),
        pipeline: run.name.pipeline.to_string(),
        state: run.state.as_str().to_owned(),
        created_ms: run.created_at.0,
        started_ms: run.started_at.map_or(0, |at| at.0),
        ended_ms: run.ended_at.map_or(0, |at| at.0),
        earlier_ms: time_before_retry_ms(run, state.tasks_of(run)),
        task_groups: Vec::new(),
        still_serving: Vec::new(),
        alias_warnings: run
            .alias_moves
            .values()
            .filter_map(|alias_move| alias_move.warning.clone())
            .collect(),
        outcome: run_outcome(run, first_task).to_owned(),
        reason_label: String::new(),
        awaits_person: state.awaits_person(run),
        git: Some(v1::Git {
            commit: git.commit.clone(),
            branch: git.branch.clone(),
            author: git.author.clone(),
            subject: git.subject.clone(),
            dirty: git.dirty,
            remote: git.remote.clone(),
            tag: git.tag.clone(),
        }),
        params: run.params.clone(),
        principal: run.principal.clone(),
        stages: Vec::new(),
        device_ms: 0,
        cpu_ms: 0,
        energy_joules: None,
        cost_micros: BTreeMap::new(),
        code_root: run.code_root.map(|root| root.to_string()).unwrap_or_default(),
        code_expired: None,
        reason: run.cancelled.clone().unwrap_or_else(|| describe_failure(run)),
        again: run.resubmits.as_ref().map(ToString::to_string).unwrap_or_default(),
        resumed_from: run.policy.resumes.as_ref().map(|it| it.run.to_string()).unwrap_or_default(),
        reuses: run.policy.reuses.as_ref().map(|it| it.run.to_string()).unwrap_or_default(),
        reuse_command: String::new(),
        resume_command: String::new(),
        repeats: (run.policy.manual.as_ref())
            .and_then(|manual| Some(manual.repeats.as_ref()?.to_string()))
            .unwrap_or_default(),
        start_warnings: run.policy.manual.iter().flat_map(|it| it.warnings.clone()).collect(),
        gate: gate_result(run, first_task),
        trigger: trigger_view(run),
        pinned: run.pinned.iter().map(|(source, pin)| (source.clone(), pin.number)).collect(),
        // What became of each output that has `register:`.
        registered: run
            .registered
            .iter()
            .map(|(name, version)| (name.clone(), version.to_string()))
            .collect(),
        // Why the run may not promote or deploy. Empty if it may.
        no_promote: run.policy.no_promote.clone().unwrap_or_default(),
        experiment: run.policy.experiment_code().unwrap_or_default(),
        waiting_for: String::new(),
    }
}

/// Returns the shortened command of a run that `run -- COMMAND` has submitted.
fn adhoc_command(run: &Run) -> Option<String> {
    let mut stages = run.pipeline.user_stages();
    let stage = stages.next().filter(|stage| stage.role() == StageRole::AdHoc)?;
    if stages.next().is_some() || run.policy.trigger.is_some() {
        return None;
    }

    let script = stage.run.as_deref()?;
    // On a workstation, the CLI adds a first line for the editable packages of the active environment.
    let command = match script.split_once('\n') {
        Some((first, rest)) if first.starts_with("export PYTHONPATH=\"$PWD\"") => rest,
        _ => script,
    };
    Some(runyard_text::shorten(command.trim(), COMMAND_CHARS_MAX))
}

/// Returns the fields that a stage's summary and its detailed view share.
pub fn stage_base(
    run: &Run,
    name: &StageName,
    kind: &str,
    needs: &[StageName],
) -> Option<v1::Stage> {
    let progress = run.stages.get(name)?;
    let deployment = match run.pipeline.stage(name.as_str()).map(|stage| &stage.kind) {
        Some(StageKind::Deploy(deploy)) => deploy.name.to_string(),
        _ => String::new(),
    };
    Some(v1::Stage {
        deployment,
        name: name.to_string(),
        kind: kind.to_owned(),
        state: progress.state().as_str().to_owned(),
        needs: needs.iter().map(ToString::to_string).collect(),
        tasks: Vec::new(),
        reason: String::new(),
        cost_micros: BTreeMap::new(),
        sweep: None,
        approval: approval_view(run, name),
        has_shards: false,
        task_counts: Vec::new(),
        reason_kind: String::new(),
    })
}

/// Describes which stages made a run fail. Empty if the run is unfinished or succeeded.
fn describe_failure(run: &Run) -> String {
    let names: Vec<&str> = run.failed_stages().map(StageName::as_str).collect();
    if !run.state.is_final() || names.is_empty() {
        return String::new();
    }
    format!("{}{}", names.join(", "), FrozenText::StagesFailed)
}

/// Adds the run's resource usage, its total cost and the cost of each stage to `view`.
pub fn add_usage_and_cost(view: &mut v1::Run, state: &State, run: &Run) {
    let finished_usage =
        run.stages.iter().map(|(name, progress)| (name.as_str(), progress.spent.clone()));
    let mut usage_by_stage: BTreeMap<&str, ResourceUsage> = finished_usage.collect();
    for (stage, attempt) in attempts_with_devices(state, run) {
        *usage_by_stage.entry(stage.as_str()).or_default() +=
            attempt.resource_usage(state.clock.wall);
    }

    for stage in &mut view.stages {
        if let Some(usage) = usage_by_stage.get(stage.name.as_str()) {
            stage.cost_micros.clone_from(&usage.cost);
        }
    }

    let mut total = ResourceUsage::default();
    usage_by_stage.into_values().for_each(|usage| total += usage);
    view.device_ms = total.device_ms;
    view.cpu_ms = total.cpu_ms;
    view.energy_joules = Some(total.energy_joules).filter(|joules| *joules > 0);
    view.cost_micros = total.cost;
}

/// Names the first stage of a run that hangs now.
fn describe_hang(state: &State, run: &Run) -> Option<String> {
    let mut watched_stages = run.pipeline.stages.iter().filter(|stage| {
        (stage.nodes > 1 || stage.hang.is_some())
            && run.stages.get(&stage.name).is_some_and(|progress| progress.active > 0)
    });
    let hung_stage = watched_stages.find(|stage| {
        let mut tasks = state.stage_tasks(&run.project, &run.name, &stage.name);
        tasks.any(|task| task.attempts.last().and_then(Attempt::ongoing_hang).is_some())
    })?;
    Some(format!("{} hangs", hung_stage.name))
}

/// Describes which stages of a run currently leave devices idle. Usually empty.
fn describe_idle_stages(state: &State, run: &Run) -> String {
    let idle_attempts = attempts_with_devices(state, run)
        .filter(|(_, attempt)| describe_idle_devices(attempt).is_some());
    let names: BTreeSet<&str> = idle_attempts.map(|(stage, _)| stage.as_str()).collect();
    match names.len() {
        0 => String::new(),
        1 => format!("{} has idle devices", names.into_iter().collect::<String>()),
        _ => format!("{} have idle devices", names.into_iter().collect::<Vec<_>>().join(", ")),
    }
}

/// Returns a run's active attempts that may hold devices. Stages without devices are skipped, so
/// that listing a run with many small tasks stays cheap.
fn attempts_with_devices<'a>(
    state: &'a State,
    run: &'a Run,
) -> impl Iterator<Item = (&'a StageName, &'a Attempt)> {
    let has_devices = move |stage: &StageName| {
        run.pipeline.stage(stage.as_str()).is_none_or(|stage| stage.resources.gpu.count > 0)
    };

    run.stages
        .iter()
        .filter(move |(stage, progress)| progress.active > 0 && has_devices(stage))
        .flat_map(move |(stage, _)| {
            let tasks = state.stage_tasks(&run.project, &run.name, stage);
            tasks.filter_map(move |task| Some((stage, task.attempts.last()?)))
        })
        .filter(|(_, attempt)| attempt.outcome.is_none())
}

/// Describes the devices that an attempt currently leaves idle.
pub fn describe_idle_devices(attempt: &Attempt) -> Option<String> {
    if attempt.outcome.is_some() {
        return None;
    }

    let (node, description) =
        attempt.workers.iter().find_map(|worker| Some((&worker.node, worker.idle.as_ref()?)))?;
    Some(format!("idle devices on {node}: {description}"))
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::GateOutcome;
    use runyard_test_state::StateFixture;
    use runyard_types::{Cause, Digest, Outcome};

    use super::*;

    #[test]
    fn run_summary_reports_queued_tasks() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(
            "version: 3\nname: t\nstages: { a: { run: 'true', matrix: { axes: { seed: [1, 2, 3] } } }, b: { run: 'true' } }\n",
        );
        (0..3).for_each(|index| env.queue(&format!("t-1/a[{index}]"), Vec::new()));
        env.place("t-1/a[0]", &["n1"]);
        let run = env.state.runs.values().next().expect("a run");
        let shown = run_summary(&env.state, run);
        assert_eq!(shown.stages[0].state, "running");
        assert_eq!(shown.stages[0].reason, "2 tasks queued");
        assert_eq!(shown.reason, "a: 2 tasks queued");
    }

    #[test]
    fn duration_of_a_retried_run_has_its_earlier_work_and_not_the_pause() {
        let mut env = StateFixture::new();
        env.wall_step_ms = 1;
        env.node("n1", &[]);
        env.submit("version: 3\nname: t\nstages: { a: { run: x }, b: { run: x } }\n");
        let work = |env: &mut StateFixture, ms: u64, outcome: Outcome| {
            let attempts = ["t-1/a", "t-1/b"].map(|key| {
                env.queue(key, Vec::new());
                env.place(key, &["n1"])
            });
            env.wall_offset_ms += ms;
            for attempt in attempts {
                env.finish(attempt, outcome.clone(), 0, Default::default());
            }
        };
        work(&mut env, 33_000, Outcome::Ended { cause: Cause::Failure, reason: "x".into() });
        env.wall_offset_ms += 600_000;
        env.ok(runyard_state::Command::RetryRun(runyard_state::RetryRun {
            project: ProjectName::default_project(),
            run: "t-1".parse().expect("a name"),
            stage: None,
            principal: "ada".into(),
        }));
        work(&mut env, 1_000, Outcome::Succeeded);

        let run = env.state.runs.values().next().expect("a run");
        let tasks: Vec<_> = env.state.tasks_of(run).cloned().collect();
        for shown in [run_summary(&env.state, run), archived_run_summary(run, &tasks)] {
            assert_eq!((shown.ended_ms - shown.duration_start_ms()) / 1_000, 34);
        }
    }

    #[test]
    fn only_an_adhoc_run_shows_its_command() {
        let command = |stages: &str| {
            let mut env = StateFixture::new();
            env.submit(&format!("version: 3\nname: t\nstages: {{ {stages} }}\n"));
            run_summary(&env.state, env.state.runs.values().next().expect("a run")).command
        };
        assert_eq!(command("main: { run: python a.py, cache: false }"), "python a.py");
        assert_eq!(command("main: { run: python a.py }"), "");
        assert_eq!(
            command(r#"main: { run: "export PYTHONPATH=\"$PWD\"\nls", cache: false }"#),
            "ls"
        );
        assert_eq!(command("train: { run: ls }"), "");
        assert_eq!(command("main: { run: ls }, other: { run: ls }"), "");

        let long = "é".repeat(COMMAND_CHARS_MAX);
        assert_eq!(command(&format!("main: {{ run: {long}x, cache: false }}")), format!("{long}…"));
    }

    #[test]
    fn run_cost_is_sum_of_stage_costs() {
        let mut env = StateFixture::new();
        env.submit("version: 3\nname: t\nstages: { a: { run: 'true' }, b: { run: 'true' } }\n");
        let mut run = Run::clone(env.state.runs.values().next().expect("a run"));
        for (stage, micros) in run.stages.values_mut().zip([2_000_000, 500_000]) {
            stage.spent.cost = [("EUR".to_owned(), micros)].into();
        }
        let shown = run_summary(&env.state, &run);
        let stages: Vec<u64> = shown.stages.iter().map(|stage| stage.cost_micros["EUR"]).collect();
        assert_eq!(stages, [2_000_000, 500_000]);
        assert_eq!(shown.cost_micros["EUR"], 2_500_000);
    }

    #[test]
    fn run_is_wholly_cached_only_without_an_attempt() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: t\nstages: { a: { run: x, outputs: { rows: out } } }\n");
        env.work("t-1/a", "n1", "rows");
        let mut run = Run::clone(env.state.runs.values().next().expect("a run"));
        assert!(!is_wholly_cached(&run));

        let restored = runyard_state::entity::StageProgress { succeeded: 1, ..Default::default() };
        run.stages = [("a".parse().expect("a name"), restored)].into_iter().collect();
        assert!(is_wholly_cached(&run));
    }

    #[test]
    fn run_summary_reports_gate_awaiting_approval() {
        let mut env = StateFixture::new();
        env.submit(
            "version: 3\nname: t\nstages:\n  e: { run: 'true', results: r.csv }\n  \
             g: { gate: { results: e, checks: { a: { metric: correct, min: 0.5 } } } }\n",
        );
        let key = runyard_test_state::task("t-1/g");
        let mut gate = Task::clone(env.state.tasks.get(&key).expect("it was submitted"));
        gate.state = TaskState::Active;
        gate.gate = Some(Box::new(GateOutcome {
            verdict: GateVerdict::Inconclusive,
            decision: GateDecision::Waiting,
            record: Digest::of(b"record"),
            summary: String::new(),
            approver: None,
            reason: String::new(),
            champion: None,
            objections: Vec::new(),
            not_promoted: None,
            stays_on_staging: false,
            evaluation: None,
            champion_evaluation: None,
            overridden: None,
            basis: None,
            served: None,
            precedent: None,
        }));
        env.state.tasks.insert_mut(key, Arc::new(gate));
        let run = env.state.runs.values().next().expect("a run");
        assert_eq!(run_summary(&env.state, run).reason, "g: waiting for approval");
    }

    #[test]
    fn rejection_does_not_read_like_a_crash() {
        let stage =
            |name: &str| v1::Stage { name: name.into(), kind: name.into(), ..Default::default() };
        let label = |outcome: &str| {
            let (outcome, reason) = (outcome.into(), "deploy, gate did not succeed".into());
            let stages = vec![stage("deploy"), stage("gate")];
            with_reason_label(v1::Run { outcome, reason, stages, ..Default::default() })
                .reason_label
        };
        assert_eq!(label("rejected"), "deploy was not approved; gate did not accept the model");
        assert_eq!(label(""), "");
    }
}
