//! Handles a submission: parses the pipeline again, resolves its parameters, checks that its blobs
//! are stored, and proposes the run.

mod verdict_warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_controllers::resolve::UncheckedResult;
use runyard_controllers::sweep::check_earlier_sweeps;
use runyard_leader::deploy::warnings::deploy_stage_warnings;
use runyard_leader::deployment_access::check_access;
use runyard_leader::node_pool::NodePool;
use runyard_leader::release::{CodeSnapshots, pipeline_to_record};
use runyard_leader::reuse::select_for_reuse;
use runyard_leader::run_policy::concurrency_groups;
use runyard_leader::scheduling::placement::cluster_snapshot;
use runyard_leader::scheduling::pools::pool_for_stage;
use runyard_leader::shell::{host_in_stage, limit_time, shell_policy};
use runyard_leader::{content_key, model_places, stage_spec, stalled_labels, untrusted_labels};
use runyard_pipeline::{
    Code, Collect, Diagnostic, IfRunning, Parsed, Pipeline, Selection, Source, Stage, StageKind,
    StageRole, add_preparation_stages, parse_with_params, resolve_date_param, retain_stages,
    reuse_preparations_of,
};
use runyard_proto::v1::{CodeFile, SubmitRequest, SubmitResponse};
use runyard_requests::admission::storage_quota;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::auth::authorization;
use runyard_requests::grpc_status::incomplete_upload;
use runyard_requests::grpc_status::{self, proposal_status, refusal_status};
use runyard_requests::names;
use runyard_scheduler::{ClusterSnapshot, check_ever_schedulable};
use runyard_state::entity::{CommitAncestry, GitInfo, PinnedVersion, Run, RunPolicy, ShellSetup};
use runyard_state::{Command, CommandReply, DataTriggerChange, IdempotencyKey, State, SubmitRun};
use runyard_transport::task::blocking;
use runyard_types::{Digest, POOL_LABEL, ProjectName, StageName, Uid, encode};
use tonic::Status;

use super::earlier_run::{self, EarlierRuns};
use super::large_inputs::{check_streamed_versions, oversized_input_warnings};
use super::late_failures::{check_baselines, late_failure_warnings};
use super::omitted_deploys::omitted_deploy_warnings;
use super::param_usage::{ParamUsage, param_usage};
use super::plan::predict::predict;
use super::rerun_commands::uncached_remedy;
use super::submission_limits::{RUN_BYTES_MAX, check_priority, check_size};
use super::{
    data_trigger, experiments, hotfix, hydra_commas, shell, test_files, unsent_predictions,
};
use crate::api::secrets;
use crate::context::ServerContext;

/// A submission that has been parsed and validated.
#[derive(Debug, Clone)]
pub(crate) struct ValidatedSubmission {
    pub(crate) project: ProjectName,
    pub(crate) pipeline: Pipeline,
    pub(crate) params: BTreeMap<String, String>,
    pub(crate) code_root: Option<Digest>,
    pub(crate) files: BTreeMap<String, Digest>,
    pub(super) param_usage: ParamUsage,
    /// Stages that were not selected but whose results the selected stages need. They must be in
    /// the cache, or in the run that is reused.
    pub(super) cached_upstream: BTreeSet<StageName>,
    /// The files of the code snapshot.
    pub(super) code_files: Vec<CodeFile>,
    pub(super) warnings: Vec<String>,
    /// Remarks that are no warnings, such as what the run takes over from an earlier one.
    pub(super) notes: Vec<String>,
    /// The origin of the code, if the run has that of an earlier run instead of the request's.
    pub(super) git: Option<GitInfo>,
    pub(super) policy: RunPolicy,
    pub(super) ancestry: CommitAncestry,
    /// The versions of the `dataset://` inputs, and of the `model://` inputs that are already fixed.
    pub(super) pinned: BTreeMap<String, PinnedVersion>,
    pub(super) data_trigger: Option<DataTriggerChange>,
}

