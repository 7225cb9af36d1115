//! Restarts crashed processes with exponential backoff.

use std::time::{Duration, Instant};

use super::{Cluster, ClusterError, ManagedProcess};

const RESTART_DELAY: Duration = Duration::from_millis(200);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);
/// After this much uptime a process is not crash-looping, and its backoff is reset.
const STABLE_UPTIME: Duration = Duration::from_secs(60);

/// A process that should be running, with its restart state.
#[derive(Debug)]
pub(crate) struct SupervisedProcess {
    pub(super) process: ManagedProcess,
    since: Instant,
    pause: Duration,
    /// When to restart the process.
    again: Option<Instant>,
}

impl SupervisedProcess {
    pub(super) fn new(process: ManagedProcess) -> Self {
        Self { process, since: Instant::now(), pause: RESTART_DELAY, again: None }
    }
}

/// An event reported by `Cluster::watch`.
#[derive(Debug)]
pub enum SupervisorEvent {
    /// The process exited and will be restarted after `pause`.
    Died { name: String, how: String, pause: Duration },
    /// The process was restarted.
    Restarted { name: String },
    /// The restart failed and will be retried.
    Failed { name: String, error: ClusterError },
}

impl Cluster {
    /// Checks every process once, and restarts those whose backoff has elapsed.
    pub fn watch(&mut self) -> Vec<SupervisorEvent> {
        let mut changes = Vec::new();
        for name in self.names() {
            let Some(watched) = self.processes.get_mut(&name) else { continue };
            let Some(how) = watched.process.ended() else { continue };
            match watched.again {
                None => {
                    if watched.since.elapsed() > STABLE_UPTIME {
                        watched.pause = RESTART_DELAY;
                    }
                    let pause = watched.pause;
                    watched.again = Some(Instant::now() + pause);
                    changes.push(SupervisorEvent::Died { name, how, pause });
                }
                Some(at) if Instant::now() < at => {}
                Some(_) => {
                    let pause = (watched.pause * 2).min(RESTART_DELAY_MAX);
                    changes.push(self.again(&name, pause));
                }
            }
        }
        changes
    }

    fn again(&mut self, name: &str, pause: Duration) -> SupervisorEvent {
        let outcome = self.start_one(name);
        if let Some(watched) = self.processes.get_mut(name) {
            watched.pause = pause;
            // Clear the restart time even after a failed start: the next check sees whether the
            // process is alive.
            watched.again = None;
        }
        match outcome {
            Ok(()) => SupervisorEvent::Restarted { name: name.to_owned() },
            Err(error) => SupervisorEvent::Failed { name: name.to_owned(), error },
        }
    }
}
