//! Paces the probes of a starting server, and advises on their failures. Gateways use this for
//! replicas, and agents for the servers of evaluations.

use std::time::{Duration, Instant};

use runyard_transport::retry::Backoff;

use crate::health::{LikelyCause, ProbeFailure};

/// The pauses while the server does not answer.
const START_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
/// The longest pause for a server that answers, and may be loading.
const LOADING_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The longest pause for a server that lacks the path.
const WRONG_PATH_PAUSE_MAX: Duration = Duration::from_secs(30);

impl ProbeFailure {
    /// Returns the problem of a starting server, followed by its remedy if one is known.
    pub fn with_remedy(&self) -> String {
        let remedy = match self.likely_cause {
            None => return self.problem.clone(),
            Some(LikelyCause::WrongPath) => {
                "set `ready.path` to a path that answers GET with 200, or accept any status below \
                 500 with `ready: { status: any }`"
            }
            Some(LikelyCause::NotListening) => {
                "if the server has loaded, make it listen on $HOST and $PORT; if it needs longer \
                 than `ready.within`, raise that"
            }
            Some(LikelyCause::Loading) => {
                "if the server needs longer than `ready.within`, raise that"
            }
        };
        format!("{}; {remedy}", self.problem)
    }
}

/// The pauses between the probes of one starting server.
///
/// Most servers log each request that they answer. Pauses therefore grow with the time for which a
/// server has answered, so that the probes do not bury its own output.
#[derive(Debug, Default)]
pub struct StartProbePacing {
    failures: u32,
    answering_since: Option<Instant>,
}

impl StartProbePacing {
    /// Returns how long to wait after a probe has failed at `now`.
    pub fn pause_after(&mut self, failure: &ProbeFailure, now: Instant) -> Duration {
        let shortest = START_BACKOFF.delay_without_jitter(self.failures);
        self.failures = self.failures.saturating_add(1);

        let has_no_answer = failure.is_late || failure.is_unreachable || failure.is_host_silent;
        if has_no_answer || failure.likely_cause == Some(LikelyCause::NotListening) {
            self.answering_since = None;
            return shortest;
        }

        let answering_for = now - *self.answering_since.get_or_insert(now);
        shortest.max(match failure.likely_cause {
            Some(LikelyCause::WrongPath) => (answering_for / 2).min(WRONG_PATH_PAUSE_MAX),
            _ => (answering_for / 10).min(LOADING_PAUSE_MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pauses of five minutes of probes that fail for `cause`.
    fn pauses(cause: LikelyCause) -> Vec<Duration> {
        let failure =
            ProbeFailure { likely_cause: Some(cause), ..ProbeFailure::definite("no".into()) };
        let (start, mut pacing) = (Instant::now(), StartProbePacing::default());
        let (mut elapsed, mut pauses) = (Duration::ZERO, Vec::new());
        while elapsed < Duration::from_secs(300) {
            let pause = pacing.pause_after(&failure, start + elapsed);
            elapsed += pause;
            pauses.push(pause);
        }
        pauses
    }

    #[test]
    fn only_probes_that_the_server_would_log_slow_down() {
        assert!(pauses(LikelyCause::WrongPath).len() < 30);
        assert!(pauses(LikelyCause::Loading).len() < 100);
        assert_eq!(pauses(LikelyCause::Loading).last(), Some(&LOADING_PAUSE_MAX));
        assert_eq!(pauses(LikelyCause::NotListening).last(), Some(&Duration::from_millis(500)));
    }
}