pub(super) async fn submit(
    ctx: &ServerContext,
    principal: Principal,
    request: SubmitRequest,
) -> Result<SubmitResponse, Status> {
    let key = Uid::parse(&request.idempotency_key).ok_or_else(|| {
        Status::invalid_argument("idempotency_key is not a ULID; use a new one for each submission")
    })?;
    let digest = Digest::of(&prost::Message::encode_to_vec(&request));
    let git = request.git.clone().unwrap_or_default();
    let SubmitRequest { no_cache, priority, .. } = request;

    experiments::refresh_heads(ctx, &request).await;
    // Keeps the code and files from being garbage-collected until the run is committed.
    let _guard = ctx.store.guard_against_collection();
    let earlier_runs = EarlierRuns::load(ctx, &request).await?;
    let blocking_ctx = ctx.clone();
    // Parse on a blocking thread: a hostile file takes a bounded but significant time.
    let check_request = move || {
        let submission =
            earlier_run::validate(&blocking_ctx, &earlier_runs, &request, BlobRequirement::Stored)?;
        match describe_uncached_upstream(&blocking_ctx, &submission, &request)? {
            Some(message) => Err(Status::failed_precondition(message)),
            None => Ok(submission),
        }
    };
    let mut submission = blocking(check_request)
        .await
        .map_err(grpc_status::task_failed("validate the pipeline"))??;

    if submission.policy.no_promote.is_none() {
        authorization::authorize_pipeline_run(
            &ctx.replicated.local_view().state,
            &principal,
            &submission.project,
            &submission.pipeline,
        )?;
    }
    if !ctx.replicated.local_view().state.has_accepted_submission(&principal.name, key) {
        check_earlier_sweeps(&ctx.history_context(), &submission.project, &submission.pipeline)
            .await?;
        storage_quota::check_storage_quota(&ctx.replicated, &ctx.store, &submission.project)?;
    }

    submission.warnings.extend(data_trigger::drop_change_unless_allowed(
        &ctx.replicated.local_view().state,
        &principal,
        &submission.project,
        &submission.pipeline.name,
        &mut submission.data_trigger,
    ));
    submission.notes.extend(unsent_predictions::note(&submission.pipeline, &submission.policy));
    let (mut warnings, mut notes) = (submission.warnings.clone(), submission.notes.clone());
    let (project, before) =
        (submission.project.clone(), Arc::clone(&ctx.replicated.local_view().state));

    let idempotency = IdempotencyKey { principal: principal.name.clone(), key, request: digest };
    let mut command = submission.into_command(idempotency, git, no_cache, priority);
    command.policy.groups = concurrency_groups(&command).map_err(Status::invalid_argument)?;
    let command = Command::SubmitRun(Box::new(command));
    ctx.replicated
        .local_view()
        .state
        .check_version_allows(&command)
        .map_err(|refusal| refusal_status(&refusal))?;

    match ctx.replicated.propose(command).await.map_err(proposal_status)? {
        CommandReply::Run { name, uid, existed } => {
            principal.audit_details.set_subject(name.to_string());
            // The run may have gone live already, so it is compared with the state before it.
            if let Some(run) = ctx.replicated.local_view().state.run(&project, &name).cloned()
                && run.policy.full_pipeline.is_some()
            {
                notes.extend(before.describe_continued_releases(&run));
                let store = Arc::clone(&ctx.store);
                let compare = move || hotfix::ungated_server_warnings(&*store, &before, &run);
                warnings.extend(blocking(compare).await.unwrap_or_default());
            }
            Ok(SubmitResponse {
                run: name.to_string(),
                uid: uid.to_string(),
                warnings,
                notes,
                index: ctx.replicated.local_view().index,
                existed,
            })
        }
        reply => Err(grpc_status::unexpected_reply("submit the run", &reply)),
    }
}

/// Whether the blobs that a submission references must already be in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlobRequirement {
    Stored,
    /// For a plan: the digests are known, but the blobs would be uploaded later.
    DigestOnly,
}

impl ValidatedSubmission {
    /// Returns the run that this would be, for comparison with `earlier`, whose name and code it has.
    pub(super) fn as_successor_of(&self, earlier: &Run) -> Run {
        Run {
            pipeline: Arc::new(self.pipeline.clone()),
            params: self.params.clone(),
            param_readers: self.param_usage.clone(),
            files: self.files.clone(),
            pinned: self.pinned.clone(),
            policy: self.policy.clone(),
            ..earlier.clone()
        }
    }

