//! The facts about a run that its commit status and its comment show.

use runyard_evaluation::gate::{Remark, Standing};
use runyard_leader::release::MergeForecast;
use runyard_leader::sweep::{SweepSummary, TrialStatus, summarize_sweep};
use runyard_pipeline::{Stage, StageKind};
use runyard_state::State;
use runyard_state::entity::{
    CheckOutcome, CommitCheck, GateDecision, GateOutcome, GateVerdict, ObjectionKind, Run, RunHold,
    RunState, StageProgress, Task, TaskState,
};
use runyard_types::{ProjectName, RunName, StageName, TaskKey};

use super::pull_remarks::{self, Staleness};

/// Maximum number of failed tasks that are shown, each of a different stage.
const FAILURES_MAX: usize = 3;

/// A check and the run that it follows.
#[derive(Debug, Clone)]
pub(super) struct CheckReport {
    pub(super) check: CommitCheck,
    /// `None` if the check has no run, or if the run was deleted.
    pub(super) run: Option<RunSummary>,
}

impl CheckReport {
    /// Returns who approved the pull request's changes to its gates and their tests.
    pub(super) fn gate_approver(&self) -> Option<&str> {
        match &self.check.outcome {
            CheckOutcome::Run { gate_approver, .. } => gate_approver.as_deref(),
            CheckOutcome::Skipped(_) | CheckOutcome::Waiting(_) | CheckOutcome::Failed(_) => None,
        }
    }
}

/// A run at one moment. Its text is not escaped.
#[derive(Debug, Clone)]
pub(super) struct RunSummary {
    pub(super) name: RunName,
    pub(super) project: ProjectName,
    pub(super) link: String,
    pub(super) state: RunState,
    pub(super) hold: Option<HoldReason>,
    /// Who cancelled the run, and why.
    pub(super) cancel_reason: Option<String>,
    /// The gates whose definition the pull request changes.
    pub(super) changed_gates: Vec<StageName>,
    /// How the pull request changes the tests of its gates, such as `5 of 10 examples dropped`.
    pub(super) changed_tests: Vec<String>,
    pub(super) withheld_secrets: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// What a reviewer should know about the commit that was judged.
    pub(super) remarks: Vec<Remark>,
    /// Why its verdict no longer applies, if it does not.
    pub(super) staleness: Option<Staleness>,
    /// The promotions and deployments that the run may not make, and the reason.
    pub(super) skipped_releases: Option<(Vec<String>, String)>,
    /// What merging will do. Empty until `run_details` has read the code snapshot.
    pub(super) forecast: MergeForecast,
    /// The stages of the file, in its order.
    pub(super) stages: Vec<StageSummary>,
    /// The gates that have a verdict.
    pub(super) gates: Vec<GateSummary>,
    /// Failed tasks, other than gates that have a verdict.
    pub(super) failures: Vec<FailedTask>,
    /// Whether logs and reports were left out because the repository is public.
    pub(super) has_withheld_details: bool,
    /// The run's GPU time.
    pub(super) device_ms: u64,
}

/// Why a run has not started, or does not continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HoldReason {
    /// A fork's commit has not been approved.
    Approval,
    /// This earlier run of the same concurrency group has not finished.
    Behind(RunName),
    StageApproval(StageName),
}

#[derive(Debug, Clone)]
pub(super) struct StageSummary {
    pub(super) name: StageName,
    pub(super) progress: StageProgress,
    /// The number of tasks that were restored from the cache.
    pub(super) cached: usize,
    /// Set if the stage is a sweep.
    pub(super) sweep: Option<SweepResult>,
    /// Whether the run's page shows what it wrote to `$RUNYARD_SUMMARY`.
    pub(super) has_summary: bool,
}

#[derive(Debug, Clone)]
pub(super) struct SweepResult {
    /// The number of trials and confirmation runs so far.
    pub(super) tasks: u32,
    /// Which trial won, with its values and scores. `None` unless the sweep has succeeded.
    pub(super) winner: Option<String>,
}

