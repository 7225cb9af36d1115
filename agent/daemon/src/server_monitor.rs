//! Watches a stage's server: lets the command start once the server is ready, and
//! stops the command if the server fails.

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_gateway::{RouteRevision, StartProbePacing, probe_server};
use runyard_transport::task::blocking;
use tokio::time::{sleep, timeout};

use crate::exec::ExecContext;
use crate::fault::WorkerFailure;
use crate::readiness;
use crate::worker::private_server::{self, ServerFiles};
use crate::worker::{self, WorkerContext, WorkerHandle, format_duration};

/// The interval for polling the server's exit status.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long before the deadline a starting server is probed at the latest.
const LAST_PROBE_LEAD: Duration = Duration::from_millis(500);
/// The time for the command's wrapper to notice a failed server, and then to stop.
const STOP_DELAY_MS: u64 = 3_000;
/// Size limit for the warm-up file. It exceeds the limit that a deployment enforces.
const WARM_UP_BYTES_MAX: u64 = 16 << 20;

/// Watches the stage's server until the server and the command have ended.
pub(crate) async fn watch(
    ctx: Arc<WorkerContext>,
    exec: Arc<ExecContext>,
    client: Arc<WorkerHandle>,
) {
    let Some(server) = client.server.clone() else { return };
    let files = ServerFiles::of(&ctx.paths, &client);
    let monitor = ServerMonitor { ctx, exec, client, server, files };
    // Cancel-safe: a running check is stopped, and nothing reads the files afterwards.
    tokio::select! {
        biased;
        () = monitor.client.wait_until_finished() => {}
        () = Box::pin(monitor.run()) => {}
    }
}

struct ServerMonitor {
    ctx: Arc<WorkerContext>,
    exec: Arc<ExecContext>,
    client: Arc<WorkerHandle>,
    server: Arc<WorkerHandle>,
    files: ServerFiles,
}

impl ServerMonitor {
    async fn run(&self) {
        let (failure, files) = (self.wait_for_end().await, self.files.clone());
        // The task fails only by panicking, which is logged.
        let _ = blocking(move || files.record_end(failure)).await;

        sleep(Duration::from_millis(STOP_DELAY_MS)).await;
        worker::stop(&self.ctx, &self.client, STOP_DELAY_MS).await;
    }

    /// Returns `None` when the server has ended, or else why it will never be ready.
    async fn wait_for_end(&self) -> Option<WorkerFailure> {
        let mut start_failure = Box::pin(async {
            match self.release_command_when_ready().await {
                Ok(()) => std::future::pending().await,
                Err(fault) => private_server::not_started(&self.server, fault),
            }
        });

        loop {
            let failure = timeout(POLL_INTERVAL, &mut start_failure).await.ok();
            let has_ended = self.server.shim_lost_reason().is_some()
                || matches!(self.server.read_exit_status(&self.ctx.paths), Ok(Some(_)));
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

        let address = private_server::address(&self.ctx.paths, &self.client)
            .ok_or_else(|| WorkerFailure::system_error("the agent failed to read its address"))?;
        let probe = self.probe_settings().await?;
        let limit_ms = probe.readiness_probe.timeout_ms;
        let limit = if limit_ms == 0 { Duration::MAX } else { Duration::from_millis(limit_ms) };

        let mut problem = "the readiness check has not finished".to_owned();
        let mut record = |latest: String| {
            if latest != problem {
                self.report_not_ready(&latest);
                problem = latest;
            }
        };
        let ready = async {
            let (started_at, mut pacing) = (Instant::now(), StartProbePacing::default());
            readiness::pass_check(self.exec.clone(), self.server.clone(), &mut record).await;
            while let Err(failure) = probe_server(&probe, &address).await {
                record(failure.with_remedy());
                let until_last = limit.saturating_sub(started_at.elapsed() + LAST_PROBE_LEAD);
                let pause = pacing.pause_after(&failure, Instant::now());
                sleep(pause.min(until_last.max(LAST_PROBE_LEAD))).await;
            }
        };

        let result = timeout(limit, ready).await;
        self.report_not_ready("");
        if result.is_err() {
            let reason = format!("not ready within {}: {problem}", format_duration(limit_ms));
            return Err(WorkerFailure::user_failure(reason));
        }
        fs_err::write(self.files.ready(), "").map_err(|it| WorkerFailure::system_error_from(&it))
    }

    fn report_not_ready(&self, problem: &str) {
        let key = &self.client.key;
        self.ctx.outbox.update_later(key, |report| problem.clone_into(&mut report.not_ready));
    }

    async fn probe_settings(&self) -> Result<RouteRevision, WorkerFailure> {
        let message = self.client.spec().server.clone();
        let path = message.map(|it| it.warm_up_file).unwrap_or_default();
        let work_dir = self.server.workspace(&self.ctx.paths).work_dir();
        let warm_up = blocking(move || {
            read_warm_up(&work_dir, &path).map_err(|error| {
                WorkerFailure::user_failure(format!("warm-up: failed to read {path}: {error}"))
            })
        });
        Ok(private_server::probe(&self.client, warm_up.await??))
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