    /// Checks that the run's log entry has space for what the run takes over from an earlier one.
    pub(super) fn check_inherited_size(&self) -> Result<(), Status> {
        if self.policy.resumes.is_none()
            && self.policy.reuses.is_none()
            && self.policy.shell.is_none()
            && self.policy.full_pipeline.is_none()
        {
            return Ok(());
        }
        let bytes = encode(&(&self.pipeline, &self.params, &self.policy)).len();
        if bytes <= RUN_BYTES_MAX {
            return Ok(());
        }

        Err(Status::invalid_argument(format!(
            "with the list of what it takes over, the run is {bytes} bytes, over the limit of \
             {RUN_BYTES_MAX}; take over fewer tasks at a time, or use `runyard retry`"
        )))
    }

    /// Converts the submission into the command that creates its run.
    pub(crate) fn into_command(
        self,
        idempotency: IdempotencyKey,
        git: runyard_proto::v1::Git,
        no_cache: bool,
        priority: i32,
    ) -> SubmitRun {
        SubmitRun {
            project: self.project,
            idempotency,
            pipeline: self.pipeline,
            params: self.params,
            code_root: self.code_root,
            files: self.files,
            param_readers: self.param_usage,
            git: self.git.unwrap_or(GitInfo {
                commit: git.commit,
                branch: git.branch,
                author: git.author,
                subject: git.subject,
                dirty: git.dirty,
                remote: git.remote,
                tag: git.tag,
                ancestry: self.ancestry,
            }),
            no_cache,
            priority,
            resubmits: None,
            policy: self.policy,
            pinned: self.pinned,
            data_trigger: self.data_trigger,
        }
    }
}

/// Validates a user's submission, including its secrets, without changing anything.
pub(super) fn validate_submission(
    ctx: &ServerContext,
    request: &SubmitRequest,
    blobs: BlobRequirement,
) -> Result<ValidatedSubmission, Status> {
    let no_pins = BTreeMap::new();
    validate_with_pins(ctx, request, blobs, &no_pins)
}

/// Like [`validate_submission`], with the versions of some inputs given in `pins`, as for a run that
/// new data starts.
pub(crate) fn validate_with_pins(
    ctx: &ServerContext,
    request: &SubmitRequest,
    blobs: BlobRequirement,
    pins: &BTreeMap<String, PinnedVersion>,
) -> Result<ValidatedSubmission, Status> {
    let submission = validate_except_secrets(ctx, request, blobs, pins)?;
    let view = ctx.replicated.local_view();
    secrets::check_available(
        &view.state,
        &submission.project,
        &submission.pipeline,
        file_name(request),
        &request.pipeline,
    )?;
    Ok(submission)
}

fn file_name(request: &SubmitRequest) -> &str {
    if request.file_name.is_empty() { "runyard.yaml" } else { &request.file_name }
}

