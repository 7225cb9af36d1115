//! The authorized caller of an MLflow call: a user with a token, or a stage through its agent.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use runyard_requests::audit::pending_record::AuditDetails;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::auth::authorization::{AuthzContext, AuthzScope};
use runyard_state::State;
use runyard_state::entity::{Role, Run};
use runyard_tracking::{ProjectTracking, StageOrigin};
use runyard_types::{AttemptKey, ProjectName};

use crate::context::MlflowContext;
use crate::error::MlflowError;

/// The caller of a handler. It has already been checked against the call's row in [`crate::policy`].
#[derive(Debug, Clone)]
pub(crate) struct MlflowCaller {
    pub(crate) project: ProjectName,
    pub(crate) identity: MlflowIdentity,
    /// Lets the handler add details to the audit record. The subject is already set from the request's ID or name.
    pub(crate) audit: AuditDetails,
}

#[derive(Debug, Clone)]
pub(crate) enum MlflowIdentity {
    User(Principal),
    /// A live attempt of a stage of `run`.
    Stage {
        attempt: AttemptKey,
        run: Arc<Run>,
    },
}

impl MlflowCaller {
    /// Returns the user's name, or the owner of the stage's run.
    pub(crate) fn user_name(&self) -> &str {
        match &self.identity {
            MlflowIdentity::User(principal) => &principal.name,
            MlflowIdentity::Stage { run, .. } => run.owner(),
        }
    }

    /// Returns the attempt and its pipeline run if the caller is a stage.
    pub(crate) fn as_pipeline_stage(&self) -> Option<(&AttemptKey, &Run)> {
        match &self.identity {
            MlflowIdentity::User(_) => None,
            MlflowIdentity::Stage { attempt, run } => Some((attempt, run)),
        }
    }

    /// Returns the project's tracking data, with this caller as the writer.
    pub(crate) fn tracking(&self, ctx: &MlflowContext) -> ProjectTracking {
        let stage = self.as_pipeline_stage();
        let origin = stage.map(|(key, run)| StageOrigin { attempt: key.clone(), run_uid: run.uid });
        ctx.tracking.project(&self.project).written_by(origin)
    }

    /// Checks during a transfer that the user still has `role`, or that the stage's attempt has not ended.
    pub(crate) fn check_still_allowed(&self, state: &State, role: Role) -> Result<(), MlflowError> {
        let Some((key, _)) = self.as_pipeline_stage() else {
            return self.require_role(state, role, "the transfer was stopped");
        };
        match state.attempt(key) {
            Some((_, attempt)) if attempt.outcome.is_none() => Ok(()),
            _ => Err(MlflowError::denied(format!("attempt {key} ended during the transfer"))),
        }
    }

    /// Checks that the caller is a user with `role` in the project. `action` starts the error message.
    pub(crate) fn require_role(
        &self,
        state: &State,
        role: Role,
        action: &str,
    ) -> Result<(), MlflowError> {
        let MlflowIdentity::User(principal) = &self.identity else {
            return Err(MlflowError::denied(format!("{action}: a stage may not do this")));
        };

        let scope = AuthzScope::Project(self.project.clone());
        let authorization = AuthzContext::new(principal, Some(role), scope);
        authorization
            .authorize(state)
            .map_err(|status| MlflowError::denied(format!("{action}: {}", status.message())))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for MlflowCaller {
    type Rejection = MlflowError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, MlflowError> {
        let caller = parts.extensions.remove::<Self>();
        caller.ok_or_else(|| MlflowError::internal("the request was not authorized"))
    }
}
