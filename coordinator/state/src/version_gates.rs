//! The commands and behaviours that each [state version](crate::version) enables.

use runyard_pipeline_model::{Pipeline, StageKind};
use runyard_types::{DurationMs, Launch};

use crate::command::{
    Command, KeepFiles, KeepStep, PollUpdate, RepositoryChange, RevisionUpdate, SsoChange,
    SubmitRun, WorkerStep,
};
use crate::entity::{KeptKind, RetainedData, RunPolicy, TokenKind};
use crate::error::CommandError;
use crate::new_features::{
    stage_uses_v4_features, stage_uses_v5_features, v6_feature, v7_feature, v8_feature, v9_feature,
};
use crate::state::State;
use crate::version::{NEWEST, V1, V2, V3, V4, V5, V6, V7, V8, V9};
use crate::wording::Wording;

impl Command {
    /// Returns the minimum state version for this command. An older binary could not read it or
    /// would apply it differently.
    fn min_state_version(&self) -> u32 {
        self.variant_version().max(self.fields_version())
    }

    /// Returns the state version that the command's fields need. Fields that came later than their variant are listed here.
    fn fields_version(&self) -> u32 {
        match self {
            Self::AddReferenceTask(add)
                if add.released.as_ref().is_some_and(|it| it.pipeline_version.is_some()) =>
            {
                V9
            }
            Self::DecideGate(gate) if gate.basis.iter().any(|it| !it.setups.is_empty()) => V9,
            Self::CreateToken(create) if create.kind == TokenKind::Pool => V9,
            Self::Deploy(deploy) if !deploy.questions.is_empty() => V9,
            Self::ReportOutage(report) if report.has_only_waited => V9,
            Self::SubmitRun(run) if v9_run_feature(run).is_some() => V9,
            Self::KeepFiles(KeepFiles { step: KeepStep::Stored(files), .. })
                if files.iter().any(|it| it.kind == KeptKind::Undeclared) =>
            {
                V9
            }
            Self::FinishAttempt(finish) if finish.result.reads.is_some() => V9,
            Self::SubmitRun(run) if v8_feature(&run.pipeline).is_some() => V8,
            Self::FinishAttempt(finish) if finish.result.has_unopened_model => V8,
            Self::SetHealth(set) if set.is_leaving => V8,
            Self::AddPredictions(table) if table.segments.iter().any(|it| it.prunes) => V8,
            Self::DecideGate(gate) if gate.served.is_some() => V8,
            Self::DecideGate(gate)
                if gate.evaluation.as_ref().is_some_and(|it| !it.check_anchors.is_empty()) =>
            {
                V8
            }
            Self::DecideGate(gate) if gate.test_use.is_some() => V8,
            Self::SubmitRun(run) if !run.policy.staging_stages.is_empty() => V8,
            Self::ResolveTasks(resolve)
                if resolve.items.iter().any(|(_, it)| {
                    matches!(
                        it,
                        crate::Resolution::WaiveApproval | crate::Resolution::Expand { .. }
                    )
                }) =>
            {
                V8
            }
            Self::SubmitRun(run) if run.policy.experiment.is_some() => V8,
            Self::SubmitRun(run) if run.policy.dated_file.is_some() => V8,
            Self::RecordPoll(poll)
                if poll.updates.iter().any(|it| matches!(it, PollUpdate::ReleaseScopes(_))) =>
            {
                V8
            }
            Self::SubmitRun(run) if v7_feature(&run.pipeline).is_some() => V7,
            Self::SubmitRun(run) if run.policy.full_pipeline.is_some() => V7,
            Self::DecideGate(gate) if gate.basis.is_some() => V7,
            Self::FinishAttempt(finish) if finish.result.has_misread_inputs => V7,
            Self::KeepFiles(KeepFiles { step: KeepStep::Stored(files), .. })
                if files.iter().any(|it| it.kind == KeptKind::Tensorboard) =>
            {
                V7
            }
            Self::RecordPoll(poll)
                if poll.updates.iter().any(|it| matches!(it, PollUpdate::Merged { .. })) =>
            {
                V7
            }
            Self::SubmitRun(run) if v6_feature(&run.pipeline).is_some() => V6,
            Self::DecideGate(gate) if gate.evaluation.is_some() || gate.champion_drop.is_some() => {
                V6
            }
            Self::SubmitRun(run) if run.policy.reuses.is_some() => V6,
            Self::AddReferenceTask(add) if add.released.is_some() => V6,
            Self::ChangeRepository(repository) if uses_github_app(&repository.change) => V6,
            Self::ChangeSso(sso)
                if matches!(
                    sso.change,
                    SsoChange::MapEmail { .. } | SsoChange::MapHostedDomain { .. }
                ) =>
            {
                V6
            }
            Self::RecordSsoLogin(login)
                if login.email.is_some() || login.hosted_domain.is_some() =>
            {
                V6
            }
            Self::SubmitRun(run)
                if run.policy.pull_request().is_some_and(|pull| pull.uses_v5_features()) =>
            {
                V5
            }
            Self::SubmitRun(run) if run.policy.manual.is_some() => V5,
            Self::RecordPoll(poll) if poll.updates.iter().any(answers_comments) => V5,
            Self::SetRetention(set) if set.periods.contains_key(&RetainedData::Partial) => V5,
            Self::SubmitRun(run) if !run.pipeline.triggers.dataset_conditions.is_empty() => V5,
            Self::SetRepositoryTriggers(set)
                if set.files.values().any(|file| !file.conditions.is_empty()) =>
            {
                V5
            }
            Self::RefuseFiring(refusal) if refusal.alert.is_some() => V5,
            Self::RecordPoll(poll) if poll.updates.iter().any(PollUpdate::tracks_triggers) => V5,
            Self::AddDatasetVersion(add) if add.base.is_some() => V5,
            Self::ResolveTasks(resolve) if resolve.items.iter().any(|(_, it)| has_warning(it)) => {
                V5
            }
            Self::DecideGate(gate) if gate.sources.is_some() => V5,
            Self::DecideGate(gate) if gate.changed_test.is_some() => V5,
            Self::Deploy(deploy) if deploy.sources.is_some() => V5,
            Self::ControlRollout(control) if control.expected_version.is_some() => V5,
            Self::SetAlias(set) if set.task.is_some() => V5,
            Self::SaveCheckpoint(save) if save.metrics.is_some() => V5,
            Self::FinishAttempt(finish) if finish.result.objective.is_some() => V5,
            Self::SubmitRun(run) if run.policy.resumes.is_some() || run.policy.shell.is_some() => {
                V5
            }
            Self::SubmitRun(run) if run.pipeline.stages.iter().any(|stage| stage.tracks_mlflow) => {
                V5
            }
            Self::ChangeApiKeys(keys)
                if matches!(keys.change, crate::ApiKeyChange::Require { .. }) =>
            {
                V8
            }
            Self::UpdateRevision(command) => match command.update {
                RevisionUpdate::Scale { yields_to: Some(_), .. } => V8,
                RevisionUpdate::FinishStep { .. }
                | RevisionUpdate::Scale { .. }
                | RevisionUpdate::ReplicaReady { .. }
                | RevisionUpdate::RaiseAlarm { fails_nearly_all: false, .. }
                | RevisionUpdate::ExpireAlarm { .. } => V4,
                RevisionUpdate::RecordLook(ref record)
                    if record.look.findings.iter().any(|it| it.metric.is_some()) =>
                {
                    V7
                }
                RevisionUpdate::RecordLook(ref record)
                    if record.look.earlier_looks > 0 || record.look.replaced_fall.is_some() =>
                {
                    V6
                }
                _ => V5,
            },
            Self::SubmitRun(run) if run.pipeline.stages.iter().any(stage_uses_v5_features) => V5,
            Self::SubmitRun(run)
                if run.policy.is_partial || run.git.ancestry != Default::default() =>
            {
                V5
            }
            Self::SetQuota(set) if set.quota.weight.is_some() => V4,
            Self::SetQuota(set) if set.quota.stored.is_some() || set.quota.gpus.is_some() => V3,
            Self::Once(once) => once.command.min_state_version(),
            Self::NodeHello(hello) if !hello.gateway_url.is_empty() => V4,
            Self::ReportWorkers(report) if report.items.iter().any(|(_, step)| is_idle(step)) => V3,
            Self::NodeHello(hello)
                if hello.devices.iter().any(|device| {
                    device.occupied_by.is_some() || !device.versions.is_unknown()
                }) =>
            {
                V3
            }
            Self::NodeHello(hello) if !hello.container_runtime.is_empty() => V3,
            Self::NodeHello(hello) if hello.ends_at.is_some() || !hello.taints.is_empty() => V3,
            Self::NodeHello(hello) if !hello.reachability.is_plain() => V3,
            Self::ArchiveRuns(archive)
                if !archive.replicas.is_empty() || archive.base_manifest.is_some() =>
            {
                V3
            }
            Self::SubmitRun(run)
                if run.policy != RunPolicy::default()
                    || !run.pipeline.triggers.is_empty()
                    || run.pipeline.concurrency.is_some()
                    || uses_registry(run)
                    || has_v4_evaluation(&run.pipeline)
                    || has_v4_stage(&run.pipeline)
                    || !run.pipeline.notify.is_empty() =>
            {
                V4
            }
            Self::SubmitRun(run) if run.resubmits.is_some() => V3,
            Self::SubmitRun(run) => {
                let stage_versions = run.pipeline.stages.iter().map(|stage| {
                    let is_deploy = matches!(stage.kind, StageKind::Deploy(_));
                    match (stage.lease, stage.secrets.is_empty()) {
                        _ if stage.launch == Launch::Torchrun
                            || stage.image.is_some()
                            || stage.checkpoint.is_some()
                            || stage.idle.is_some()
                            || stage.resources.constraints.is_some() =>
                        {
                            V3
                        }
                        (Some(_), _) => V3,
                        (None, true) => V1,
                        (None, false) if is_deploy => V3,
                        (None, false) => V2,
                    }
                });
                stage_versions.max().unwrap_or(V1)
            }
            Self::FinishAttempt(finish) if finish.result.mlflow.is_some() => V5,
            Self::FinishAttempt(finish) if finish.result.rank_error.is_some() => V4,
            Self::FinishAttempt(finish) if !finish.device_usage.is_empty() => V3,
            Self::DecideGate(gate)
                if gate
                    .promote
                    .as_ref()
                    .is_some_and(|promotion| !promotion.changed_servers.is_empty()) =>
            {
                V4
            }
            Self::Deploy(deploy)
                if !deploy.changed_servers.is_empty() || deploy.spec.uses_v4_features() =>
            {
                V4
            }
            Self::Deploy(deploy)
                if !deploy.spec.secrets.is_empty()
                    || deploy.spec.image.is_some()
                    || deploy.spec.resources.constraints.is_some() =>
            {
                V3
            }
            _ => V1,
        }
    }
}

