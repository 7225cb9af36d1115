//! Watches an evaluation's server: lets the command start once the server is ready, relays the
//! server's output, and stops the command if the server fails.

mod log_relay;

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_gateway::{RouteRevision, probe_server};
use runyard_transport::task::blocking;
use tokio::time::{sleep, timeout};

use self::log_relay::LogRelay;
use crate::exec::ExecContext;
use crate::fault::WorkerFailure;
use crate::readiness;
use crate::worker::evaluation_server::{self, ServerFiles};
use crate::worker::{self, WorkerContext, WorkerHandle, format_duration};

/// The interval for polling the server's output and exit status.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two probes of a starting server.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The time for the command's wrapper to print a failed server's last lines, and then to stop.
const STOP_DELAY_MS: u64 = 3_000;
/// Size limit for the warm-up file. It exceeds the limit that a deployment enforces.
const WARM_UP_BYTES_MAX: u64 = 16 << 20;

/// Watches the evaluation's server until the server and the command have ended.
pub(crate) async fn watch(
    ctx: Arc<WorkerContext>,
    exec: Arc<ExecContext>,
    evaluation: Arc<WorkerHandle>,
) {
    let Some(server) = evaluation.server.clone() else { return };
    let files = ServerFiles::of(&ctx.paths, &evaluation);
    let monitor = ServerMonitor { ctx, exec, evaluation, server, files };
    // Cancel-safe: a running check is stopped, and nothing reads the files afterwards.
    tokio::select! {
        biased;
        () = monitor.evaluation.wait_until_finished() => {}
        () = Box::pin(monitor.run()) => {}
    }
}

struct ServerMonitor {
    ctx: Arc<WorkerContext>,
    exec: Arc<ExecContext>,
    evaluation: Arc<WorkerHandle>,
    server: Arc<WorkerHandle>,
    files: ServerFiles,
}

impl ServerMonitor {
    async fn run(&self) {
        let (failure, files) = (self.relay_log_until_end().await, self.files.clone());
        // The task fails only by panicking, which is logged.
        let _ = blocking(move || files.record_end(failure)).await;

        sleep(Duration::from_millis(STOP_DELAY_MS)).await;
        worker::stop(&self.ctx, &self.evaluation, STOP_DELAY_MS).await;
    }

    /// Returns `None` when the server has ended, or else why it will never be ready.
    async fn relay_log_until_end(&self) -> Option<WorkerFailure> {
        let mut start_failure = Box::pin(async {
            match self.release_command_when_ready().await {
                Ok(()) => std::future::pending().await,
                Err(fault) => evaluation_server::not_started(&self.server, fault),
            }
        });
        let spool = self.server.shim_path(&self.ctx.paths).join("spool");
        let mut relay = LogRelay::new(spool, self.files.log());

        loop {
            let failure = timeout(POLL_INTERVAL, &mut start_failure).await.ok();
            let has_ended = self.server.shim_lost_reason().is_some()
                || matches!(self.server.read_exit_status(&self.ctx.paths), Ok(Some(_)));
            relay = match blocking(move || relay.advance()).await {
                Ok(relay) => relay,
                Err(error) => return Some(error.into()),
            };
            if has_ended || failure.is_some() {
                return failure;
            }
        }
    }

    async fn release_command_when_ready(&self) -> Result<(), WorkerFailure> {
        // An earlier agent process may already have released the command.
        if self.files.ready().exists() {
            return Ok(());
        }

        let address = evaluation_server::address(&self.ctx.paths, &self.evaluation)
            .ok_or_else(|| WorkerFailure::system_error("the agent failed to read its address"))?;
        let probe = self.probe_settings().await?;
        let mut problem = "the readiness check has not finished".to_owned();
        let ready = async {
            readiness::pass_check(self.exec.clone(), self.server.clone(), |it| problem = it).await;
            while let Err(reason) = probe_server(&probe, &address).await {
                problem = reason;
                sleep(PROBE_INTERVAL).await;
            }
        };

        let limit_ms = probe.readiness_probe.timeout_ms;
        let limit = if limit_ms == 0 { Duration::MAX } else { Duration::from_millis(limit_ms) };
        if timeout(limit, ready).await.is_err() {
            return Err(WorkerFailure::user_failure(format!(
                "not ready within {} ({problem}); check that it listens on $HOST:$PORT, or raise \
                 `ready.within`",
                format_duration(limit_ms)
            )));
        }
        fs_err::write(self.files.ready(), "").map_err(|it| WorkerFailure::system_error_from(&it))
    }

    async fn probe_settings(&self) -> Result<RouteRevision, WorkerFailure> {
        let message = self.evaluation.spec().server.clone();
        let path = message.map(|it| it.warm_up_file).unwrap_or_default();
        let work_dir = self.server.workspace(&self.ctx.paths).work_dir();
        let warm_up = blocking(move || {
            read_warm_up(&work_dir, &path).map_err(|error| {
                WorkerFailure::user_failure(format!("warm-up: failed to read {path}: {error}"))
            })
        });
        Ok(evaluation_server::probe(&self.evaluation, warm_up.await??))
    }
}

/// Reads the warm-up requests without following a symlink. An empty `path` gives none. Blocks.
fn read_warm_up(work_dir: &Path, path: &str) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let mut requests = Vec::new();
    if !path.is_empty() {
        let file = RootDir::open(work_dir)?.open_file(&RelPath::parse(path)?)?;
        file.take(WARM_UP_BYTES_MAX).read_to_end(&mut requests)?;
    }
    Ok(requests)
}
