//! Connects the web UI and the JSON API to this coordinator, and adds the other HTTP routes: health
//! probes, metrics and webhooks.

mod metrics;
mod probes;
mod sso_login;
mod sso_page;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use runyard_agents::logs::reader::{LogReadPlan, follow_worker_log};
use runyard_ci::hooks;
use runyard_proto::v1::LogRecord;
use runyard_proto::v1::datasets_server::Datasets;
use runyard_proto::v1::models_server::Models;
use runyard_requests::metrics::METRICS_PATH;
use runyard_types::{NodeName, WorkerKey};
use runyard_web::{DynFleet, DynRuns, HttpRoute, WebContext, WebHost};
use tokio::sync::mpsc;
use tonic::Status;

use crate::api::datasets::DatasetsService;
use crate::api::fleet::FleetService;
use crate::api::models::ModelsService;
use crate::api::runs::RunsService;
use crate::ci;
use crate::context::ServerContext;

/// Returns the router of all HTTP routes. `services` are the gRPC services behind their auth
/// middleware.
pub(crate) fn router(ctx: &ServerContext, services: Router) -> Router {
    runyard_web::router(&context(ctx), routes(ctx, services))
}

/// Returns the router for `/metrics` alone, which a non-leader serves itself, behind the same auth
/// middleware.
pub(crate) fn metrics_only_router(ctx: &ServerContext) -> Router {
    runyard_web::router(&context(ctx), vec![metrics_route(ctx)])
}

/// Returns all routes except those of gRPC and MLflow.
pub(crate) fn routes(ctx: &ServerContext, services: Router) -> Vec<HttpRoute> {
    let mut routes = runyard_web::routes(&context(ctx), services);
    routes.extend(sso_login::routes(ctx));
    // An unguarded route skips the checks of the `Host` and `Origin` headers.
    routes.extend([
        metrics_route(ctx),
        HttpRoute::unguarded("/healthz", get(probes::alive)),
        HttpRoute::unguarded("/readyz", get(probes::ready).with_state(ctx.clone())),
        HttpRoute::unguarded(hooks::PATH, hooks::route(ci::context(ctx))),
    ]);
    routes
}

fn metrics_route(ctx: &ServerContext) -> HttpRoute {
    HttpRoute::guarded(METRICS_PATH, get(metrics::metrics).with_state(ctx.clone()))
}

fn context(ctx: &ServerContext) -> WebContext {
    WebContext {
        replicated: ctx.replicated.clone(),
        store: Arc::clone(&ctx.store),
        tracking: ctx.tracking.clone(),
        identity: Arc::clone(&ctx.identity),
        login_codes: Arc::clone(&ctx.login_codes),
        history: ctx.history_context(),
        auth: ctx.auth_context(),
        host: Arc::new(ServerHost { ctx: ctx.clone() }),
    }
}

#[derive(Debug)]
struct ServerHost {
    ctx: ServerContext,
}

#[tonic::async_trait]
impl WebHost for ServerHost {
    async fn with_archived(&self, project: &str, target: &str) -> Result<WebContext, Status> {
        Ok(context(&self.ctx.with_archived(project, target).await?))
    }

    fn runs(&self) -> Box<DynRuns> {
        Box::new(RunsService::new(self.ctx.clone()))
    }

    fn fleet(&self) -> Box<DynFleet> {
        Box::new(FleetService::new(self.ctx.clone()))
    }

    fn models(&self) -> Box<dyn Models> {
        Box::new(ModelsService::new(self.ctx.clone()))
    }

    fn datasets(&self) -> Box<dyn Datasets> {
        Box::new(DatasetsService::new(self.ctx.clone()))
    }

    async fn read_log(
        &self,
        worker: WorkerKey,
        from: u64,
        sink: &mpsc::Sender<Result<LogRecord, Status>>,
    ) -> Result<(), Status> {
        let plan = LogReadPlan { worker, from_offset: from, since_ms: 0, follow: false };
        follow_worker_log(&self.ctx.log_reader_context(), &plan, sink).await.map(drop)
    }

    fn is_connected(&self, node: &NodeName) -> bool {
        self.ctx.soft_state.session(node).is_some()
    }
}