#[derive(Debug, Clone)]
pub(super) struct GateSummary {
    pub(super) stage: StageName,
    pub(super) task: TaskKey,
    pub(super) outcome: GateOutcome,
    /// The report as escaped Markdown. Like the fields below, it is empty until `run_details` has
    /// read the decision record.
    pub(super) markdown: String,
    pub(super) standing: Option<Standing>,
    /// What the standing compares with: `champion` or `baseline`.
    pub(super) baseline_role: &'static str,
    /// The line with three scores, if the champion scores worse than at its release.
    pub(super) champion_scores: Option<String>,
    /// The title of the warning that an evaluation may not have used its model.
    pub(super) unopened_model: Option<String>,
    /// The title of the first other question that the gate's record has.
    pub(super) question: Option<String>,
    pub(super) remarks: Vec<Remark>,
}

#[derive(Debug, Clone)]
pub(super) struct FailedTask {
    pub(super) key: TaskKey,
    /// The stage's name, with the matrix label if there is one.
    pub(super) name: String,
    pub(super) state: TaskState,
    pub(super) reason: String,
    /// The rank of the worker whose log shows the cause. `None` if the task never had an attempt.
    pub(super) rank: Option<u32>,
    pub(super) is_log_complete: bool,
    /// Whether it is the built-in stage of an `overlap:`.
    pub(super) is_overlap_check: bool,
    /// The last lines of that log. Empty until `run_details` has read them.
    pub(super) log: String,
}

impl RunSummary {
    pub(super) fn new(state: &State, run: &Run, link: String) -> Self {
        let withheld = run.policy.trigger.iter().flat_map(|trigger| &trigger.withheld_secrets);
        let releases: Vec<_> = run.pipeline.stages.iter().filter_map(describe_release).collect();
        let no_promote = if releases.is_empty() { None } else { run.policy.no_promote.clone() };
        let pull = run.policy.pull_request();
        let trigger_warnings = run.policy.trigger.iter().flat_map(|trigger| &trigger.warnings);
        let alias_warnings = run.alias_moves.values().flat_map(|alias_move| &alias_move.warning);

        let mut summary = Self {
            name: run.name.clone(),
            project: run.project.clone(),
            link,
            state: run.state,
            hold: state
                .start_hold(run)
                .map(|hold| match hold {
                    RunHold::Approval => HoldReason::Approval,
                    RunHold::Behind { run, .. } => HoldReason::Behind(run.clone()),
                })
                .or_else(|| {
                    run.stages_awaiting_approval().next().cloned().map(HoldReason::StageApproval)
                }),
            cancel_reason: run.cancelled.clone(),
            changed_gates: pull.map(|pull| pull.changed_gates.clone()).unwrap_or_default(),
            changed_tests: pull
                .iter()
                .flat_map(|pull| pull.changed_tests.values())
                .cloned()
                .collect(),
            withheld_secrets: withheld.map(ToString::to_string).collect(),
            warnings: trigger_warnings.chain(alias_warnings).cloned().collect(),
            remarks: pull_remarks::of(state, run),
            staleness: pull_remarks::staleness(state, run),
            skipped_releases: no_promote.map(|reason| (releases, reason)),
            forecast: MergeForecast::default(),
            stages: Vec::new(),
            gates: Vec::new(),
            failures: Vec::new(),
            has_withheld_details: false,
            device_ms: run.stages.values().map(|progress| progress.spent.device_ms).sum(),
        };

        for stage in &run.pipeline.stages {
            summary.add_stage(state, run, &stage.name);
        }
        summary
    }

    /// Returns whether the run has finished, but the log of a failed task is still being uploaded.
    pub(super) fn awaits_logs(&self) -> bool {
        self.state.is_final() && self.failures.iter().any(|task| !task.is_log_complete)
    }

    /// Returns whether the run has a verdict or a failure, whose text may quote examples or a log.
    pub(super) fn may_quote(&self) -> bool {
        !self.gates.is_empty() || !self.failures.is_empty()
    }

    /// Returns whether a new champion leaves the pull request without a result. The failure of any
    /// other stage than a gate does not depend on the champion.
    pub(super) fn is_outdated(&self) -> bool {
        match self.staleness {
            Some(Staleness::NotRenewed) => true,
            Some(Staleness::NewChampion) => self.failures.is_empty(),
            Some(Staleness::NewerGates) | None => false,
        }
    }

    /// Returns whether the pull request changes a gate or its test, which an operator must accept.
    pub(super) fn changes_judging(&self) -> bool {
        !self.changed_gates.is_empty() || !self.changed_tests.is_empty()
    }

