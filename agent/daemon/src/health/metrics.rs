//! `/metrics` of one node, for a Prometheus that scrapes hosts.
//!
//! It answers anybody who gets there, as exporters do, and so says nothing of whose work runs. Coordinators tell the same of
//! all devices, and more, to whom they know.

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

/// Phases of which there is always a number, so that an alert can tell 0 from absent.
const PHASES: [Phase; 5] =
    [Phase::Preparing, Phase::Prepared, Phase::Running, Phase::Publishing, Phase::Finished];

/// Connections at a time; others wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 16;
/// A connection is not kept for longer, whatever it has asked.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// After a failed accept, for example for want of file descriptors.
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

/// Takes the address.
pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, AgentError> {
    let listener = TcpListener::bind(address).await;
    listener.map_err(|source| AgentError::Metrics { address, source })
}

/// Answers until the agent stops. Whoever gets there has one of few places, and that not for long.
pub(crate) async fn serve(ctx: Arc<MetricsContext>, tasks: TaskSpawner, listener: TcpListener) {
    let router = Router::new().route("/metrics", get(metrics)).with_state(ctx);
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    // It is never closed.
    while let Ok(place) = places.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let router = router.clone();
                tasks.spawn_io("scrape", async move {
                    answer(router, stream).await;
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection for `/metrics`");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Answers one request of a connection.
async fn answer(router: Router, stream: TcpStream) {
    let service = TowerToHyperService::new(router);
    let mut server = http1::Builder::new();
    let connection = server.keep_alive(false).serve_connection(TokioIo::new(stream), service);
    // Who left, or took too long, asks again.
    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
}

async fn metrics(
    State(ctx): State<Arc<MetricsContext>>,
    Query(wanted): Query<BTreeMap<String, String>>,
) -> Response {
    let mut all = PrometheusEncoder::default();
    all.gauge("runyard_build_info", "The version of this agent.")
        .sample(&[("version", env!("CARGO_PKG_VERSION"))], 1.0);
    all.gauge("runyard_agent_connected", "Whether a coordinator hears this agent.")
        .sample(&[], f64::from(u8::from(*ctx.connected.borrow())));
    let phases = ctx.outbox.phases();
    let mut family = all.gauge("runyard_agent_workers", "Workers on this node, by their phase.");
    for phase in PHASES {
        let name = phase.as_str_name().trim_start_matches("PHASE_").to_lowercase();
        family.sample(&[("phase", &name)], phases.get(&phase).copied().unwrap_or_default() as f64);
    }
    let help = "What the disk with the agent's folder has left.";
    let mut family = all.gauge("runyard_disk_free_bytes", help);
    if let Some(free) = host::free_bytes(&ctx.state_dir) {
        family.sample(&[("disk", "agent")], free as f64);
    }
    let node = ctx.node.as_str();
    let devices = gpus::inventory(&ctx.devices);
    let seen: Vec<GpuMetrics> =
        devices.into_iter().filter_map(|one| GpuMetrics::new(node, one)).collect();
    runyard_telemetry::gpus(&seen, &mut all);
    if wanted.get("names").is_some_and(|names| names == "dcgm") {
        runyard_telemetry::dcgm(&seen, &mut all);
    }
    ([(CONTENT_TYPE, runyard_telemetry::CONTENT_TYPE)], all.into_text()).into_response()
}
