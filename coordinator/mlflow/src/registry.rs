//! MLflow's model registry calls, on Runyard's own registry.
//!
//! Versions, aliases and a version's tags are in the replicated state, and change by the same commands as with the CLI. What only
//! MLflow knows of is in the tracking store ([`details`]). A run that may not promote makes [`drafts`] instead of changes.

mod aliases;
mod catalog;
mod details;
mod drafts;
mod models;
mod query;
mod reads;
mod search;
mod source;
mod stage_use;
mod versions;

pub use reads::describe_changed_read;
pub(crate) use stage_use::drafting_attempt;

use crate::route::{MlflowRoute, route};

pub(crate) fn routes() -> Vec<MlflowRoute> {
    let mut routes = vec![
        route("POST mlflow/registered-models/create", models::create),
        route("PATCH mlflow/registered-models/update", models::update),
        route("POST mlflow/registered-models/set-tag", models::set_tag),
        route("DELETE mlflow/registered-models/delete-tag", models::delete_tag),
        route("DELETE mlflow/registered-models/delete", models::delete),
        route("POST mlflow/registered-models/rename", models::refuse_rename),
        route("POST mlflow/registered-models/alias", aliases::set),
        route("DELETE mlflow/registered-models/alias", aliases::delete),
        route("POST mlflow/model-versions/transition-stage", aliases::transition_stage),
        route("POST mlflow/model-versions/create", versions::create),
        route("PATCH mlflow/model-versions/update", versions::update),
        route("POST mlflow/model-versions/set-tag", versions::set_tag),
        route("DELETE mlflow/model-versions/delete-tag", versions::delete_tag),
        route("DELETE mlflow/model-versions/delete", versions::delete),
    ];
    routes.extend(query::routes());
    routes
}