/// Returns whether the pipeline has results or gates that a binary before version 4 would misread.
fn has_v4_evaluation(pipeline: &Pipeline) -> bool {
    let mut results = pipeline.stages.iter().filter_map(|stage| stage.results.as_ref());
    let mut gates = pipeline.stages.iter().filter_map(|stage| match &stage.kind {
        StageKind::Gate(gate) => Some(gate),
        _ => None,
    });

    results.any(|results| !results.columns.is_empty() || results.error_rows_max.is_some())
        || gates.any(|gate| {
            let evaluation = pipeline.stage(gate.results.as_str());
            let has_matrix = evaluation.is_some_and(|stage| stage.matrix.is_some());
            // Version 3 accepts a matrix that is compared with stored results.
            let shown_columns = &gate.show;
            !shown_columns.is_empty()
                || gate.against.as_ref().is_some_and(|against| {
                    against.anchor.is_some() || has_matrix && !against.stored_allow
                })
        })
}

fn has_v4_stage(pipeline: &Pipeline) -> bool {
    pipeline.stages.iter().any(|stage| stage_uses_v4_features(pipeline, stage))
}

/// Returns whether the submission pins or registers versions, or changes a data trigger.
fn uses_registry(run: &SubmitRun) -> bool {
    let mut outputs = run.pipeline.stages.iter().flat_map(|stage| stage.outputs.values());
    !run.pinned.is_empty()
        || run.data_trigger.is_some()
        || outputs.any(|output| output.register.is_some())
}

