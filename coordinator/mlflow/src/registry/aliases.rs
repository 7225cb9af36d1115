//! The calls on aliases, and on MLflow's older model stages (`Staging`, `Production`), which are stored as aliases.

use axum::extract::State;
use runyard_requests::grpc_status::refusal_status;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::Role;
use runyard_state::{Command, CommandReply, SetAlias};
use runyard_types::{AliasName, ModelName};
use serde_json::json;
use tonic::{Code, Status};

use super::catalog::{ARCHIVED, ModelCatalog, STAGE_ALIASES, parse_stage};
use super::details::{self, VersionDetails};
use super::{authorize_if_pipeline_stage, versions};
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::request::MlflowRequest;
use crate::response::{empty_reply, reply};

/// MLflow resolves this alias to the newest version.
const LATEST: &str = "latest";

/// Aliases are lowercase, so `Champion` cannot stand beside a protected `champion`.
fn alias_name(text: &str) -> Result<AliasName, MlflowError> {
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
    let mut commands = Vec::new();
    for &(alias, version) in moves {
        caller.audit.set_subject(format!("{model}@{alias}"));
        let mut command = SetAlias {
            project: caller.project.clone(),
            model: model.clone(),
            alias: alias_name(alias)?,
            version,
            principal: caller.user_name().to_owned(),
            override_reason: None,
            expected_revision: None,
            task: None,
        };
        match caller.as_pipeline_stage() {
            Some((attempt, _)) if catalog.state.version_has_release_policy() => {
                command.task = Some(attempt.task.clone())
            }
            _ => authorize_if_pipeline_stage(&catalog.state, caller, Role::Operator)?,
        }

        let command = Command::SetAlias(command);
        catalog
            .state
            .dry_run(command.clone())
            .map_err(|error| with_remedy(refusal_status(&error)))?;
        commands.push(command);
    }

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

fn with_remedy(status: Status) -> MlflowError {
    if status.code() != Code::PermissionDenied {
        return status.into();
    }
    MlflowError::denied(format!("{} (see `runyard models alias --help`)", status.message()))
}

pub(super) async fn get(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let model = catalog.model(fields.text("name")?)?;
    let alias = alias_name(fields.text("alias")?)?;

    // A version is outdated if a newer run had already registered one.
    let newest = || model.versions().find(|version| !version.stored.outdated);
    let number = match model.alias(alias.as_str()) {
        None if alias.as_str() == LATEST => newest().map(|version| version.stored.number),
        number => number,
    };
    let missing = || MlflowError::invalid(format!("Registered model alias {alias} not found."));
    reply(json!({ "model_version": model.version(number.ok_or_else(missing)?)?.to_json() }))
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
        return versions::get(State(ctx), caller, request).await;
    }

    authorize_if_pipeline_stage(&catalog.state, &caller, Role::Operator)?;
    let tracking = ctx.tracking.project(&caller.project);
    for (number, is_archived) in archive_flags {
        let set_flag = move |old: Option<VersionDetails>| {
            Ok(Some(VersionDetails { is_archived, ..old.unwrap_or_default() }))
        };
        details::update(&tracking, &details::version_document(&model.id, number), set_flag).await?;
    }
    versions::get(State(ctx), caller, request).await
}
