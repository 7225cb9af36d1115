//! Counts what a revision's clients have recently got. The leader derives its health from that.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The leader waits longer than this before it reports an outage, so one burst of failures is none.
const WINDOW: Duration = Duration::from_secs(20);
const BUCKET: Duration = Duration::from_secs(1);

/// What clients got in the last 20 seconds, after any retries. Previews are left out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecentAnswers {
    /// A replica's response that is no server error.
    pub served: u32,
    pub server_errors: u32,
    /// The gateway's 502 or 504: the replica gave no response.
    pub unanswered: u32,
    /// The gateway's 503: no replica was ready, or all were full. Also a client that gave up waiting for a
    /// replica to start.
    pub unavailable: u32,
}

/// The counts of each second that had an answer, oldest first.
#[derive(Debug, Default)]
pub(crate) struct AnswerWindow(VecDeque<(Instant, RecentAnswers)>);

impl AnswerWindow {
    /// Returns the counts to which an answer at `now` is added.
    pub(crate) fn at(&mut self, now: Instant) -> &mut RecentAnswers {
        if self.0.back().is_none_or(|(start, _)| now - *start >= BUCKET) {
            self.0.retain(|(start, _)| now - *start < WINDOW);
            self.0.push_back((now, RecentAnswers::default()));
        }
        &mut self.0.back_mut().expect("an empty window has just got a bucket").1
    }

    pub(crate) fn sum(&self, now: Instant) -> RecentAnswers {
        let mut sum = RecentAnswers::default();
        for (_, counts) in self.0.iter().filter(|(start, _)| now - *start < WINDOW) {
            sum.served += counts.served;
            sum.server_errors += counts.server_errors;
            sum.unanswered += counts.unanswered;
            sum.unavailable += counts.unavailable;
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_leave_the_window_also_without_further_requests() {
        let (mut window, start) = (AnswerWindow::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        for second in 0..100 {
            window.at(at(second)).unanswered += 1;
        }

        assert_eq!([99, 109, 119].map(|second| window.sum(at(second)).unanswered), [20, 10, 0]);
        assert_eq!(window.0.len(), 20);
    }
}
