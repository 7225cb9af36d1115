//! MLflow's REST protocol, on the tracking store and the model registry.
//!
//! Users arrive through `entry`, and stages through their agent's tunnel. Both then pass `access`, which applies the call's
//! row in [`policy`].
//!
//! Invariant: every error has MLflow's form, no route accepts the login cookie, and no response is rendered by a browser.

mod access;
mod artifact_path;
mod artifacts;
mod body;
mod caller;
mod context;
mod entry;
pub mod error;
mod experiments;
mod logged_models;
mod logging;
mod ownership;
mod point_receipt;
pub mod policy;
mod registry;
mod request;
mod response;
mod route;
mod runs;
mod search;
mod server_info;
mod tags;
pub mod tracking;
mod views;

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderName, HeaderValue, Method, Uri};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::Response;

pub use self::access::TunnelOrigin;
pub use self::body::JSON_BYTES_MAX;
pub use self::context::MlflowContext;
use self::error::MlflowError;
pub use self::logging::LoggedTaskMetrics;
pub use self::point_receipt::{KeptPoints, PointReceipt};
pub use self::registry::describe_changed_read;
use self::route::MlflowRoute;

const HEADERS: [(&str, &str); 3] = [
    ("content-security-policy", "default-src 'none'; sandbox"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
];

/// Returns the routes for users' MLflow clients.
pub fn router(ctx: &MlflowContext) -> Router {
    entry::router(calls_router(ctx)).layer(map_response(add_headers))
}

/// Returns the router of the calls. It refuses a request that neither `entry` nor the agent's tunnel has marked.
pub fn calls_router(ctx: &MlflowContext) -> Router {
    let auth = Arc::new(ctx.auth.clone());
    let add_route = |router: Router<MlflowContext>, MlflowRoute { policy, handler }| {
        let check = from_fn_with_state((Arc::clone(&auth), policy), access::check);
        router.route(&policy.path(), handler.route_layer(check))
    };
    handlers()
        .fold(Router::new(), add_route)
        .fallback(not_served)
        .method_not_allowed_fallback(not_served)
        .layer(from_fn_with_state(ctx.tracking.clone(), point_receipt::add_receipt))
        .with_state(ctx.clone())
}

fn handlers() -> impl Iterator<Item = MlflowRoute> {
    [
        server_info::routes(),
        experiments::routes(),
        runs::routes(),
        logging::routes(),
        logged_models::routes(),
        search::routes(),
        artifacts::routes(),
        registry::routes(),
    ]
    .into_iter()
    .flatten()
}

async fn not_served(method: Method, uri: Uri) -> MlflowError {
    let path = uri.path();
    if path.starts_with("/api/2.0/mlflow-artifacts/mpu/") {
        // The client recognizes these words, and then uploads the file in one request.
        return MlflowError::not_served(
            "Multipart upload is not supported for the current artifact repository",
        );
    }

    MlflowError::not_served(format!(
        "Runyard does not serve `{method} {path}`; it serves MLflow's tracking, artifact and model \
         registry calls, but not traces, prompts, evaluation datasets or the AI gateway"
    ))
}

async fn add_headers(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        let (name, value) = (HeaderName::from_static(name), HeaderValue::from_static(value));
        response.headers_mut().insert(name, value);
    }
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::policy::MLFLOW_CALLS;

    #[test]
    fn a21_mlflow_policies_map_one_to_one_to_handlers() {
        let handled: Vec<&str> = handlers().map(|route| route.policy.rpc_policy.path).collect();
        let rows: BTreeSet<&str> =
            MLFLOW_CALLS.iter().map(|policy| policy.rpc_policy.path).collect();
        assert_eq!((handled.len(), rows.len()), (MLFLOW_CALLS.len(), MLFLOW_CALLS.len()));
        assert_eq!(BTreeSet::from_iter(handled), rows);
    }
}
