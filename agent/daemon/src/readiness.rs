//! Performs a replica's `ready:` check on its node: a command, a file, or text in its output.
//!
//! A replica that has passed stays ready until it exits. A command or a file is checked on, and the
//! leader restarts a replica that is reported as unhealthy. The leader also enforces the deadline.

mod log_search;

use std::sync::Arc;
use std::time::Duration;

use runyard_proto::agent::ready_check::Check;
use runyard_support::error_chain;
use runyard_transport::task::blocking;

use log_search::LogSearch;

use crate::exec::{ExecContext, run_for_exit_code};
use crate::fault::WorkerFailure;
use crate::outbox::ReportOutbox;
use crate::worker::{WorkerHandle, ready_files};

/// The pause between two looks at a file or the output.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two runs of a command.
const EXEC_INTERVAL: Duration = Duration::from_secs(1);
/// The time that one run of a command may take.
const EXEC_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two checks of a replica that has passed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A replica is unhealthy after this many failed checks in a row, which take at least 30 seconds.
const FAILED_CHECKS_MAX: u32 = 4;

/// Repeats the replica's check until the replica ends, and reports each new result.
pub(crate) async fn watch(
    ctx: Arc<ExecContext>,
    outbox: Arc<ReportOutbox>,
    worker: Arc<WorkerHandle>,
) {
    let probe = ReadyProbe { ctx, worker: worker.clone(), log: None };
    // Cancel-safe: a running command is stopped. Biased, so that the report of a worker that has
    // been removed is not created again.
    tokio::select! {
        biased;
        () = worker.wait_until_finished() => {}
        () = probe.run(&outbox) => {}
    }
}

/// Repeats a server's check, if it has one, until it passes. Passes each failure to `on_failure`.
pub(crate) async fn pass_check(
    ctx: Arc<ExecContext>,
    worker: Arc<WorkerHandle>,
    on_failure: impl FnMut(String),
) {
    let Some(ready) = worker.spec().ready_check.clone() else { return };
    let mut probe = ReadyProbe { ctx, worker, log: None };
    probe.poll_until_passed(ready.check.as_ref(), on_failure).await;
}

struct ReadyProbe {
    ctx: Arc<ExecContext>,
    worker: Arc<WorkerHandle>,
    log: Option<LogSearch>,
}

