//! Starts a run for each pending firing of a data trigger, that is, each time new data set it off.
//!
//! If a user's submission declared the trigger, this loop submits it again. A repository's trigger
//! is left to that repository's poll.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use runyard_leader::run_policy::concurrency_groups;
use runyard_pipeline::{Notify, Severity, parse_despite_errors, parse_with_params};
use runyard_proto::v1::{Git, SubmitRequest};
use runyard_replication::ProposalError;
use runyard_requests::admission::storage_quota;
use runyard_requests::auth::authorization::describe_operator_stage;
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_state::entity::{DataFiring, DataTriggerKey, Role, RunTemplate, TriggerOwner};
use runyard_state::{Command, DataTriggerChange, IdempotencyKey, RefuseFiring, SubmitRun};
use runyard_support::{truncate_with_ellipsis, wall_ms};
use runyard_transport::task::blocking;
use runyard_types::{Digest, TimestampMs, Uid, encode};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use crate::context::CiContext;

/// Minimum time between two passes over the state, which changes often.
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// How long a firing waits after a temporary failure, such as a full quota.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How late the end of a cool-down is noticed, which changes nothing in the state.
const COOL_DOWN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REASON_BYTES_MAX: usize = 1_000;

/// Runs until `stop`.
pub(crate) async fn run(ctx: CiContext, stop: CancellationToken) {
    stop.run_until_cancelled(follow_state(&ctx)).await;
}

async fn follow_state(ctx: &CiContext) {
    let mut changes = ctx.replicated.watch();
    // When each pending firing was last handled, by number.
    let mut handled_at: BTreeMap<u64, Instant> = BTreeMap::new();
    loop {
        changes.mark_unchanged();
        let triggers = ctx.replicated.local_view().state.data_triggers.triggers.clone();
        let previously_handled_at = std::mem::take(&mut handled_at);
        let mut has_waiting_firing = false;
        for (key, trigger) in &triggers {
            let (project, owner) = key;
            let now = TimestampMs(wall_ms());
            let due = ctx.replicated.local_view().state.due_firings(project, trigger, now);
            has_waiting_firing |= due.len() < trigger.pending.len();

            match (owner, &trigger.template, due.first()) {
                // A poll handles all firings, and tries again by itself.
                (TriggerOwner::Repository { repository, .. }, _, _) => {
                    if due.iter().any(|it| !previously_handled_at.contains_key(&it.number)) {
                        ctx.repositories.request_poll(&(project.clone(), repository.clone()));
                    }
                    handled_at.extend(due.iter().map(|firing| (firing.number, Instant::now())));
                }
                (_, Some(template), Some(oldest)) => {
                    let recent_attempt = previously_handled_at
                        .get(&oldest.number)
                        .filter(|at| at.elapsed() < RETRY_INTERVAL);
                    if recent_attempt.is_none() {
                        fire(ctx, key, template, oldest, trigger.delay_reason.as_deref()).await;
                    }
                    handled_at.insert(
                        oldest.number,
                        recent_attempt.copied().unwrap_or_else(Instant::now),
                    );
                }
                _ => {}
            }
        }

        sleep(PASS_INTERVAL_MIN).await;
        tokio::select! {
            // All branches are cancel-safe.
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep(RETRY_INTERVAL), if !handled_at.is_empty() => {}
            () = sleep(COOL_DOWN_CHECK_INTERVAL), if has_waiting_firing => {}
        }
    }
}

/// Starts the run of one firing, or records why it has none. `delay_reason` is the reason recorded so far.
async fn fire(
    ctx: &CiContext,
    key: &DataTriggerKey,
    template: &RunTemplate,
    firing: &DataFiring,
    delay_reason: Option<&str>,
) {
    let Err(failure) = Box::pin(submit(ctx, key, template, firing)).await else { return };

    let is_temporary =
        matches!(failure.code(), Code::Unavailable | Code::ResourceExhausted | Code::Internal);
    let reason = truncate_with_ellipsis(failure.message(), REASON_BYTES_MAX);
    if is_temporary && delay_reason == Some(reason.as_str()) {
        return;
    }

    // `if-running: skip` is no fault, and an outage of the store or the leader passes by itself.
    let is_fault =
        !matches!(failure.code(), Code::AlreadyExists | Code::Unavailable | Code::Internal);
    let alert = if is_fault { Some(template_webhooks(template).await) } else { None };

    let refusal =
        RefuseFiring { trigger: key.clone(), firing: firing.number, reason, is_temporary, alert };
    match ctx.replicated.propose(Command::RefuseFiring(refusal)).await {
        // A refusal means that the firing is no longer pending.
        Ok(_) | Err(ProposalError::Refused(_)) => {}
        Err(error) => tracing::warn!(%error, "failed to record why a data trigger started no run"),
    }
}

