//! The routes at which users' MLflow clients arrive: `/mlflow/PROJECT/api/…`, and `/api/…` for the default project.

use axum::Router;
use axum::extract::{Request, State};
use axum::http::Uri;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::any;
use runyard_transport::ConnectInfo;
use runyard_types::ProjectName;
use tower::ServiceExt as _;

use crate::access::UserOrigin;
use crate::error::MlflowError;
use crate::policy::{API_PREFIXES, PROJECT_PREFIX, split_project};

/// Returns the routes that pass users' requests on to `call_router`.
pub(crate) fn router(call_router: Router) -> Router {
    let prefixes = API_PREFIXES.into_iter().chain([PROJECT_PREFIX]);
    let add_route =
        |router: Router<Router>, prefix| router.route(&format!("{prefix}{{*rest}}"), any(dispatch));
    prefixes.fold(Router::new(), add_route).with_state(call_router)
}

async fn dispatch(
    State(call_router): State<Router>,
    request: Request,
) -> Result<Response, MlflowError> {
    let (mut parts, body) = request.into_parts();
    let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
    let (name, path) = split_project(parts.uri.path()).unwrap_or_default();
    let project = match name {
        "" => ProjectName::default_project(),
        name => ProjectName::new(name).map_err(|error| {
            MlflowError::invalid(format!(
                "the tracking URI must be https://HOST/mlflow/PROJECT: {error}"
            ))
        })?,
    };
    if matches!(path, "" | "/") {
        // The client prints links to `TRACKING_URI/#/experiments/…`. The browser keeps the fragment, and the web UI knows it.
        return Ok(Redirect::to(&format!("/?project={project}")).into_response());
    }

    let call = target.get(parts.uri.path().len() - path.len()..).unwrap_or_default();
    let uri = call.parse::<Uri>();
    parts.uri = uri.map_err(|error| MlflowError::invalid(format!("invalid path: {error}")))?;

    // Drop this route's path parameters, which the handlers would see before their own.
    let connection = std::mem::take(&mut parts.extensions).remove::<ConnectInfo>();
    if let Some(connection) = connection {
        parts.extensions.insert(connection);
    }
    parts.extensions.insert(UserOrigin(project));

    let Ok(response) = call_router.oneshot(Request::from_parts(parts, body)).await;
    Ok(response)
}
