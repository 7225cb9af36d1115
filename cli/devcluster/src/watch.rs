//! Restarts crashed processes with exponential backoff.

use std::time::{Duration, Instant};

use runyard_transport::retry::Backoff;

use super::{Cluster, ClusterError, ManagedProcess};

const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// After this much uptime a process is not crash-looping, and its backoff is reset.
const STABLE_UPTIME: Duration = Duration::from_secs(60);

/// A process that should be running, with its restart state.
#[derive(Debug)]
pub(crate) struct SupervisedProcess {
    pub(super) process: ManagedProcess,
    started_at: Instant,
    /// Restarts since the process was last stable.
    restarts: u32,
    /// When to restart the process.
    restart_at: Option<Instant>,
}

impl SupervisedProcess {
    pub(super) fn new(process: ManagedProcess) -> Self {
        Self { process, started_at: Instant::now(), restarts: 0, restart_at: None }
    }
}

/// An event reported by [`Cluster::restart_crashed`].
#[derive(Debug)]
pub enum SupervisorEvent {
    /// The process exited and will be restarted after `pause`.
    Died { name: String, exit_status: String, pause: Duration },
    /// The process was restarted.
    Restarted { name: String },
    /// The restart failed and will be retried.
    Failed { name: String, error: ClusterError },
}

impl Cluster {
    /// Checks every process once, and restarts those whose backoff has elapsed.
    pub fn restart_crashed(&mut self) -> Vec<SupervisorEvent> {
        let mut events = Vec::new();
        for name in self.process_names() {
            let Some(supervised) = self.processes.get_mut(&name) else { continue };
            let Some(exit_status) = supervised.process.exit_status() else { continue };

            match supervised.restart_at {
                None => {
                    if supervised.started_at.elapsed() > STABLE_UPTIME {
                        supervised.restarts = 0;
                    }
                    let pause = RESTART_BACKOFF.delay_without_jitter(supervised.restarts);
                    supervised.restart_at = Some(Instant::now() + pause);
                    events.push(SupervisorEvent::Died { name, exit_status, pause });
                }
                Some(restart_at) if Instant::now() < restart_at => {}
                Some(_) => {
                    let restarts = supervised.restarts + 1;
                    events.push(self.restart(&name, restarts));
                }
            }
        }
        events
    }

    fn restart(&mut self, name: &str, restarts: u32) -> SupervisorEvent {
        let outcome = self.start_process(name);
        if let Some(supervised) = self.processes.get_mut(name) {
            supervised.restarts = restarts;
            // Clear the restart time even after a failed start: the next check sees whether the
            // process is alive.
            supervised.restart_at = None;
        }

        match outcome {
            Ok(()) => SupervisorEvent::Restarted { name: name.to_owned() },
            Err(error) => SupervisorEvent::Failed { name: name.to_owned(), error },
        }
    }
}
