//! The calls on aliases, and on the stages that they replaced in MLflow.

use axum::extract::State;
use runyard_state::entity::Role;
use runyard_state::{Command, SetAlias};
use runyard_types::{AliasName, ModelName};
use serde_json::json;
use tonic::Code;

use super::catalog::{ARCHIVED, ModelCatalog, STAGE_ALIASES, parse_stage};
use super::details::{self, VersionDetails};
use super::{check_stage, versions};
use crate::context::ServerContext;
use crate::mlflow::caller::MlflowCaller;
use crate::mlflow::error::{MlflowError, MlflowResult};
use crate::mlflow::request::MlflowRequest;
use crate::mlflow::response::{empty_reply, reply};
use crate::proposals::propose_idempotent;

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

/// Points an alias to a version, or removes it.
async fn move_alias(
    ctx: &ServerContext,
    caller: &MlflowCaller,
    (model, alias): (&ModelName, &str),
    version: Option<u64>,
) -> Result<(), MlflowError> {
    let alias = alias_name(alias)?;
    caller.audit.about(format!("{model}@{alias}"));
    let command = Command::SetAlias(SetAlias {
        project: caller.project.clone(),
        model: model.clone(),
        alias,
        version,
        principal: caller.user_name().to_owned(),
        override_reason: None,
        expected_revision: None,
    });
    match propose_idempotent(&ctx.replicated, None, command).await {
        Ok(_) => Ok(()),
        Err(status) if status.code() == Code::PermissionDenied => Err(MlflowError::denied(
            format!("{} (see `runyard models alias --help`)", status.message()),
        )),
        Err(status) => Err(status.into()),
    }
}

pub(super) async fn get(
    State(ctx): State<ServerContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let (fields, catalog) = (request.fields(), ModelCatalog::load(&ctx, &caller).await?);
    let (model, alias) = (catalog.model(fields.text("name")?)?, alias_name(fields.text("alias")?)?);
    let newest = || model.versions().next().filter(|_| alias.as_str() == LATEST);
    let number = model.alias(alias.as_str()).or_else(|| Some(newest()?.stored.number));
    let missing = || MlflowError::invalid(format!("Registered model alias {alias} not found."));
    reply(json!({ "model_version": model.version(number.ok_or_else(missing)?)?.to_json() }))
}

pub(super) async fn set(
    State(ctx): State<ServerContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let (fields, catalog) = (request.fields(), ModelCatalog::load(&ctx, &caller).await?);
    check_stage(&catalog.state, &caller, Role::Operator)?;
    let (model, alias) = (catalog.model(fields.text("name")?)?, alias_name(fields.text("alias")?)?);
    if is_reserved(alias.as_str()) {
        let why = format!("the alias '{alias}' is reserved, because it reads as a version");
        return Err(MlflowError::invalid(why));
    }
    let number = model.requested_version(fields)?.stored.number;
    if model.alias(alias.as_str()) != Some(number) {
        move_alias(&ctx, &caller, (&model.id, alias.as_str()), Some(number)).await?;
    }
    empty_reply()
}

pub(super) async fn delete(
    State(ctx): State<ServerContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let (fields, catalog) = (request.fields(), ModelCatalog::load(&ctx, &caller).await?);
    check_stage(&catalog.state, &caller, Role::Operator)?;
    let (model, alias) = (catalog.model(fields.text("name")?)?, alias_name(fields.text("alias")?)?);
    if model.alias(alias.as_str()).is_some() {
        move_alias(&ctx, &caller, (&model.id, alias.as_str()), None).await?;
    }
    empty_reply()
}

pub(super) async fn transition_stage(
    State(ctx): State<ServerContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let (fields, catalog) = (request.fields(), ModelCatalog::load(&ctx, &caller).await?);
    check_stage(&catalog.state, &caller, Role::Operator)?;
    let (model, stage) =
        (catalog.model(fields.text("name")?)?, parse_stage(fields.text("stage")?)?);
    let number = model.requested_version(fields)?.stored.number;
    let archives_others = fields.flag("archive_existing_versions")?.unwrap_or(false);
    let mut archived = vec![(number, stage == ARCHIVED)];
    // The new alias goes first, so that nothing changes if it is protected.
    let mut aliases = STAGE_ALIASES;
    aliases.sort_by_key(|(own, _)| *own != stage);
    for (own, alias) in aliases {
        let holder = model.alias(alias);
        if own == stage && holder != Some(number) {
            move_alias(&ctx, &caller, (&model.id, alias), Some(number)).await?;
            archived.extend(holder.filter(|_| archives_others).map(|other| (other, true)));
        } else if own != stage && holder == Some(number) {
            move_alias(&ctx, &caller, (&model.id, alias), None).await?;
        }
    }
    let tracking = ctx.tracking.project(&caller.project);
    for (number, is_archived) in archived {
        let mark = move |old: Option<VersionDetails>| {
            Ok(Some(VersionDetails { is_archived, ..old.unwrap_or_default() }))
        };
        details::update(&tracking, &details::version_document(&model.id, number), mark).await?;
    }
    versions::get(State(ctx), caller, request).await
}
