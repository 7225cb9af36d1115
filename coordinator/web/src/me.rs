//! Tells the web UI who is logged in, and in which projects.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use runyard_requests::auth::authentication::authenticate_header;
use runyard_requests::auth::credentials::credentials;
use runyard_requests::http_error::API_VERSION;
use runyard_state::entity::Role;
use runyard_types::ProjectName;
use serde_json::json;

use crate::context::WebContext;
use crate::json::JsonResult;

pub(crate) async fn me(State(ctx): State<WebContext>, headers: HeaderMap) -> JsonResult {
    let view = ctx.replicated.local_view();
    let state = &view.state;
    let default_project = ProjectName::default_project();
    let user = authenticate_header(state, &credentials(&headers)?)?;

    // A project exists as soon as something names it.
    let mut names: BTreeSet<&ProjectName> = state.projects_with_blobs();
    names.extend(state.quotas.keys().chain(user.grants.projects.keys()).chain([&default_project]));
    let projects = names.into_iter().filter_map(|name| {
        Some(json!({ "name": name.as_str(), "role": user.grants.role_in(Some(name))?.as_str() }))
    });
    let role_in_all_projects = user.grants.role_in(None);

    Ok(Json(json!({
        "api_version": API_VERSION,
        "principal": user.name,
        "projects": projects.collect::<Vec<_>>(),
        "cluster_role": role_in_all_projects.map(Role::as_str),
    })))
}