/// Validates everything about a submission except its secrets, without changing anything.
pub(crate) fn validate_except_secrets(
    ctx: &ServerContext,
    request: &SubmitRequest,
    blobs: BlobRequirement,
    pins: &BTreeMap<String, PinnedVersion>,
) -> Result<ValidatedSubmission, Status> {
    let project = names::parse_project(&request.project)?;
    let Parsed {
        mut pipeline, warnings, silenced_warnings, verdict_warnings: file_warnings, ..
    } = parse_with_params(file_name(request), &request.pipeline, &request.params)
        .map_err(|diagnostics| invalid_file(request, &diagnostics))?;
    let mut data_trigger = data_trigger::requested_change(
        &ctx.replicated.local_view().state,
        &project,
        &pipeline,
        request,
        file_name(request),
    );
    // The run does not need the triggers.
    pipeline.triggers = Default::default();

    let reads_other_version = warnings
        .iter()
        .chain(&silenced_warnings)
        .any(|warning| warning.code == Code::TriggerOnChosenVersion);
    // Only the client searches the code for a parameter's variable.
    let warnings = warnings.into_iter().filter(|warning| warning.code != Code::UnusedParameter);
    let mut warnings: Vec<String> = warnings.map(|warning| warning.message).collect();
    // A trigger repeats the run's parameters, so its runs would never read the new data.
    if reads_other_version && data_trigger.take().is_some() {
        warnings.push(format!(
            "a parameter replaces the version that the data trigger of {} watches, so this run \
             neither sets nor changes that trigger",
            pipeline.name
        ));
    }
    let mut params = resolve_params(&pipeline, request)?;

    let view = ctx.replicated.local_view();
    if pipeline.date_param.is_none() && request.date_param.is_empty() {
        pipeline.date_param = view.state.released_date_param(&project, &pipeline);
    }
    resolve_date_param(&mut pipeline, &request.date_param, &params)
        .map_err(Status::invalid_argument)?;
    // The days of a range must not replace or skip each other.
    if !request.date_param.is_empty()
        && let Some(concurrency) = &mut pipeline.concurrency
    {
        concurrency.if_running = IfRunning::Queue;
    }
    let shell = request.shell.as_ref();
    for stage in &mut pipeline.stages {
        stage.tracks_mlflow |= request.tracks_mlflow;
        if !view.state.version_keeps_all_writes() {
            let merged = stage.outputs.values_mut().filter(|it| it.from == Collect::Merged);
            merged.for_each(|output| output.from = Collect::First);
        } else if let Some(rule) = &mut stage.checkpoint
            && rule.from == Collect::First
            && stage.outputs.values().any(|output| output.from != Collect::First)
        {
            // The other workers must resume with their outputs too.
            rule.from = Collect::Merged;
        }
        // A file without new keys must run before `cluster finalize`. Its gates then ask instead.
        if !view.state.version_has_strict_defaults() {
            stage.needs_single_run = false;
            if let StageKind::Gate(gate) = &mut stage.kind {
                gate.blocks_undecided_gain = false;
            }
        }
    }
    let full_pipeline = pipeline.clone();
    let (mut pipeline, cached_upstream) = match (shell, request.only_stages.as_slice()) {
        (Some(shell), _) => {
            let host = shell::shell_host(shell)?;
            let hosted = host_in_stage(&mut pipeline, &shell.stage, host, &shell.script);
            warnings.extend(hosted.map_err(Status::invalid_argument)?);
            limit_time(&mut pipeline, shell.timeout_ms);
            (pipeline, BTreeSet::new())
        }
        (None, selected) if !request.reuse.is_empty() => {
            let selected = named_stages(&pipeline, selected)?;
            let (reused, unchecked) =
                select_for_reuse(&mut pipeline, &selected).map_err(|reason| {
                    Status::invalid_argument(format!("cannot use `--reuse`: {reason}"))
                })?;
            warnings.extend(unchecked);
            (pipeline, reused)
        }
        (None, []) => (pipeline, BTreeSet::new()),
        (None, selected) => select_stages(pipeline, selected)?,
    };
    let pipelines = [&pipeline, &full_pipeline];
    let ruling = experiments::rule(&view.state, &project, pipelines, &cached_upstream, request)?;
    warnings.extend(ruling.warnings);
    pipeline.stages.retain(|stage| !ruling.left_out.contains(&stage.name));
    view.state
        .check_captures(&project, &pipeline, &full_pipeline)
        .map_err(Status::failed_precondition)?;
    let pinned = view.state.resolve_pins(&project, &pipeline, pins);
    let pinned = pinned.map_err(|refusal| refusal_status(&refusal))?;
    check_streamed_versions(&pipeline, &pinned).map_err(Status::invalid_argument)?;
    // Adds the built-in stages that fetch remote inputs and check data.
    // `in_place` is the bucket or mount of a dataset that is not in the blob store.
    add_preparation_stages(&mut pipeline, |source| {
        pinned.get(&source.to_string())?.in_place.as_deref()
    });
    reuse_preparations_of(&mut pipeline, &cached_upstream);
    view.state
        .pin_captures(&project, &mut pipeline, &full_pipeline, &pinned)
        .map_err(Status::failed_precondition)?;

    let requested = request.no_promote.then(|| "the run has `--no-promote`".to_owned());
    let no_promote = requested.or(ruling.no_promote);
    if no_promote.is_some() {
        data_trigger = None;
    }

    check_priority(request.priority)?;
    check_size(&pipeline, &params)?;
    let code_root = match request.code_root.as_str() {
        "" => None,
        text => Some(check_tree(ctx, &project, "the code snapshot", text, blobs)?),
    };
    let files = check_file_inputs(ctx, &project, &pipeline, request, blobs)?;

    let pools = ctx.soft_state.pools();
    warnings.extend(check_placement(&view.state, &pools, &project, &pipeline, request.strict)?);
    warnings.extend(oversized_input_warnings(ctx, &project, &pipeline, &pinned, &files));
    warnings.extend(stalled_labels::warning(&view.state, &project, &pipeline, &pinned));
    check_baselines(&view.state, &project, (&pipeline, &full_pipeline), no_promote.is_none())?;
    warnings.extend(late_failure_warnings(
        &view.state,
        &pools,
        &project,
        &pipeline,
        no_promote.is_none(),
    ));

    let code_files = match (code_root, blobs) {
        (Some(root), BlobRequirement::Stored) => {
            content_key::list_snapshot_files(&ctx.store, &project, root).map_err(|error| {
                Status::internal(format!("failed to read the code snapshot: {error}"))
            })?
        }
        _ => request.code_files.clone(),
    };
    if blobs == BlobRequirement::Stored {
        test_files::check(file_name(request), &request.pipeline, &pipeline, &code_files)?;
    }
    let place_warnings = model_places::add_to_pipeline(
        (&view.state, &project),
        &mut pipeline,
        &full_pipeline,
        &code_files,
    );
    warnings.extend(pipeline.shown_warnings(&place_warnings, &[]));
    let found = [file_warnings, place_warnings].concat();
    {
        let reader = code_root.map(|root| CodeSnapshots::reader(&*ctx.store, &project, root));
        let read_file = |path: &str| reader.as_ref()?(path);
        verdict_warnings::add(&mut pipeline, &full_pipeline, found, &code_files, &read_file);
    }
    if no_promote.is_none() && shell.is_none() {
        warnings.extend(omitted_deploy_warnings(&pipeline, &full_pipeline));
        for deploy in pipeline.stages.iter().filter_map(Stage::deploy) {
            check_access(&view.state, &project, deploy).map_err(Status::failed_precondition)?;
        }
        warnings.extend(untrusted_labels::submission_warnings(&view.state, &project, &pipeline));
    }

    let mut notes = Vec::from_iter(ruling.note);
    let snapshot = (&*ctx.store, &project);
    notes.extend(hydra_commas::mark_stages(snapshot, &code_files, &params, &mut pipeline));
    let param_usage = param_usage(&ctx.store, &project, &code_files, &full_pipeline, &params);
    stage_spec::retain_params_of(&pipeline, &full_pipeline, &param_usage, &mut params);

    let mut policy = match shell {
        Some(shell) => {
            shell_policy(ShellSetup { script: shell.script.clone(), ..Default::default() })
        }
        None => RunPolicy { no_promote, experiment: ruling.experiment, ..RunPolicy::default() },
    };
    if pipeline.date_param.is_some() {
        policy.dated_file = Some(file_name(request).to_owned());
    }
    policy.note_omitted_stages(&pipeline, &full_pipeline);
    policy.note_staging_stages(&pipeline, &full_pipeline);
    policy.omitted_tests = view.state.omitted_tests(&pipeline, &full_pipeline);
    policy.full_pipeline = pipeline_to_record(&pipeline, &full_pipeline);
    let ancestry = request.commit_log.as_ref().map_or_else(CommitAncestry::default, |log| {
        let commits =
            log.commits.iter().map(|commit| (commit.id.as_str(), commit.committed_ms / 1000));
        CommitAncestry::from_log(commits, log.shallow)
    });

    Ok(ValidatedSubmission {
        project,
        pipeline,
        params,
        code_root,
        files,
        param_usage,
        cached_upstream,
        code_files,
        warnings,
        notes,
        git: None,
        policy,
        ancestry,
        pinned,
        data_trigger,
    })
}

