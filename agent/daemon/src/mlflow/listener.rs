//! Binds the endpoint to the port that adopted workers know, and serves its connections.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::MlflowContext;
use crate::error::AgentError;
use crate::state_dir::{AgentPaths, replace_file};
use crate::worker::MlflowAccess;

/// Maximum concurrent connections. Others wait in the kernel's accept queue.
const CONNECTIONS_MAX: usize = 512;
/// A connection without a request for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Interval between attempts to bind a port that another program has taken.
const BIND_INTERVAL: Duration = Duration::from_secs(1);

/// The endpoint as the next agent process must offer it.
#[derive(Serialize, Deserialize)]
struct SavedEndpoint {
    port: u16,
    /// The key from which the secret in each worker's endpoint address is derived.
    key: [u8; 32],
}

/// The bound endpoint, before it is served.
#[derive(Debug)]
pub(crate) struct MlflowListener {
    listener: TcpListener,
    /// The port of the previous agent process, if it was taken.
    former_port: Option<u16>,
    pub(crate) access: Arc<MlflowAccess>,
}

impl MlflowListener {
    /// Binds the port of the previous agent process, or else any free one.
    pub(crate) async fn bind(paths: &AgentPaths) -> Result<Self, AgentError> {
        let path = paths.mlflow_endpoint();
        let saved = fs_err::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        let saved = saved.unwrap_or_else(|| SavedEndpoint { port: 0, key: rand::random() });
        let listener = match bind(saved.port).await {
            Ok(listener) => listener,
            Err(_) => bind(0).await.map_err(AgentError::Mlflow)?,
        };

        let port = listener.local_addr().map_err(AgentError::Mlflow)?.port();
        let key = saved.key;
        if port != saved.port {
            let text = serde_json::to_vec(&SavedEndpoint { port, key }).map_err(Into::into);
            if let Err(error) = text.and_then(|text| replace_file(&path, &text)) {
                tracing::warn!(%error, "failed to save the MLflow endpoint; running stages will lose it if the agent restarts");
            }
        }

        let former_port = Some(saved.port).filter(|former| ![0, port].contains(former));
        Ok(Self { listener, former_port, access: Arc::new(MlflowAccess { port, key }) })
    }
}

async fn bind(port: u16) -> std::io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await
}

/// Serves the endpoint until the agent stops. The workers must have been adopted.
pub(crate) async fn serve(ctx: Arc<MlflowContext>, endpoint: MlflowListener) {
    let serve_former_port = async {
        let Some(port) = endpoint.former_port else { return };
        if !ctx.registry.has_workers() {
            return;
        }

        tracing::warn!(
            port,
            "the port of the MLflow endpoint is taken; adopted stages cannot log to it until it is free"
        );
        while ctx.registry.has_workers() {
            match bind(port).await {
                Ok(listener) => return accept(&ctx, &listener).await,
                Err(_) => tokio::time::sleep(BIND_INTERVAL).await,
            }
        }
    };

    tokio::join!(accept(&ctx, &endpoint.listener), serve_former_port);
}

async fn accept(ctx: &Arc<MlflowContext>, listener: &TcpListener) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    // The semaphore is never closed.
    while let Ok(permit) = permits.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let connection_ctx = ctx.clone();
                ctx.tasks.spawn_io("mlflow-client", async move {
                    serve_connection(connection_ctx, stream).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept MLflow connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve_connection(ctx: Arc<MlflowContext>, stream: TcpStream) {
    // A delayed acknowledgement would otherwise hold up the end of each response.
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request: Request<Incoming>| {
        let ctx = ctx.clone();
        Box::pin(
            async move { Ok::<_, Infallible>(super::respond(&ctx, request.map(Body::new)).await) },
        )
    });

    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
    // The client sees a broken connection itself, and tries again.
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}
