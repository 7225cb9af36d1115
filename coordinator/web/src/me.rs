//! Tells the web UI who is logged in, and in which projects.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use runyard_requests::auth::authentication::authenticate_header;
use runyard_requests::auth::credentials::credentials;
use runyard_requests::http_error::API_VERSION;
use runyard_requests::projects::readable_projects;
use runyard_state::entity::Role;
use serde_json::json;

use crate::context::WebContext;
use crate::json::JsonResult;

pub(crate) async fn me(State(ctx): State<WebContext>, headers: HeaderMap) -> JsonResult {
    let view = ctx.replicated.local_view();
    let state = &view.state;
    let user = authenticate_header(state, &credentials(&headers)?)?;

    let projects = readable_projects(state, &user.grants).into_iter();
    let projects =
        projects.map(|(name, role)| json!({ "name": name.as_str(), "role": role.as_str() }));
    let role_in_all_projects = user.grants.role_in(None);

    Ok(Json(json!({
        "api_version": API_VERSION,
        "principal": user.name,
        "projects": projects.collect::<Vec<_>>(),
        "cluster_role": role_in_all_projects.map(Role::as_str),
    })))
}
