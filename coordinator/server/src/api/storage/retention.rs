//! The RPCs that show and set retention.

use std::collections::BTreeMap;

use runyard_controllers::collect::COLLECTION_IS_OFF;
use runyard_proto::v1::{RetentionPolicy, RetentionRule, SetRetentionRequest};
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::RetainedData;
use runyard_state::{Command, SetRetention, State};
use runyard_types::ProjectName;
use tonic::Status;

use crate::context::ServerContext;

pub(super) async fn get(ctx: &ServerContext, project: &str) -> Result<RetentionPolicy, Status> {
    let project = project_or_all(project)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    Ok(policy(&view.state, project.as_ref()))
}

pub(super) async fn set(
    ctx: &ServerContext,
    principal: Principal,
    request: SetRetentionRequest,
) -> Result<RetentionPolicy, Status> {
    let SetRetentionRequest { project, outputs, checkpoints, logs, cache, partial } = request;
    let project = project_or_all(&project)?;
    if let Some(project) = &project {
        check_project_exists(ctx, project).await?;
    }

    let mut periods = BTreeMap::new();
    let texts = [outputs, checkpoints, logs, cache, partial];
    for (data, text) in RetainedData::ALL.into_iter().zip(texts) {
        let period = match text.as_str() {
            "" => continue,
            "default" => None,
            text => Some(text.parse().map_err(|error: String| Status::invalid_argument(error))?),
        };
        periods.insert(data, period);
    }

    // While collection is off, this period records that.
    let sets_partial_default = project.is_none() && periods.contains_key(&RetainedData::Partial);
    if sets_partial_default && !ctx.replicated.local_view().state.is_collection_on() {
        return Err(Status::failed_precondition(format!(
            "cannot set the default for partial outputs: {COLLECTION_IS_OFF}"
        )));
    }

    let command = SetRetention { project: project.clone(), periods, principal: principal.name };
    propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::SetRetention(command))
        .await?;
    Ok(policy(&ctx.replicated.local_view().state, project.as_ref()))
}

/// Refuses an unknown project. Its name may be a typo, which would leave the intended project's
/// data to expire.
async fn check_project_exists(ctx: &ServerContext, project: &ProjectName) -> Result<(), Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    if view.state.knows_project(project) || ctx.store.project_names().contains(project) {
        return Ok(());
    }
    Err(Status::not_found(format!(
        "project `{project}` has no runs, users, secrets or stored data; check its name, or first \
         give a user a role in it"
    )))
}

fn project_or_all(text: &str) -> Result<Option<ProjectName>, Status> {
    (!text.is_empty()).then(|| names::parse_project(text)).transpose()
}

fn policy(state: &State, project: Option<&ProjectName>) -> RetentionPolicy {
    let retention = &state.retention;
    let rule = |data: RetainedData| {
        let project_period = project.and_then(|project| retention.project_period(project, data));
        let mark = project.and_then(|project| retention.expiry_mark(project, data));
        RetentionRule {
            kind: data.as_str().to_owned(),
            keep_ms: project_period
                .unwrap_or_else(|| retention.default_period(data))
                .duration()
                .map(|duration| duration.0),
            is_default: project_period.is_none(),
            expired_before_ms: mark.map_or(0, |mark| mark.before.0),
        }
    };

    RetentionPolicy {
        project: project.map(ToString::to_string).unwrap_or_default(),
        rules: RetainedData::ALL.into_iter().map(rule).collect(),
    }
}