/// Returns the value of every parameter: the request's, or else the default.
fn resolve_params(
    pipeline: &Pipeline,
    request: &SubmitRequest,
) -> Result<BTreeMap<String, String>, Status> {
    let overrides = request.params.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let params = runyard_pipeline::resolve_params(pipeline, overrides).map_err(|errors| {
        let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
        Status::invalid_argument(messages.join("\n"))
    })?;
    Ok(params.into_iter().map(|(name, value)| (name.to_string(), value.to_string())).collect())
}

/// Checks that the request has a tree for every `file:` input, and returns the trees by path.
fn check_file_inputs(
    ctx: &ServerContext,
    project: &ProjectName,
    pipeline: &Pipeline,
    request: &SubmitRequest,
    blobs: BlobRequirement,
) -> Result<BTreeMap<String, Digest>, Status> {
    let mut files = BTreeMap::new();
    for (path, text) in &request.files {
        files.insert(path.clone(), check_tree(ctx, project, &format!("file:{path}"), text, blobs)?);
    }

    for stage in &pipeline.stages {
        for (name, input) in &stage.inputs {
            if let Source::File(path) = &input.source
                && !files.contains_key(path.as_str())
            {
                return Err(Status::invalid_argument(format!(
                    "stage {}: input {name}: file:{path} was not uploaded; submit with `runyard run`, which \
                     uploads it",
                    stage.name
                )));
            }
        }
    }
    Ok(files)
}