impl ReadyProbe {
    async fn run(mut self, outbox: &ReportOutbox) {
        let check = self.worker.spec().ready_check.clone().and_then(|ready| ready.check);
        // Adoption has restored the result of an earlier agent process.
        if !outbox.get(&self.worker.key).is_some_and(|report| report.ready) {
            self.wait_until_passed(check.as_ref(), outbox).await;
        }

        let mut failures = FailedChecks::default();
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            let result = match check.clone() {
                Some(Check::Exec(command)) => self.check_command(command).await,
                Some(Check::File(path)) => (self.check_file(path.clone()).await)
                    .map_err(|_| format!("its `ready.file`, `{path}`, no longer exists")),
                Some(Check::Log(_)) | None => return,
            };
            if let Some(unhealthy) = failures.record(result) {
                outbox.update_now(&self.worker.key, |report| report.unhealthy = unhealthy);
            }
        }
    }

    async fn wait_until_passed(&mut self, check: Option<&Check>, outbox: &ReportOutbox) {
        let key = self.worker.key.clone();
        let mut reported_reason = "the readiness check has not finished".to_owned();
        outbox.update_later(&key, |report| report.not_ready.clone_from(&reported_reason));

        self.poll_until_passed(check, |reason| {
            if reason != reported_reason {
                reported_reason = reason;
                outbox.update_now(&key, |report| report.not_ready.clone_from(&reported_reason));
            }
        })
        .await;

        let (ctx, worker) = (self.ctx.clone(), self.worker.clone());
        let save = move || {
            ready_files::save_passed(&ctx.paths, &worker).map_err(|error| error_chain(&error))
        };
        if let Err(reason) = on_blocking_pool(save).await {
            tracing::warn!(worker = %key, reason, "failed to save readiness; the next agent checks again");
        }
        outbox.update_now(&key, |report| {
            report.ready = true;
            report.not_ready = String::new();
        });
    }

    async fn poll_until_passed(
        &mut self,
        check: Option<&Check>,
        mut on_failure: impl FnMut(String),
    ) {
        loop {
            let (result, pause) = match check.cloned() {
                Some(Check::Exec(command)) => (self.check_command(command).await, EXEC_INTERVAL),
                Some(Check::File(path)) => (self.check_file(path).await, POLL_INTERVAL),
                Some(Check::Log(text)) => (self.check_log(text).await, POLL_INTERVAL),
                None => (Err("unknown readiness check; upgrade the agent".into()), Duration::MAX),
            };
            let Err(reason) = result else { break };
            on_failure(reason);
            tokio::time::sleep(pause).await;
        }
        self.log = None;
    }

    async fn check_command(&self, command: String) -> Result<(), String> {
        let argv = vec!["/bin/sh".to_owned(), "-ec".to_owned(), command];
        match run_for_exit_code(&self.ctx, &self.worker, argv, EXEC_TIMEOUT).await {
            Ok(0) => Ok(()),
            Ok(code) => Err(format!("the readiness command exited with code {code}")),
            Err(reason) => Err(format!("the readiness command failed: {reason}")),
        }
    }

    async fn check_file(&self, path: String) -> Result<(), String> {
        let work = self.worker.workspace(&self.ctx.paths).work_dir();
        on_blocking_pool(move || {
            if ready_files::exists(&work, &path) {
                Ok(())
            } else {
                Err(format!("the replica has not created the file `{path}`"))
            }
        })
        .await
    }

    async fn check_log(&mut self, text: String) -> Result<(), String> {
        let not_printed = format!("the replica has not printed `{text}`");
        let (ctx, worker) = (self.ctx.clone(), self.worker.clone());
        let previous_search = self.log.take();
        let (is_printed, search) = on_blocking_pool(move || {
            let mut search = match previous_search {
                Some(search) => search,
                None => {
                    let shim_dir =
                        worker.open_shim_dir(&ctx.paths).map_err(|error| error_chain(&error))?;
                    LogSearch::open(&shim_dir.ok_or("the replica has ended")?)?
                }
            };
            Ok((search.finds(&text)?, search))
        })
        .await?;

        self.log = Some(search);
        if is_printed { Ok(()) } else { Err(not_printed) }
    }
}

/// The latest run of failed checks of a replica that had passed.
#[derive(Default)]
struct FailedChecks {
    count: u32,
    reported: String,
}

impl FailedChecks {
    /// Returns the report's new `unhealthy`, if that has changed.
    fn record(&mut self, result: Result<(), String>) -> Option<String> {
        self.count = if result.is_ok() { 0 } else { self.count.saturating_add(1) };
        let unhealthy =
            result.err().filter(|_| self.count >= FAILED_CHECKS_MAX).unwrap_or_default();
        (std::mem::replace(&mut self.reported, unhealthy.clone()) != unhealthy).then_some(unhealthy)
    }
}

async fn on_blocking_pool<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    blocking(work).await.map_err(|error| WorkerFailure::from(error).reason)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_of_failed_checks_is_reported_once_and_withdrawn_by_a_pass() {
        let mut failures = FailedChecks::default();
        let changes: Vec<(usize, String)> = "xxx.xxxxx.."
            .chars()
            .map(|mark| failures.record(if mark == '.' { Ok(()) } else { Err("failed".into()) }))
            .enumerate()
            .filter_map(|(index, change)| Some((index, change?)))
            .collect();
        assert_eq!(changes, [(7, "failed".to_owned()), (9, String::new())]);
    }
}