    /// Returns the warnings about the commit, and then those of the gates. A warning without a title
    /// stays in its report, and out of the headline.
    pub(super) fn warning_remarks(&self) -> impl Iterator<Item = &Remark> {
        let of_gates = self.gates.iter().flat_map(|gate| &gate.remarks);
        self.remarks.iter().chain(of_gates).filter(|it| it.is_warning() && !it.title.is_empty())
    }

    /// Returns the command that approves a fork's commit, or the changes to the gates.
    pub(super) fn approve_command(&self) -> String {
        self.command(format!("approve {}", self.name))
    }

    /// Returns the command that lets a stage with `approval:` start.
    pub(super) fn approve_stage_command(&self, stage: &StageName) -> String {
        self.command(format!("approve {}/{stage} --reason TEXT", self.name))
    }

    /// Returns the command that approves a waiting gate.
    pub(super) fn approve_gate_command(&self, gate: &GateSummary) -> String {
        self.command(format!("approve {} --reason TEXT", gate.task))
    }

    /// Returns the command that shows a sweep's trials.
    pub(super) fn show_sweep_command(&self, stage: &StageName) -> String {
        self.command(format!("sweep show {}/{stage}", self.name))
    }

    /// Returns a gate that an approver can decide now.
    pub(super) fn waiting_gate(&self) -> Option<&GateSummary> {
        if self.state.is_final() {
            return None;
        }
        let waiting =
            self.gates.iter().filter(|gate| gate.outcome.decision == GateDecision::Waiting);
        waiting.min_by_key(|gate| gate.champion_objection().is_none())
    }

    /// Returns a gate that did not pass a model from the base branch, and the base's run with that model.
    pub(super) fn inherited_verdict(&self) -> Option<(&GateSummary, &RunName)> {
        self.gates.iter().find_map(|gate| Some((gate, gate.outcome.inherited_from()?)))
    }

    /// Names the project unless it is the default, because run names repeat across projects.
    fn command(&self, arguments: String) -> String {
        if self.project == ProjectName::default_project() {
            format!("runyard {arguments}")
        } else {
            format!("runyard {arguments} --project {}", self.project)
        }
    }

    fn add_stage(&mut self, state: &State, run: &Run, name: &StageName) {
        let Some(progress) = run.stages.get(name).cloned() else { return };
        let tasks = || state.stage_tasks(&run.project, &run.name, name);
        let cached = tasks().filter(|task| task.cached).count();
        let summary = summarize_sweep(state, run, name, state.clock.wall);
        let sweep = summary.as_ref().map(|SweepSummary { task, .. }| SweepResult {
            // The sweep's own task is not counted.
            tasks: progress.total().saturating_sub(1),
            winner: (task.state == TaskState::Succeeded).then(|| task.reason.clone()),
        });
        // Of a sweep, the page shows only the best trial's.
        let has_summary = match &summary {
            Some(sweep) => {
                sweep.best.as_ref().is_some_and(|it| !it.trial.task.result.summary.is_empty())
            }
            None => tasks().any(|task| !task.result.summary.is_empty()),
        };
        self.stages.push(StageSummary { name: name.clone(), progress, cached, sweep, has_summary });

        self.gates.extend(tasks().filter_map(|task| {
            Some(GateSummary {
                stage: name.clone(),
                task: task.key.clone(),
                outcome: task.gate.as_deref()?.clone(),
                markdown: String::new(),
                standing: None,
                baseline_role: "champion",
                champion_scores: None,
                unopened_model: None,
                question: None,
                remarks: Vec::default(),
            })
        }));

        let has_failed = |task: &Task| {
            matches!(task.state, TaskState::Failed | TaskState::Error) && task.trial().is_none()
        };
        if self.failures.len() < FAILURES_MAX
            && let Some(task) = tasks().find(|task| has_failed(task) && task.gate.is_none())
        {
            let mut failure = FailedTask::new(name, task);
            let preparation =
                run.pipeline.stage(name.as_str()).and_then(|it| it.preparation.as_ref());
            failure.is_overlap_check = preparation.is_some_and(|it| it.overlap.is_some());
            // A sweep has no log of its own, so its first failed trial supplies one.
            let mut trials = summary.iter().flat_map(|summary| &summary.trials);
            if let Some(trial) = trials.find(|trial| trial.status == TrialStatus::Failed) {
                let FailedTask { key, rank, is_log_complete, .. } =
                    FailedTask::new(name, trial.task);
                failure = FailedTask { key, rank, is_log_complete, ..failure };
            }
            self.failures.push(failure);
        }
    }
}