/// Returns warnings about stages and rollouts for which the cluster lacks capacity. If `is_strict`,
/// a stage that no node can ever run is an error.
fn check_placement(
    state: &State,
    pools: &[Arc<NodePool>],
    project: &ProjectName,
    pipeline: &Pipeline,
    is_strict: bool,
) -> Result<Vec<String>, Status> {
    let mut cluster = cluster_snapshot(state);
    // A pool answers for its own nodes, whether or not one is present.
    if !pools.is_empty() {
        cluster.nodes.retain(|_, node| !node.labels.contains_key(POOL_LABEL));
    }
    let mut warnings = Vec::new();
    for stage in &pipeline.stages {
        // A built-in stage fits wherever the stages that need it do, and a sibling wherever its
        // first seed does.
        if stage.role() == StageRole::BuiltIn
            || stage.sibling.as_ref().is_some_and(|it| pipeline.stage(it.of.as_str()).is_some())
            || stage_spec::runs_on_coordinator(stage) && stage.command().is_none()
        {
            continue;
        }

        let schedulable = check_ever_schedulable(&cluster, &stage.resources, stage.nodes);
        let obstacle = schedulable.err().map(|error| error.to_string());
        if let Some(obstacle) = obstacle.or_else(|| missing_container_support(&cluster, stage))
            && let Err(mut obstacles) = pool_for_stage(pools, project, pipeline, stage)
        {
            if pools.is_empty() || !cluster.nodes.is_empty() {
                obstacles.insert(0, obstacle);
            }
            let message = format!("stage {}: {}", stage.name, obstacles.join("; "));
            if is_strict {
                return Err(Status::failed_precondition(message));
            }
            warnings.push(message);
        }

        if let StageKind::Deploy(deploy) = &stage.kind {
            warnings.extend(deploy_stage_warnings(state, project, stage, deploy));
        }
    }
    Ok(warnings)
}

/// Returns a message if the stage has an image but no node can run containers.
fn missing_container_support(cluster: &ClusterSnapshot, stage: &Stage) -> Option<String> {
    let stage = stage.definitions().find(|it| it.image.is_some())?;
    let image = stage.image.as_ref()?.to_string();
    let image = stage.commit_image.as_ref().map_or(&image, |template| &template.0);
    let lacks_runtime = cluster.nodes.values().all(|node| !node.has_containers);
    lacks_runtime.then(|| {
        format!(
            "no node has podman or docker to run image {image}; `runyard doctor --node NAME` shows why"
        )
    })
}

/// Returns a message that names the first upstream stage whose results the selected stages need but
/// that is not in the cache, with the reason.
pub(super) fn describe_uncached_upstream(
    ctx: &ServerContext,
    submission: &ValidatedSubmission,
    request: &SubmitRequest,
) -> Result<Option<String>, Status> {
    if submission.cached_upstream.is_empty() {
        return Ok(None);
    }

    let view = ctx.replicated.local_view();
    let prediction =
        predict(ctx, &view.state, view.index, submission, request, UncheckedResult::IsRestored)?;
    let cached_upstream = submission
        .pipeline
        .stages
        .iter()
        .filter(|stage| submission.cached_upstream.contains(&stage.name));
    let uncached = cached_upstream
        .filter_map(|stage| Some((&stage.name, prediction.stages.get(&stage.name)?)))
        .find(|(_, predicted)| !predicted.cached);

    let ValidatedSubmission { project, pipeline, cached_upstream: upstream, .. } = submission;
    Ok(uncached.map(|(name, predicted)| {
        // A retry has no request to which the flag could be added.
        let remedy = if request.only_stages.is_empty() {
            String::new()
        } else {
            uncached_remedy(&view.state, project, pipeline, upstream)
        };
        format!(
            "the selected stages need results of stage {name}, which are not cached ({}); start from that \
             stage with `--from {name}`{remedy}{}",
            predicted.reason,
            super::expiry::cache_miss_note(&view.state, &submission.project)
        )
    }))
}

