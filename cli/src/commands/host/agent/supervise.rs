//! `runyard agent --supervise`: the first process of a pod or of a Slurm job, under which the agent may end and begin anew.
//!
//! What is first in a namespace takes everything with it at its end, so that must not be the agent. This process does
//! next to nothing: it starts the agent again, buries what nobody else waits for, and ends the workers when it is told to
//! go, for after it nothing can run here.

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

/// Between the start of an agent and that of the next.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Of the grace, what is kept for those who have not left when they were asked to; of a short one, a quarter.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// What the agent has after the grace to bring the last outputs and ends to the group.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// After these ends of the first agent another try would be the same: wrong flags, a refused token.
const FINAL: [CliErrorKind; 2] = [CliErrorKind::Usage, CliErrorKind::Auth];

/// Runs agents, one after the other, until a signal; then their workers leave, and have `grace` to do so in order.
pub(super) async fn run(dir: PathBuf, grace: Duration) -> Result<ExitOutcome> {
    // Into the agent's leaf of the control group, before there are others who would have to move.
    runyard_daemon::join_agent_cgroup();
    // What a worker leaves comes here, to be buried.
    let _ = nix::sys::prctl::set_child_subreaper(true);
    let (mut ended, mut anew) =
        (listen(SignalKind::child())?, listen(SignalKind::user_defined2())?);
    let (mut terminate, mut interrupt) =
        (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
    let program = current_binary()?;
    // Of an agent before this process, if there was one.
    let before = AgentProcessInfo::read(&dir).ok().flatten();
    let (mut agent, mut next) = (Some(start(&program)?), Instant::now() + RESTART_DELAY);
    loop {
        // Cancel-safe: a signal that was not received yet stays pending in its stream, and the other is a clock.
        tokio::select! {
            _ = ended.recv() => {
                let Some(code) = bury(agent) else { continue };
                agent = None;
                let has_worked = AgentProcessInfo::read(&dir).ok().flatten() != before;
                if let Some(kind) = last_word(code, has_worked) {
                    return Ok(ExitOutcome::of(kind));
                }
                tracing::warn!(code, "the agent has ended; its workers run on, and another begins");
            }
            () = tokio::time::sleep_until(next), if agent.is_none() => {
                next = Instant::now() + RESTART_DELAY;
                // An upgrade may be about to put a better program there.
                match start(&program) {
                    Ok(started) => agent = Some(started),
                    Err(error) => {
                        tracing::warn!(
                            error = &error as &dyn std::error::Error,
                            "no agent begins; trying again"
                        );
                    }
                }
            }
            _ = anew.recv() => tell(agent, Signal::SIGUSR2),
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
        }
    }
    // The agent has the group ask its workers to leave, and ends when they have, with all that they left in the store.
    let begun = Instant::now();
    tell(agent, Signal::SIGUSR1);
    let asked = grace.saturating_sub(STOP_TIMEOUT.min(grace / 4));
    let _ = tokio::time::timeout(asked, gone(&mut agent, &mut ended)).await;
    // Who is here still takes too long, or was asked by nobody, as when no coordinator answers.
    let (roots, left) = (vec![dir.join("workers")], grace.saturating_sub(begun.elapsed()));
    let stopped = tokio::task::spawn_blocking(move || workers::stop_all(&roots, left)).await;
    // It tells the group what became of them.
    let _ = tokio::time::timeout(FINAL_REPORT_TIMEOUT, gone(&mut agent, &mut ended)).await;
    tell(agent, Signal::SIGTERM);
    gone(&mut agent, &mut ended).await;
    tracing::info!(stopped = stopped.unwrap_or_default(), "this host is left");
    Ok(ExitOutcome::OK)
}

/// The agent's part of it: cancelled when the first process says that this host is about to go.
pub(super) fn leave_on_signal() -> Result<CancellationToken> {
    let mut told = listen(SignalKind::user_defined1())?;
    let leave = CancellationToken::new();
    let cancelled = leave.clone();
    drop(task::spawn("leave", async move {
        if told.recv().await.is_some() {
            cancelled.cancel();
        }
    }));
    Ok(leave)
}

/// The kind of an end after which no other agent is to begin. Once one has worked there may be workers, which would end
/// with this process: then it is a new program that does not come up, and the old one may return.
fn last_word(code: i32, has_worked: bool) -> Option<CliErrorKind> {
    FINAL.into_iter().find(|kind| !has_worked && i32::from(kind.code()) == code)
}

/// Until the agent, if there is one, has ended.
///
/// # Cancel safety
/// It forgets the agent in the moment in which it buries it.
async fn gone(agent: &mut Option<Pid>, ended: &mut Signals) {
    while agent.is_some() {
        match bury(*agent) {
            Some(_) => *agent = None,
            None => _ = ended.recv().await,
        }
    }
}

fn listen(kind: SignalKind) -> Result<Signals> {
    signal(kind).context(CliErrorKind::Failed, || "cannot listen for signals".into())
}

/// The same call without the flag that led here.
fn start(program: &Path) -> Result<Pid> {
    let words: Vec<OsString> =
        std::env::args_os().skip(1).filter(|word| word != "--supervise").collect();
    // What ends this process may be told to its whole group, as by Ctrl-C or `scancel`: the agent has to be there until the end.
    let started = Command::new(program).args(words).process_group(0).spawn();
    let child = started
        .context(CliErrorKind::Failed, || format!("cannot start `{}`", program.display()))?;
    Ok(Pid::from_raw(child.id().cast_signed()))
}

fn tell(agent: Option<Pid>, signal: Signal) {
    if let Some(agent) = agent {
        // It is not buried yet, so the number is its own.
        let _ = kill(agent, signal);
    }
}

/// Buries all that has ended; the exit code if the agent is among them, as a shell would say it.
fn bury(agent: Option<Pid>) -> Option<i32> {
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
    fn an_end_is_the_last_word_only_before_an_agent_has_worked() {
        let (usage, auth) =
            (i32::from(CliErrorKind::Usage.code()), i32::from(CliErrorKind::Auth.code()));
        assert_eq!(last_word(usage, false), Some(CliErrorKind::Usage));
        assert_eq!(last_word(auth, false), Some(CliErrorKind::Auth));
        assert_eq!(last_word(i32::from(CliErrorKind::Conflict.code()), false), None);
        for code in [usage, auth, 0, 128 + 9] {
            assert_eq!(last_word(code, true), None, "{code}: its workers would end");
        }
    }
}