impl GateSummary {
    /// Returns why the gate waits for an approver, briefly enough for a commit status.
    pub(super) fn waiting_cause(&self) -> &str {
        match self.outcome.objections.first().map(|objection| &objection.kind) {
            Some(ObjectionKind::RolledBack(_) | ObjectionKind::RolledBackWeights(_)) => {
                "held by a rollback"
            }
            Some(ObjectionKind::CancelledCanary(_)) => "its canary was cancelled",
            Some(ObjectionKind::Pinned { .. }) => "held by a pin",
            Some(ObjectionKind::FailedTest(_)) => "failed an earlier test",
            Some(ObjectionKind::Reused) => "reuses an earlier run's results",
            Some(ObjectionKind::UnjudgedFiles) => "changes files that no gate has judged",
            Some(ObjectionKind::Older(_)) => "older than the current release",
            Some(ObjectionKind::NotCompared | ObjectionKind::HoldoutOutdated(_)) => {
                "not compared with the champion"
            }
            Some(ObjectionKind::NotPassedAgainst(_)) => "not passed against what production serves",
            Some(ObjectionKind::Restores) => "restores an earlier release",
            Some(
                ObjectionKind::Unapproved(_)
                | ObjectionKind::ShorterKeep
                | ObjectionKind::SkippedSteps(_),
            ) => "not approved for its deployment",
            Some(ObjectionKind::ChampionScoresWorse) => {
                match (&self.unopened_model, &self.champion_scores) {
                    (Some(title), _) => title,
                    (None, Some(_)) => "the champion scores worse than at its release",
                    (None, None) if !self.outcome.questioned_weights().is_empty() => {
                        "not passed against what production serves"
                    }
                    (None, None) => {
                        self.question.as_deref().unwrap_or("the comparison needs a review")
                    }
                }
            }
            // Before state version 5, a rollback holds a gate without an objection.
            None if self.outcome.verdict == GateVerdict::Pass => "model was rolled back",
            None => "inconclusive",
        }
    }

    /// Returns the doubt about the comparison, such as the champion's fall, that made the gate ask.
    pub(super) fn champion_objection(&self) -> Option<&str> {
        let mut objections = self.outcome.objections.iter();
        Some(&objections.find(|it| it.kind == ObjectionKind::ChampionScoresWorse)?.message)
    }

    /// Returns whether the gate's checks (`Rejected`) or an approver (`Refused`) said no, and that fails
    /// the run.
    pub(super) fn has_rejected(&self) -> bool {
        matches!(self.outcome.decision, GateDecision::Rejected | GateDecision::Refused)
            && self.outcome.inherited_from().is_none()
    }
}

impl FailedTask {
    fn new(stage: &StageName, task: &Task) -> Self {
        let attempt = task.attempts.last();
        // Of a single process, only the last frame and the exception are stored. Its log says more.
        let error = task.result.rank_error.as_ref().filter(|error| error.lines.len() > 2);
        let mut workers = attempt.into_iter().flat_map(|attempt| &attempt.workers);

        Self {
            key: task.key.clone(),
            name: match task.label.as_str() {
                "" => stage.to_string(),
                label => format!("{stage} ({label})"),
            },
            state: task.state,
            reason: task.reason.clone(),
            rank: attempt.map(|attempt| attempt.decisive_rank.unwrap_or(0)),
            is_log_complete: workers.all(|worker| worker.log.complete),
            is_overlap_check: false,
            log: error.map(|error| error.lines.join("\n")).unwrap_or_default(),
        }
    }

    /// Returns how the task ended, as the words that follow its name.
    pub(super) fn describe_ending(&self) -> String {
        let verb = if self.state == TaskState::Failed { "failed" } else { "ended in an error" };
        if self.reason.is_empty() { verb.to_owned() } else { format!("{verb}: {}", self.reason) }
    }
}

fn describe_release(stage: &Stage) -> Option<String> {
    if let StageKind::Gate(gate) = &stage.kind {
        let promote = gate.promote.as_ref()?;
        return Some(format!("promotion to {}@{}", promote.model, promote.alias));
    }
    matches!(stage.kind, StageKind::Deploy(_)).then(|| format!("deployment ({})", stage.name))
}
