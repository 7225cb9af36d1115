//! MLflow's model registry calls, on Runyard's own registry.
//!
//! Versions, aliases and a version's tags are in the replicated state, and change by the same commands as with the CLI. What only
//! MLflow knows of is in the tracking store ([`details`]).

mod aliases;
mod catalog;
mod details;
mod models;
mod search;
mod source;
mod versions;

use runyard_state::State;
use runyard_state::entity::Role;

use crate::caller::MlflowCaller;
use crate::error::MlflowError;
use crate::route::{MlflowRoute, route};

pub(crate) fn routes() -> Vec<MlflowRoute> {
    vec![
        route("POST mlflow/registered-models/create", models::create),
        route("GET mlflow/registered-models/get", models::get),
        route("GET mlflow/registered-models/search", search::models),
        route("GET mlflow/registered-models/get-latest-versions", models::latest_versions),
        route("POST mlflow/registered-models/get-latest-versions", models::latest_versions),
        route("PATCH mlflow/registered-models/update", models::update),
        route("POST mlflow/registered-models/set-tag", models::set_tag),
        route("DELETE mlflow/registered-models/delete-tag", models::delete_tag),
        route("DELETE mlflow/registered-models/delete", models::delete),
        route("POST mlflow/registered-models/rename", models::refuse_permanent_change),
        route("GET mlflow/registered-models/alias", aliases::get),
        route("POST mlflow/registered-models/alias", aliases::set),
        route("DELETE mlflow/registered-models/alias", aliases::delete),
        route("POST mlflow/model-versions/transition-stage", aliases::transition_stage),
        route("POST mlflow/model-versions/create", versions::create),
        route("GET mlflow/model-versions/get", versions::get),
        route("GET mlflow/model-versions/get-download-uri", versions::download_uri),
        route("GET mlflow/model-versions/search", search::versions),
        route("PATCH mlflow/model-versions/update", versions::update),
        route("POST mlflow/model-versions/set-tag", versions::set_tag),
        route("DELETE mlflow/model-versions/delete-tag", versions::delete_tag),
        route("DELETE mlflow/model-versions/delete", models::refuse_permanent_change),
    ]
}

/// Checks that a stage's run may change the registry, and that its owner has `role`. A user's role is in the call's policy.
fn authorize_if_pipeline_stage(
    state: &State,
    caller: &MlflowCaller,
    role: Role,
) -> Result<(), MlflowError> {
    let Some((_, run)) = caller.as_pipeline_stage() else { return Ok(()) };
    state.check_may_change_registry(run, role).map_err(MlflowError::denied)
}