/// Reduces the pipeline to `stages` and the upstream stages whose results they use, which are also
/// returned. Dependencies that only impose an order are treated as finished.
pub(super) fn select_stages(
    mut pipeline: Pipeline,
    stages: &[String],
) -> Result<(Pipeline, BTreeSet<StageName>), Status> {
    let selected = named_stages(&pipeline, stages)?;
    let cached_upstream = pipeline.cached_upstream(&selected);

    let mut retained = &selected | &cached_upstream;
    retained.extend(pipeline.preparations_of(&retained));
    retain_stages(&mut pipeline, &retained);
    reuse_preparations_of(&mut pipeline, &cached_upstream);
    Ok((pipeline, cached_upstream))
}

fn named_stages(pipeline: &Pipeline, names: &[String]) -> Result<BTreeSet<StageName>, Status> {
    let selection = Selection { only: names.to_vec(), ..Selection::default() };
    pipeline.select(&selection).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn check_tree(
    ctx: &ServerContext,
    project: &ProjectName,
    description: &str,
    text: &str,
    blobs: BlobRequirement,
) -> Result<Digest, Status> {
    let root = Digest::parse(text)
        .map_err(|error| Status::invalid_argument(format!("{description}: {error}")))?;
    if blobs == BlobRequirement::DigestOnly {
        return Ok(root);
    }

    match ctx.store.has_tree(project, root) {
        Ok(true) => Ok(root),
        Ok(false) => Err(incomplete_upload(&format!("{description} ({})", root.short()))),
        Err(error) if error.is_transient() => {
            tracing::error!(
                what = description,
                error = &error as &dyn std::error::Error,
                "blob store lookup failed"
            );
            let text =
                format!("failed to look up {description}: {error}; submit again in a moment");
            Err(Status::unavailable(text))
        }
        Err(error) => Err(Status::invalid_argument(format!("{description}: {error}"))),
    }
}

fn invalid_file(request: &SubmitRequest, diagnostics: &[Diagnostic]) -> Status {
    // The CLI writes the file of an ad hoc command, so its user cannot change the version.
    if request.file_name == runyard_proto::ADHOC_FILE_NAME
        && diagnostics.iter().any(|it| it.code == Code::UnsupportedVersion)
    {
        return Status::invalid_argument(format!(
            "this CLI submits commands in an unsupported version of the pipeline format; use the \
             CLI of release {}",
            runyard_support::VERSION
        ));
    }
    Status::invalid_argument(render_diagnostics(diagnostics, &request.pipeline))
}

fn render_diagnostics(diagnostics: &[Diagnostic], source: &str) -> String {
    diagnostics.iter().map(|diagnostic| diagnostic.render(source)).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestServer;

    #[tokio::test]
    async fn older_file_version_is_refused_with_a_step_that_its_submitter_can_take() {
        let server = TestServer::new().await;
        for (file_name, remedy) in [
            ("runyard.yaml", "write `version: 3`"),
            (runyard_proto::ADHOC_FILE_NAME, "use the CLI"),
        ] {
            let request = SubmitRequest {
                pipeline: "version: 1\nname: t\nstages: { main: { run: x } }\n".into(),
                file_name: file_name.into(),
                ..Default::default()
            };
            let Err(refusal) = validate_submission(&server.ctx, &request, BlobRequirement::Stored)
            else {
                panic!("{file_name} was accepted")
            };
            assert_eq!(refusal.code(), tonic::Code::InvalidArgument);
            assert!(refusal.message().contains(remedy), "{refusal}");
        }
    }
}
