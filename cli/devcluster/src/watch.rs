//! Restarting what died, later each time.

use std::time::{Duration, Instant};

use super::{Cluster, ClusterError, ManagedProcess};

const RESTART_DELAY: Duration = Duration::from_millis(200);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);
/// One that lived so long is not what keeps dying.
const STABLE_UPTIME: Duration = Duration::from_secs(60);

/// A process that should run.
#[derive(Debug)]
pub(crate) struct SupervisedProcess {
    pub(super) process: ManagedProcess,
    since: Instant,
    pause: Duration,
    /// When to start it again.
    again: Option<Instant>,
}

impl SupervisedProcess {
    pub(super) fn new(process: ManagedProcess) -> Self {
        Self { process, since: Instant::now(), pause: RESTART_DELAY, again: None }
    }
}

/// What a look at the processes found or did.
#[derive(Debug)]
pub enum SupervisorEvent {
    /// It died; it is started again after the pause.
    Died { name: String, how: String, pause: Duration },
    /// It runs again.
    Restarted { name: String },
    /// It could not be started; it is tried again.
    Failed { name: String, error: ClusterError },
}

impl Cluster {
    /// Looks at every process once, and starts what has been down for its pause.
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
            // A failed start is not waited for twice: the next look finds it dead or alive.
            watched.again = None;
        }
        match outcome {
            Ok(()) => SupervisorEvent::Restarted { name: name.to_owned() },
            Err(error) => SupervisorEvent::Failed { name: name.to_owned(), error },
        }
    }
}
