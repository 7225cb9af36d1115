//! The calls on aliases, and on MLflow's older model stages (`Staging`, `Production`), which are stored as aliases.

use axum::extract::State;
use runyard_requests::grpc_status::refusal_status;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{DraftChange, Role};
use runyard_state::{Command, CommandReply, RegistryAction, SetAlias};
use runyard_support::wall_ms;
use runyard_types::{AliasName, AttemptKey, ModelName};
use tonic::{Code, Status};

use super::catalog::{ARCHIVED, ModelCatalog, STAGE_ALIASES, parse_stage};
use super::details::{self, VersionDetails};
use super::stage_use::{self, drafting_attempt, record_draft};
use super::versions::reply_with_version;
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::request::MlflowRequest;
use crate::response::empty_reply;

/// MLflow resolves this alias to the newest version.
pub(super) const LATEST: &str = "latest";

/// Aliases are lowercase, so `Champion` cannot stand beside a protected `champion`.
pub(super) fn alias_name(text: &str) -> Result<AliasName, MlflowError> {
    AliasName::new(&text.to_ascii_lowercase())
        .map_err(|error| MlflowError::invalid(error.to_string()))
}

fn is_reserved(alias: &str) -> bool {
    let digits = alias.strip_prefix('v').unwrap_or(alias);
    alias == LATEST || !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Points each alias to its version, or removes it. If `catalog` shows that one may not move, none does.
/// Returns `false` if the release policy skipped a move that a pipeline stage requested, which is no error.
async fn move_aliases(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    catalog: &ModelCatalog,
    model: &ModelName,
    moves: &[(&str, Option<u64>)],
) -> Result<bool, MlflowError> {
    if let Some(attempt) = drafting_attempt(caller) {
        return draft_moves(ctx, caller, &catalog.state, attempt, model, moves).await;
    }

    let mut commands = Vec::new();
    for &(alias, version) in moves {
        caller.audit.set_subject(format!("{model}@{alias}"));
        let command = Command::SetAlias(set_alias(caller, model, alias_name(alias)?, version));
        if let Err(refusal) = catalog.state.dry_run(command.clone()) {
            let status = refusal_status(&refusal);
            let attempt = stage_use::recorded_attempt(caller);
            if let Some(attempt) = attempt.filter(|_| status.code() == Code::PermissionDenied) {
                stage_use::record(ctx, attempt, RegistryAction::Refusal).await?;
            }
            return Err(with_remedy(status));
        }
        commands.push(command);
    }

    stage_use::record_change(ctx, &catalog.state, caller, model).await?;
    for command in commands {
        let idempotency_key = None;
        let reply = propose_idempotent(&ctx.replicated, idempotency_key, command)
            .await
            .map_err(with_remedy)?;
        let was_skipped = reply == CommandReply::Done;
        if was_skipped {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Does what [`move_aliases`] does, for a run that may not promote.
async fn draft_moves(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    state: &runyard_state::State,
    attempt: &AttemptKey,
    model: &ModelName,
    moves: &[(&str, Option<u64>)],
) -> Result<bool, MlflowError> {
    for &(alias, number) in moves {
        let alias = alias_name(alias)?;
        let stage = caller.as_pipeline_stage();
        if !stage.is_some_and(|(_, run)| state.is_left_to_gate(run, model, &alias)) {
            record_draft(ctx, attempt, model, DraftChange::Alias { alias, number }).await?;
            continue;
        }

        // A release would skip this move too. The policy skips the command, and says so in the run.
        if state.model(&caller.project, model).is_some() {
            let any_version = None;
            let command = Command::SetAlias(set_alias(caller, model, alias, any_version));
            let idempotency_key = None;
            propose_idempotent(&ctx.replicated, idempotency_key, command).await?;
        }
        return Ok(false);
    }
    Ok(true)
}

fn set_alias(
    caller: &MlflowCaller,
    model: &ModelName,
    alias: AliasName,
    version: Option<u64>,
) -> SetAlias {
    SetAlias {
        project: caller.project.clone(),
        model: model.clone(),
        alias,
        version,
        principal: caller.user_name().to_owned(),
        override_reason: None,
        expected_revision: None,
        task: caller.as_pipeline_stage().map(|(attempt, _)| attempt.task.clone()),
    }
}

fn with_remedy(status: Status) -> MlflowError {
    if status.code() != Code::PermissionDenied {
        return status.into();
    }
    MlflowError::denied(format!("{} (see `runyard models alias --help`)", status.message()))
}

pub(super) async fn set(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let model = catalog.model(fields.text("name")?)?;
    let alias = alias_name(fields.text("alias")?)?;
    if is_reserved(alias.as_str()) {
        let message = format!("the alias '{alias}' is reserved, because it reads as a version");
        return Err(MlflowError::invalid(message));
    }

    let number = model.requested_version(fields)?.stored.number;
    if model.alias(alias.as_str()) != Some(number) {
        move_aliases(&ctx, &caller, &catalog, &model.id, &[(alias.as_str(), Some(number))]).await?;
    }
    empty_reply()
}

pub(super) async fn delete(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let model = catalog.model(fields.text("name")?)?;
    let alias = alias_name(fields.text("alias")?)?;

    if model.alias(alias.as_str()).is_some() {
        move_aliases(&ctx, &caller, &catalog, &model.id, &[(alias.as_str(), None)]).await?;
    }
    empty_reply()
}

pub(super) async fn transition_stage(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let model = catalog.model(fields.text("name")?)?;
    let stage = parse_stage(fields.text("stage")?)?;
    let number = model.requested_version(fields)?.stored.number;
    let archives_others = fields.flag("archive_existing_versions")?.unwrap_or(false);

    let mut archive_flags = vec![(number, stage == ARCHIVED)];
    let mut moves = Vec::new();
    for (alias_stage, alias) in STAGE_ALIASES {
        let holder = model.alias(alias);
        if alias_stage == stage && holder != Some(number) {
            // First, so that the version keeps its stage if this move is skipped.
            moves.insert(0, (alias, Some(number)));
            if archives_others && let Some(displaced) = holder {
                archive_flags.push((displaced, true));
            }
        } else if alias_stage != stage && holder == Some(number) {
            moves.push((alias, None));
        }
    }

    if !move_aliases(&ctx, &caller, &catalog, &model.id, &moves).await? {
        return reply_with_version(&ctx, &caller, &request).await;
    }

    for (number, is_archived) in archive_flags {
        if let Some(attempt) = drafting_attempt(&caller) {
            record_draft(&ctx, attempt, &model.id, DraftChange::Archive { number, is_archived })
                .await?;
            continue;
        }

        stage_use::authorize(&catalog.state, &caller, Role::Operator)?;
        let set_flag = move |old: Option<VersionDetails>| {
            Ok(Some(VersionDetails {
                is_archived,
                staged_ms: wall_ms(),
                ..old.unwrap_or_default()
            }))
        };
        let tracking = ctx.tracking.project(&caller.project);
        details::update(&tracking, &details::version_document(&model.id, number), set_flag).await?;
    }
    reply_with_version(&ctx, &caller, &request).await
}
