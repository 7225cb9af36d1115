//! The web UI's endpoints and the JSON API, and the checks around every HTTP route that a browser can reach.
//!
//! Invariant: apart from logins, the state changes only through the gRPC services, which are called
//! with the caller's own credentials. No user's file is served with a type that a browser would execute.

mod api;
mod context;
mod download;
mod events;
mod files;
mod guard;
mod json;
mod log_lines;
mod logged_models;
mod login;
mod logs;
mod me;
mod page;
mod previews;
mod rpc;
mod sources;
pub mod sse;
mod stored_table;
mod utf8;

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::routing::{MethodRouter, get, post};
use axum::{Extension, Router, middleware};
use runyard_requests::auth::middleware::guard_route;

pub use self::context::{DynFleet, DynRuns, WebContext, WebHost};
pub use self::login::open_session;
pub use self::previews::preview_child_main;

/// Maximum request body size in bytes. Except for webhooks and RPCs, which have their own limits, the
/// only body is a login.
const BODY_BYTES_MAX: usize = 4 << 10;

/// A path and its handler. `rpc_policy` defines the role that it requires, and a route without a
/// rule is denied.
#[derive(Debug)]
pub struct HttpRoute {
    pub path: &'static str,
    handler: MethodRouter,
    has_origin_checks: bool,
}

impl HttpRoute {
    /// Creates a route behind the host and origin checks.
    pub fn guarded(path: &'static str, handler: MethodRouter) -> Self {
        Self { path, handler, has_origin_checks: true }
    }

    /// Creates a route that is exempt from the host and origin checks, because probes and forges may
    /// use any address. Its handler must ignore the login cookie.
    pub fn unguarded(path: &'static str, handler: MethodRouter) -> Self {
        Self { path, handler, has_origin_checks: false }
    }
}

/// Returns the routes of the web UI and the JSON API. `services` are the gRPC services behind their
/// auth middleware.
pub fn routes(ctx: &WebContext, services: Router) -> Vec<HttpRoute> {
    let live_tails = Extension(Arc::new(log_lines::LiveTails::default()));
    let handlers: Vec<(_, MethodRouter<WebContext>)> = vec![
        ("/", get(page::file)),
        ("/{file}", get(page::file).fallback(json::unknown_path)),
        ("/login", post(login::login)),
        ("/logout", post(login::logout)),
        ("/api/v1/status", get(api::status)),
        ("/api/v1/me", get(me::me)),
        ("/api/v1/rpc/{*method}", post(rpc::call).layer(Extension(rpc::RpcServices(services)))),
        ("/api/v1/runs", get(api::runs)),
        ("/api/v1/runs/{run}", get(api::run)),
        ("/api/v1/nodes", get(api::nodes)),
        ("/api/v1/nodes/{node}", get(api::node)),
        ("/api/v1/models", get(api::models)),
        ("/api/v1/models/{model}", get(api::model)),
        ("/api/v1/datasets", get(api::datasets)),
        ("/api/v1/datasets/{dataset}", get(api::dataset)),
        ("/api/v1/deployments", get(api::deployments)),
        ("/api/v1/deployments/{deployment}", get(api::deployment)),
        ("/api/v1/events", get(events::list)),
        ("/api/v1/events/stream", get(events::stream)),
        ("/api/v1/logs/{*target}", get(logs::stream)),
        ("/api/v1/log-lines/{*target}", get(log_lines::window).layer(live_tails.clone())),
        ("/api/v1/log-search/{*target}", get(log_lines::search).layer(live_tails)),
        ("/api/v1/log-file/{*target}", get(log_lines::file)),
        ("/api/v1/files", get(files::list)),
        ("/api/v1/file", get(files::file)),
        ("/api/v1/logged-models/{run}", get(logged_models::list)),
        ("/api/v1/table", get(previews::table)),
        ("/api/v1/gate-diff/{*gate}", get(previews::gate_diff)),
        ("/api/v1/dataset-diff", get(previews::dataset_diff)),
    ];

    handlers
        .into_iter()
        .map(|(path, handler)| HttpRoute::guarded(path, handler.with_state(ctx.clone())))
        .collect()
}

/// Returns the router of `routes`, each behind the auth middleware.
pub fn router(ctx: &WebContext, routes: Vec<HttpRoute>) -> Router {
    let mut unguarded = Router::new();
    let mut guarded = Router::new();
    for HttpRoute { path, handler, has_origin_checks } in routes {
        let handler = guard_route(&ctx.auth, path, handler);
        if has_origin_checks {
            guarded = guarded.route(path, handler);
        } else {
            unguarded = unguarded.route(path, handler);
        }
    }

    let guarded =
        guarded.layer(middleware::from_fn_with_state(ctx.clone(), guard::reject_cross_site));
    unguarded
        .merge(guarded)
        .fallback(json::unknown_path)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::map_response(guard::add_security_headers))
}
