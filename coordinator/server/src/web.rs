//! The HTTP endpoints that share the gRPC port: the web UI, the JSON API, health probes, metrics and
//! the forges' webhooks.
//!
//! Invariant: the state changes only through the gRPC services, which are called with the caller's
//! own token. No user's file is served with a type that a browser would execute.

mod api;
mod download;
mod events;
mod files;
mod guard;
mod health;
mod hooks;
mod json;
mod log_lines;
mod login;
mod logs;
mod me;
mod metrics;
mod page;
mod previews;
mod rpc;
mod sse;
#[cfg(test)]
mod tests;
mod utf8;

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::routing::{MethodRouter, get, post};
use axum::{Extension, Router, middleware};

pub use self::previews::preview_child_main;
use crate::auth;
use crate::context::ServerContext;
use crate::metrics::METRICS_PATH;

/// Maximum request body size in bytes. Except for webhooks and RPCs, which have their own limits, the
/// only body is a login.
const BODY_BYTES_MAX: usize = 4 << 10;

/// Returns all non-gRPC routes. `rpc_policy` defines the role that each requires, and a route
/// without a rule is denied.
fn routes() -> Vec<(&'static str, MethodRouter<ServerContext>)> {
    vec![
        ("/healthz", get(health::alive)),
        ("/readyz", get(health::ready)),
        ("/", get(page::file)),
        ("/{file}", get(page::file).fallback(json::unknown)),
        ("/login", post(login::login)),
        ("/logout", post(login::logout)),
        (hooks::PATH, hooks::route()),
        (METRICS_PATH, get(metrics::metrics)),
        ("/api/v1/status", get(api::status)),
        ("/api/v1/me", get(me::me)),
        ("/api/v1/rpc/{*method}", post(rpc::call)),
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
        ("/api/v1/log-lines/{*target}", get(log_lines::window)),
        ("/api/v1/log-search/{*target}", get(log_lines::search)),
        ("/api/v1/log-file/{*target}", get(log_lines::file)),
        ("/api/v1/files", get(files::list)),
        ("/api/v1/file", get(files::file)),
        ("/api/v1/table", get(previews::table)),
        ("/api/v1/gate-diff/{*gate}", get(previews::gate_diff)),
    ]
}

/// The paths that are exempt from the host and origin checks. Probes and forges may use any address,
/// and these paths ignore the login cookie.
const UNGUARDED: [&str; 3] = ["/healthz", "/readyz", hooks::PATH];

/// Returns the router of all HTTP routes. `services` are the gRPC services behind their auth
/// middleware.
pub(crate) fn router(ctx: ServerContext, services: Router) -> Router {
    build_filtered_router(ctx, |_| true)
        .layer(Extension(rpc::RpcServices(services)))
        .layer(Extension(Arc::new(log_lines::LiveTails::default())))
}

/// Returns the router for `/metrics` alone, which a non-leader serves itself, behind the same auth
/// middleware.
pub(crate) fn metrics_only_router(ctx: ServerContext) -> Router {
    build_filtered_router(ctx, |path| path == METRICS_PATH)
}

fn build_filtered_router(ctx: ServerContext, is_wanted: impl Fn(&str) -> bool) -> Router {
    let mut unguarded = Router::new();
    let mut guarded = Router::new();
    for (path, handler) in routes().into_iter().filter(|(path, _)| is_wanted(path)) {
        let handler = auth::middleware::guard_route(&ctx.auth_context(), path, handler);
        if UNGUARDED.contains(&path) {
            unguarded = unguarded.route(path, handler);
        } else {
            guarded = guarded.route(path, handler);
        }
    }

    let guarded = guarded.layer(middleware::from_fn_with_state(ctx.clone(), guard::check));
    unguarded
        .merge(guarded)
        .fallback(json::unknown)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::map_response(guard::headers))
        .with_state(ctx)
}

/// Returns the paths of all routes.
#[cfg(test)]
pub(crate) fn paths() -> Vec<&'static str> {
    routes().iter().map(|(path, _)| *path).collect()
}