fn has_warning(resolution: &crate::Resolution) -> bool {
    use crate::Resolution::{Begin, Queue, Restore};

    matches!(
        resolution,
        Queue { inputs, .. } | Restore { inputs, .. } | Begin { inputs }
            if inputs.iter().any(|input| input.warning.is_some())
    )
}

fn v9_run_feature(run: &SubmitRun) -> Option<&'static str> {
    v9_feature(&run.pipeline).or_else(|| v9_feature(run.policy.full_pipeline.as_deref()?))
}

fn answers_comments(update: &crate::PollUpdate) -> bool {
    use crate::PollUpdate::{PullRequest, Reply};

    matches!(update, Reply { .. })
        || matches!(update, PullRequest { seen, .. } if seen.last_answered.is_some())
}

fn is_idle(step: &WorkerStep) -> bool {
    matches!(step, WorkerStep::Idle { .. })
}

fn uses_github_app(change: &RepositoryChange) -> bool {
    matches!(change, RepositoryChange::Add(it) | RepositoryChange::Update(it) if it.github_app.is_some())
}

impl State {
    /// Checks that the state version allows `command`, so that peers with an older binary can still
    /// apply the log.
    ///
    /// # Errors
    /// Fails if the upgrade must be finalized first.
    pub fn check_version_allows(&self, command: &Command) -> Result<(), CommandError> {
        if command.min_state_version() <= self.version {
            return Ok(());
        }

        let feature = match command {
            Command::SubmitRun(run) if v9_run_feature(run).is_some() => {
                v9_run_feature(run).unwrap_or_default()
            }
            Command::SubmitRun(run) if v8_feature(&run.pipeline).is_some() => {
                v8_feature(&run.pipeline).unwrap_or_default()
            }
            Command::SubmitRun(run) if v7_feature(&run.pipeline).is_some() => {
                v7_feature(&run.pipeline).unwrap_or_default()
            }
            Command::SubmitRun(run) if v6_feature(&run.pipeline).is_some() => {
                v6_feature(&run.pipeline).unwrap_or_default()
            }
            Command::SubmitRun(run)
                if run.pipeline.stages.iter().any(|stage| stage.tune.is_some()) =>
            {
                "a stage with `tune:`"
            }
            Command::SubmitRun(run) if uses_registry(run) => {
                "a pipeline with `dataset://`, `register:` or a data trigger"
            }
            Command::AddDatasetVersion(_) => "a dataset",
            Command::AddModelVersion(_) => "adding a model",
            Command::UpdateModelVersion(_) => "a model's description or tag",
            Command::SubmitRun(run) if run.pipeline.version > 1 => "a version 2 pipeline file",
            Command::SubmitRun(run)
                if run.pipeline.stages.iter().any(|stage| stage.resources.gpu.is_partial()) =>
            {
                "a stage with a GPU share or a MIG profile"
            }
            Command::SubmitRun(run) if has_v4_stage(&run.pipeline) => {
                "a stage with a setting that release 0.1.0 lacks, such as `conda`, poetry.lock, \
                 `no-build-isolation`, `exclude`, `approval`, `hang-after` or `watch`,"
            }
            Command::SetQuota(set) if set.quota.weight.is_some() => "a project's weight",
            Command::ControlRollout(_) => "promoting or pausing a rollout",
            Command::ChangeApiKeys(_) => "an API key",
            Command::ChangeProjectKeys(_) => "a project's API key",
            Command::ChangeRepository(it) if uses_github_app(&it.change) => "a GitHub App",
            Command::CreateToken(_) => "a pool token",
            Command::SetRetention(_) => "a retention",
            Command::SetTrackingRoot(_) => "MLflow tracking",
            _ => "this",
        };

        let message =
            self.wording().needs_state_version(feature, command.min_state_version(), self.version);
        Err(CommandError::precondition(message))
    }