/// Returns the `notify:` of the submitted file, whose run may have been archived. A refused file has it
/// too, so that the refusal is reported.
pub async fn template_webhooks(template: &RunTemplate) -> Vec<Notify> {
    let file = template.file.clone();
    let pipeline = blocking(move || parse_despite_errors(&file.name, &file.text, &file.params));
    pipeline.await.ok().flatten().map(|pipeline| pipeline.notify).unwrap_or_default()
}

/// Returns the cause and the remedy if this release refuses the submitted file, which an earlier one
/// accepted. Blocks.
pub fn template_refusal(template: &RunTemplate) -> Option<String> {
    let RunTemplate { file, run, .. } = template;
    let diagnostics = parse_with_params(&file.name, &file.text, &file.params).err()?;
    // An old version may be the cause of the other errors.
    let errors = diagnostics.iter().filter(|it| it.severity == Severity::Error);
    let error = errors.min_by_key(|it| it.code != runyard_pipeline::Code::UnsupportedVersion)?;
    Some(format!(
        "the trigger repeats {run}, whose file is refused ({} in {}): {}; then submit the pipeline \
         again with `runyard run`",
        error.code, error.file, error.message
    ))
}

/// Submits the template again, with the checks that its user's own submission would get now.
async fn submit(
    ctx: &CiContext,
    (project, owner): &DataTriggerKey,
    template: &RunTemplate,
    firing: &DataFiring,
) -> Result<(), Status> {
    let stored = template.clone();
    let refusal = blocking(move || template_refusal(&stored)).await;
    if let Some(refusal) = refusal.map_err(grpc_status::task_failed("parse the pipeline"))? {
        return Err(Status::invalid_argument(refusal));
    }

    let _guard = ctx.store.guard_against_collection();
    let (commit, branch) = (template.git.commit.clone(), template.git.branch.clone());
    let request = SubmitRequest {
        // Only a run that may release sets a trigger. Its runs are marked if a release ref has other code.
        git: Some(Git { commit, branch, dirty: template.git.dirty, ..Default::default() }),
        release: true,
        project: project.to_string(),
        pipeline: template.file.text.clone(),
        file_name: template.file.name.clone(),
        params: template.file.params.clone(),
        code_root: template.code_root.map(|root| root.to_string()).unwrap_or_default(),
        files: template.files.iter().map(|(path, root)| (path.clone(), root.to_string())).collect(),
        ..Default::default()
    };
    let pins = ctx.replicated.local_view().state.pins_of_firing(project, firing);
    let idempotency = IdempotencyKey {
        principal: template.principal.clone(),
        key: Uid(ulid::Ulid::generate()),
        request: Digest::of(&encode(firing)),
    };
    let host = Arc::clone(&ctx.host);
    let check = move || host.validate_repeated_run(&request, &pins, idempotency);
    let validated = blocking(check).await;
    let validated = validated.map_err(grpc_status::task_failed("validate the pipeline"))??;

    // Some stages may be submitted only by an operator.
    let role =
        describe_operator_stage(&validated.pipeline).map_or(Role::Submitter, |_| Role::Operator);
    let permission =
        ctx.replicated.local_view().state.check_user_has_role(&template.principal, project, role);
    permission.map_err(|missing_role| {
        Status::permission_denied(format!(
            "the trigger repeats {}, whose submitter {missing_role}; submit the pipeline again as a user \
             who has that role",
            template.run
        ))
    })?;
    ctx.host.check_earlier_sweeps(&validated).await?;
    storage_quota::check_storage_quota(&ctx.replicated, &ctx.store, project)?;

    let mut command = SubmitRun {
        git: template.git.clone(),
        data_trigger: Some(DataTriggerChange::Fire(owner.clone())),
        priority: template.priority,
        ..validated
    };
    command.policy.data_firing = Some(Box::new(firing.clone()));
    command.policy.groups = concurrency_groups(&command).map_err(Status::invalid_argument)?;

    ctx.replicated
        .propose(Command::SubmitRun(Box::new(command)))
        .await
        .map(drop)
        .map_err(proposal_status)
}
