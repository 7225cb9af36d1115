//! `runyard agent --supervise`: a minimal init process for a pod or Slurm job, under which the
//! agent can exit and restart.
//!
//! When the first process of a PID namespace exits, all others are killed, so it must not be the
//! agent. The supervisor only restarts the agent and reaps orphans. On a termination signal it
//! stops the workers, because nothing can outlive it.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use runyard_devcluster::workers;
use runyard_errors::{CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_transport::task;
use tokio::signal::unix::{Signal as Signals, SignalKind, signal};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::reexec::current_binary;
use super::status_file::AgentProcessInfo;

/// Minimum interval between agent starts.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The part of the grace period reserved for stopping workers that did not drain in time. At most a
/// quarter of the period is reserved.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the agent gets after the grace period to send its final outputs and results to the
/// cluster.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// Exit kinds of the first agent that a restart cannot fix: invalid flags or a rejected token.
const FATAL_EXIT_KINDS: [CliErrorKind; 2] = [CliErrorKind::Usage, CliErrorKind::Auth];
/// The agent writes this file into its directory once it has left the cluster. The supervisor's flags do
/// not show that a pool's token lets it leave.
pub(super) const LEFT_FILE: &str = "left";

/// Runs and restarts the agent until SIGTERM or SIGINT, then drains the workers, giving them
/// `grace` to shut down. If the agent `may_leave` or has left, its successful exit ends this process too.
pub(super) async fn run(dir: PathBuf, grace: Duration, may_leave: bool) -> Result<ExitOutcome> {
    // Move into the agent's leaf cgroup before spawning children, which would otherwise have to
    // move too.
    runyard_daemon::join_agent_cgroup();
    // Become the reaper of the workers' orphaned processes.
    let _ = nix::sys::prctl::set_child_subreaper(true);

    let mut child_exits = listen(SignalKind::child())?;
    let mut reexec_requests = listen(SignalKind::user_defined2())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;

    let program = current_binary()?;
    // The status file may be left over from an earlier agent.
    let stale_status = AgentProcessInfo::read(&dir).ok().flatten();
    let _ = fs_err::remove_file(dir.join(LEFT_FILE));
    let mut agent = Some(spawn_agent(&program)?);
    let mut next_start = Instant::now() + RESTART_DELAY;
    loop {
        // Cancel-safe: an unreceived signal stays pending in its stream, and the other branch is a
        // timer.
        tokio::select! {
            _ = child_exits.recv() => {
                let Some(code) = reap_children(agent) else { continue };
                agent = None;
                if code == 0 && (may_leave || dir.join(LEFT_FILE).exists()) {
                    break;
                }
                let has_run = AgentProcessInfo::read(&dir).ok().flatten() != stale_status;
                if let Some(kind) = fatal_exit_kind(code, has_run) {
                    return Ok(ExitOutcome::of(kind));
                }
                tracing::warn!(code, "agent exited; restarting it while its workers keep running");
            }
            () = tokio::time::sleep_until(next_start), if agent.is_none() => {
                next_start = Instant::now() + RESTART_DELAY;
                // Keep retrying, because an upgrade may be about to install a working binary.
                match spawn_agent(&program) {
                    Ok(started) => agent = Some(started),
                    Err(error) => {
                        tracing::warn!(
                            error = &error as &dyn std::error::Error,
                            "failed to start agent; retrying"
                        );
                    }
                }
            }
            _ = reexec_requests.recv() => signal_agent(agent, Signal::SIGUSR2),
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
        }
    }

    // SIGUSR1 makes the agent ask the cluster to drain its workers. It exits once they have ended
    // and their outputs are stored.
    let shutdown_start = Instant::now();
    signal_agent(agent, Signal::SIGUSR1);
    let drain_timeout = grace.saturating_sub(STOP_TIMEOUT.min(grace / 4));
    let _ = tokio::time::timeout(drain_timeout, wait_for_exit(&mut agent, &mut child_exits)).await;

    // Stop the remaining workers: they are too slow, or were never asked to stop, for example
    // because no coordinator responds.
    let worker_roots = vec![dir.join("workers")];
    let remaining = grace.saturating_sub(shutdown_start.elapsed());
    let stopped = task::blocking(move || workers::stop_all(&worker_roots, remaining)).await;

    // Let the agent report their results to the cluster.
    let _ = tokio::time::timeout(FINAL_REPORT_TIMEOUT, wait_for_exit(&mut agent, &mut child_exits))
        .await;
    // SIGTERM only drains an agent that may leave.
    signal_agent(agent, Signal::SIGINT);
    wait_for_exit(&mut agent, &mut child_exits).await;
    tracing::info!(stopped = stopped.unwrap_or_default(), "shutdown complete");
    Ok(ExitOutcome::OK)
}

/// Called in the agent. Returns a token that is cancelled on SIGUSR1, the supervisor's signal that
/// this host is going away.
pub(super) fn drain_on_signal() -> Result<CancellationToken> {
    let mut sigusr1 = listen(SignalKind::user_defined1())?;
    let drain = CancellationToken::new();
    let trigger = drain.clone();
    drop(task::spawn("leave", async move {
        if sigusr1.recv().await.is_some() {
            trigger.cancel();
        }
    }));
    Ok(drain)
}

/// Returns the error kind if an exit with `code` is fatal, so that the agent must not be restarted.
///
/// No exit is fatal once an agent has run, because its workers would die with the supervisor. The
/// failure then comes from a new binary, and the old one may be restored.
fn fatal_exit_kind(code: i32, has_run: bool) -> Option<CliErrorKind> {
    FATAL_EXIT_KINDS.into_iter().find(|kind| !has_run && i32::from(kind.code()) == code)
}

/// Waits until the agent, if any, has exited.
///
/// # Cancel safety
/// `agent` is cleared as soon as the process is reaped, with no await in between.
async fn wait_for_exit(agent: &mut Option<Pid>, child_exits: &mut Signals) {
    while agent.is_some() {
        match reap_children(*agent) {
            Some(_) => *agent = None,
            None => _ = child_exits.recv().await,
        }
    }
}

fn listen(kind: SignalKind) -> Result<Signals> {
    signal(kind).context(CliErrorKind::Failed, || "failed to install signal handlers".into())
}

/// Spawns the agent with this process's arguments, minus `--supervise`.
fn spawn_agent(program: &Path) -> Result<Pid> {
    let args: Vec<OsString> =
        std::env::args_os().skip(1).filter(|arg| arg != "--supervise").collect();
    // Use a separate process group: Ctrl-C or `scancel` may signal the supervisor's whole group,
    // and the agent must survive until shutdown is complete.
    let started = Command::new(program).args(args).process_group(0).spawn();
    let child = started
        .context(CliErrorKind::Failed, || format!("failed to start `{}`", program.display()))?;
    Ok(Pid::from_raw(child.id().cast_signed()))
}

fn signal_agent(agent: Option<Pid>, signal: Signal) {
    if let Some(agent) = agent {
        // The agent has not been reaped, so its PID cannot have been reused.
        let _ = kill(agent, signal);
    }
}

/// Reaps all exited children. If the agent is among them, returns its exit code as a shell would
/// report it.
fn reap_children(agent: Option<Pid>) -> Option<i32> {
    let mut code = None;
    loop {
        match waitpid(Pid::from_raw(-1), Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, status)) if Some(pid) == agent => code = Some(status),
            Ok(WaitStatus::Signaled(pid, signal, _)) if Some(pid) == agent => {
                code = Some(128 + signal as i32);
            }
            Ok(WaitStatus::StillAlive) => return code,
            Err(errno) if errno != Errno::EINTR => return code,
            Ok(_) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_exit_is_fatal_only_for_usage_or_auth_error_at_startup() {
        let (usage, auth) =
            (i32::from(CliErrorKind::Usage.code()), i32::from(CliErrorKind::Auth.code()));
        assert_eq!(fatal_exit_kind(usage, false), Some(CliErrorKind::Usage));
        assert_eq!(fatal_exit_kind(auth, false), Some(CliErrorKind::Auth));
        assert_eq!(fatal_exit_kind(i32::from(CliErrorKind::Conflict.code()), false), None);
        for code in [usage, auth, 0, 128 + 9] {
            assert_eq!(fatal_exit_kind(code, true), None, "{code}: its workers would end");
        }
    }
}
