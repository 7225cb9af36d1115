//! The node's `/metrics` endpoint, for Prometheus setups that scrape each host.
//!
//! Like other exporters it is unauthenticated, so it does not reveal whose work is running.
//! Coordinators serve the same metrics for all devices, and more, to authenticated clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use runyard_devices::DeviceManager;
use runyard_proto::agent::Phase;
use runyard_telemetry::{GpuMetrics, PrometheusEncoder};
use runyard_types::NodeName;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

use crate::error::AgentError;
use crate::outbox::ReportOutbox;
use crate::tasks::TaskSpawner;
use crate::{gpus, host};

/// Phases that are always exported, so that an alert can distinguish 0 from absent.
const PHASES: [Phase; 5] =
    [Phase::Preparing, Phase::Prepared, Phase::Running, Phase::Publishing, Phase::Finished];

/// Maximum concurrent connections. Others wait in the kernel's accept queue.
const CONNECTIONS_MAX: usize = 16;
/// Maximum lifetime of a connection, whatever it has requested.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The sources of the exported metrics.
#[derive(Debug)]
pub(crate) struct MetricsContext {
    pub(crate) node: NodeName,
    pub(crate) state_dir: PathBuf,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) outbox: Arc<ReportOutbox>,
    /// Whether a session is open.
    pub(crate) connected: watch::Receiver<bool>,
}

/// Binds the `/metrics` listener.
pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, AgentError> {
    let listener = TcpListener::bind(address).await;
    listener.map_err(|source| AgentError::Metrics { address, source })
}

/// Serves `/metrics` until the agent stops, limiting the number and lifetime of connections.
pub(crate) async fn serve(ctx: Arc<MetricsContext>, tasks: TaskSpawner, listener: TcpListener) {
    let router = Router::new().route("/metrics", get(metrics)).with_state(ctx);
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));

    // The semaphore is never closed.
    while let Ok(permit) = permits.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let router = router.clone();
                tasks.spawn_io("scrape", async move {
                    serve_scrape(router, stream).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept `/metrics` connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves a single request on a connection.
async fn serve_scrape(router: Router, stream: TcpStream) {
    let service = TowerToHyperService::new(router);
    let mut server = http1::Builder::new();
    let connection = server.keep_alive(false).serve_connection(TokioIo::new(stream), service);
    // A client that disconnected or timed out will scrape again.
    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
}

async fn metrics(
    State(ctx): State<Arc<MetricsContext>>,
    Query(query): Query<BTreeMap<String, String>>,
) -> Response {
    let mut encoder = PrometheusEncoder::default();
    encoder
        .gauge("runyard_build_info", "The version of this agent.")
        .sample(&[("version", env!("CARGO_PKG_VERSION"))], 1.0);
    encoder
        .gauge("runyard_agent_connected", "Whether this agent is connected to a coordinator.")
        .sample(&[], f64::from(u8::from(*ctx.connected.borrow())));

    let phases = ctx.outbox.count_by_phase();
    let mut family = encoder.gauge("runyard_agent_workers", "Workers on this node, by phase.");
    for phase in PHASES {
        let name = phase.as_str_name().trim_start_matches("PHASE_").to_lowercase();
        family.sample(&[("phase", &name)], phases.get(&phase).copied().unwrap_or_default() as f64);
    }

    let help = "Free space on the disk that holds the agent's state directory.";
    let mut family = encoder.gauge("runyard_disk_free_bytes", help);
    if let Some(free) = host::free_bytes(&ctx.state_dir) {
        family.sample(&[("disk", "agent")], free as f64);
    }

    let node = ctx.node.as_str();
    let devices = gpus::inventory(&ctx.devices);
    let gpu_metrics: Vec<GpuMetrics> =
        devices.into_iter().filter_map(|device| GpuMetrics::new(node, device)).collect();
    runyard_telemetry::encode_gpu_metrics(&gpu_metrics, &mut encoder);
    if query.get("names").is_some_and(|names| names == "dcgm") {
        runyard_telemetry::encode_dcgm_metrics(&gpu_metrics, &mut encoder);
    }

    ([(CONTENT_TYPE, runyard_telemetry::CONTENT_TYPE)], encoder.into_text()).into_response()
}