    /// Returns the texts that `apply` uses for the messages that version 5 rewords.
    pub fn wording(&self) -> Wording {
        match self.version {
            V9.. => Wording::Current,
            V5..V9 => Wording::Version5,
            _ => Wording::Legacy,
        }
    }

    /// Returns the elapsed clock, which attempts record in addition to the wall time because that
    /// may jump. `None` before version 3.
    pub(crate) fn elapsed_if_version_records_it(&self) -> Option<DurationMs> {
        (self.version >= V3).then_some(self.clock.elapsed)
    }

    /// Returns whether a revision whose replica waits for a GPU can be left unchanged.
    pub(crate) fn version_keeps_waiting_revisions(&self) -> bool {
        self.version >= V8
    }

    /// Returns whether runs record who retried them.
    pub fn version_records_retrying_user(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether all coordinators can use a bucket for their blobs, and follow a move of the
    /// shared blob store.
    pub fn version_supports_buckets_and_blob_moves(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether device changes during a session, and the device utilization of attempts, are
    /// recorded.
    pub(crate) fn version_records_device_updates(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether attempts record the cost of their devices.
    pub(crate) fn version_records_device_costs(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether a task can preempt borrowers of its reservation and other users' trials.
    pub(crate) fn version_preempts_within_class(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether rollouts record their steps, and revisions their alarms.
    pub(crate) fn version_has_rollout_steps(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether nodes record their unkillable workers and keep the reasons up to date.
    pub(crate) fn version_records_wedged_workers(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether exclusive stages are supported.
    pub(crate) fn version_supports_exclusive_stages(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether the numbers of attempts and revisions that were lost in a re-bootstrap from an
    /// older state are skipped, and the workers of such attempts are stopped.
    pub(crate) fn version_skips_forgotten_numbers(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether a task that was restored from the cache and is then rerun is treated like
    /// any other task.
    pub(crate) fn version_emits_rerun_events(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether an empty, incomplete seal reopens a completed log.
    pub(crate) fn version_supports_log_reopening(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether a completed, non-empty log stays complete when the attempt's result does not
    /// know its length.
    pub(crate) fn version_keeps_completed_logs(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether tokens record when they became invalid and are eventually purged.
    pub(crate) fn version_purges_invalid_tokens(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether a failed deploy stage reports which revision serves instead.
    pub(crate) fn version_reports_serving_revision(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether rollbacks are recorded by model digest, and block that model.
    pub(crate) fn version_blocks_rolled_back_models(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether `apply` records releases and enforces the release policy.
    pub fn version_has_release_policy(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether repositories record each branch's last run, and triggers record and notify
    /// that they are blocked.
    pub fn version_tracks_triggers(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether workers keep partial outputs, the changes made in a shell and W&B's runs.
    pub fn version_keeps_files(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether model versions can be removed and dataset versions erased, and gates record
    /// their test data.
    pub(crate) fn version_removes_used_versions(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether pull requests record their base and champions, and their heads can run again.
    pub(crate) fn version_renews_pull_verdicts(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether checkpoints and trials summarize their metrics, and sweeps record that a user
    /// continued them.
    pub(crate) fn version_summarizes_metrics(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether rollouts wait for evidence, and revisions start as unproven.
    pub(crate) fn version_requires_evidence(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether replicas are scaled, restarted and replaced one at a time while they serve.
    pub(crate) fn version_keeps_deployments_up(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether versions record what they were made from, and data triggers exist.
    pub(crate) fn version_has_provenance_and_data_triggers(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether tasks record their logged models and their use of the registry, and the tags of
    /// model versions have MLflow's limits.
    pub(crate) fn version_records_mlflow_use(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether aliases retain their full history of moves.
    pub(crate) fn version_keeps_alias_history(&self) -> bool {
        self.version < V3
    }

    /// Returns whether a gate can run a matrix evaluation on another model.
    pub(crate) fn version_supports_matrix_references(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether the numbers of dataset and model versions skip those lost in a re-bootstrap.
    pub(crate) fn version_allows_version_gaps(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether all coordinators show through the blob store that they are using it.
    pub fn version_answers_roll_calls(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether the usage of ended attempts is recorded for fair share and reports.
    pub(crate) fn version_records_usage(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether a replica can be replaced before its node is lost.
    pub(crate) fn version_replaces_unreachable_replicas(&self) -> bool {
        self.version >= V6
    }

    /// Returns whether deployments record when their API keys were disabled.
    pub(crate) fn version_records_disabled_keys(&self) -> bool {
        self.version >= V6
    }

    /// Returns whether releases record their evaluation, so that the champion is a release.
    pub fn version_records_evaluations(&self) -> bool {
        self.version >= V6
    }

    /// Returns whether the outages of deployments are recorded and notify.
    pub(crate) fn version_reports_outages(&self) -> bool {
        self.version >= V6
    }

    /// Returns whether a shell gets a checkpoint's files without its metrics.
    pub(crate) fn version_starts_shells_without_metrics(&self) -> bool {
        self.version >= V6
    }

    /// Returns whether attempts record their exit, and usage the GPU time outside their commands.
    pub(crate) fn version_records_exits(&self) -> bool {
        self.version >= V6
    }

    /// Returns whether looks are counted across models, and the falls of replaced models notify.
    pub fn version_watches_replaced_models(&self) -> bool {
        self.version >= V6
    }

    /// Returns whether releases can be pinned, and aliases rolled back.
    pub fn version_has_pins(&self) -> bool {
        self.version >= V6
    }

    /// Returns whether a capture records when labels last came.
    pub(crate) fn version_records_label_deliveries(&self) -> bool {
        self.version >= V7
    }

    /// Returns whether a model's files can take the place of committed ones.
    pub(crate) fn version_places_models(&self) -> bool {
        self.version >= V7
    }

    /// Returns whether a hotfix keeps pins, and a deployment without its gate is checked for unjudged files.
    pub(crate) fn version_judges_hotfixes(&self) -> bool {
        self.version >= V7
    }

    /// Returns whether the rules behind the guarantees in `docs/reference/releases.md` apply.
    pub fn version_keeps_guarantees(&self) -> bool {
        self.version >= V7
    }

    /// Returns whether deploy stages have tiers, and a model must pass against what production serves.
    pub fn version_protects_production(&self) -> bool {
        self.version >= V8
    }

    /// Returns whether nodes record that their host shuts down, and events that a node is gone.
    pub fn version_records_departures(&self) -> bool {
        self.version >= V8
    }

    /// Returns whether cancelled canaries stay out, a second rollback needs a target, and a release
    /// after a rollback asks only what still needs a person.
    pub(crate) fn version_makes_stops_hold(&self) -> bool {
        self.version >= V8
    }

    /// Returns whether a revision records that it follows an alias.
    pub(crate) fn version_records_followed_aliases(&self) -> bool {
        self.version >= V7
    }

    /// Returns whether the days whose runs have failed are recorded.
    pub(crate) fn version_records_failed_days(&self) -> bool {
        self.version >= V8
    }

    /// Returns whether a person's move of an alias to an earlier release holds like a rollback.
    pub(crate) fn version_holds_moves_back(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether a deploy stage's `approval:` asks about reused results.
    pub(crate) fn version_asks_hotfixes_once(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether a stage can have `needs_single_run`, and a gate `blocks_undecided_gain`.
    pub fn version_has_strict_defaults(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether a task with checkpoints ends with the attempt that has misread an input.
    pub(crate) fn version_ends_misread_tasks(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether an attempt can have `listens_on_loopback`.
    pub(crate) fn version_has_relays(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether a promoted version records the data of its gate's holdouts.
    pub(crate) fn version_records_holdout_data(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether a task's result can have `reads`.
    pub fn version_records_reads(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether there are `KeptKind::Undeclared` and `Collect::Merged`.
    pub fn version_keeps_all_writes(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether a deploy stage makes its deployment private, unless it has `public: true`.
    pub fn version_closes_deployments(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether the pin of a move back lets the rollouts go on that follow that move.
    pub(crate) fn version_spares_rollouts_back(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether an outage records that it began with a wait for a turn.
    pub fn version_records_waits_in_outages(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether `Deploy` can have questions.
    pub fn version_has_deploy_questions(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether a table can replace rows, or bring back removed ones.
    pub(crate) fn version_replaces_rows(&self) -> bool {
        self.version >= V7
    }

    /// Returns whether a browser gets a session of its own.
    pub fn version_has_browser_sessions(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether the state remembers the setups that a person has accepted.
    pub fn version_remembers_setups(&self) -> bool {
        self.version >= V9
    }

    /// Returns whether a reference task can follow the rules of another pipeline file version.
    pub fn version_mixes_pipeline_versions(&self) -> bool {
        self.version >= V9
    }

    /// Returns the word used in a run's cancellation reason. The `next-version` feature changes it,
    /// so that upgrade tests have a behaviour change to observe.
    pub(crate) fn cancelled_word(&self) -> &'static str {
        let is_next = cfg!(feature = "next-version") && self.version > NEWEST;
        if is_next { "called off" } else { "cancelled" }
    }
}
