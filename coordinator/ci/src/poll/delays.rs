//! Decides when a trigger that each poll tries again counts as blocked, and when that has ended.

use std::collections::BTreeMap;

use runyard_state::PollUpdate;
use runyard_state::entity::{BlockKind, BlockedTrigger, CheckOutcome, CommitCheck, TriggerSource};
use runyard_types::TimestampMs;

/// How long a failure that may pass by itself must last before it is reported.
const REPORT_AFTER_MS: u64 = 5 * 60_000;

/// Why a trigger could not start its run in this poll.
#[derive(Debug)]
pub(super) struct Delay {
    pub(super) reason: String,
    /// Whether it lasts until a user acts.
    pub(super) needs_action: bool,
    pub(super) affects_releases: bool,
    /// The status that the waiting commit gets, if there is a commit.
    pub(super) status: Option<StatusTarget>,
}

/// The commit status of one pipeline file.
#[derive(Debug, Clone)]
pub(super) struct StatusTarget {
    pub(super) file: String,
    pub(super) status_name: String,
    pub(super) commit: String,
}

impl StatusTarget {
    pub(super) fn with(self, outcome: CheckOutcome) -> PollUpdate {
        let Self { file, status_name, commit } = self;
        PollUpdate::Status(CommitCheck { file, status_name, commit, outcome })
    }
}

/// The delays of a repository's triggers.
#[derive(Debug, Default)]
pub(super) struct Delays {
    /// Those of the poll in progress.
    current: BTreeMap<TriggerSource, Delay>,
    /// Since when every poll has had each delay, in Unix milliseconds.
    since_ms: BTreeMap<TriggerSource, u64>,
}

impl Delays {
    /// Keeps the source's first delay in this poll, or the first that needs action.
    pub(super) fn add(&mut self, source: TriggerSource, delay: Delay) {
        if self.current.get(&source).is_none_or(|first| delay.needs_action && !first.needs_action) {
            self.current.insert(source, delay);
        }
    }

    /// Ends a poll, and returns the updates that bring `recorded` up to date. `has_undelivered` says
    /// whether statuses or comments still wait.
    pub(super) fn finish_poll(
        &mut self,
        recorded: &BTreeMap<TriggerSource, BlockedTrigger>,
        has_undelivered: bool,
        now_ms: u64,
    ) -> Vec<PollUpdate> {
        let current = std::mem::take(&mut self.current);
        self.since_ms.retain(|source, _| current.contains_key(source));

        // A poll that fails has not tried the other triggers.
        let has_polled = !current.contains_key(&TriggerSource::Poll);
        let ended = recorded.iter().filter(|(source, blocked)| {
            let is_untried = !has_polled || (**source == TriggerSource::Reports && has_undelivered);
            blocked.kind != BlockKind::Refused && !current.contains_key(*source) && !is_untried
        });
        let mut updates: Vec<PollUpdate> =
            ended.map(|(source, _)| PollUpdate::Unblocked(source.clone())).collect();

        for (source, delay) in current {
            let since_ms = *self.since_ms.entry(source.clone()).or_insert(now_ms);
            let is_due = delay.needs_action || now_ms.saturating_sub(since_ms) >= REPORT_AFTER_MS;
            let kind = if delay.needs_action { BlockKind::Broken } else { BlockKind::Delayed };
            let commit =
                delay.status.as_ref().map(|status| status.commit.clone()).unwrap_or_default();
            // The reasons are not compared, because a server's answer may differ in each poll.
            let is_recorded = recorded.get(&source).is_some_and(|old| {
                old.commit == commit && (old.kind == kind || old.kind == BlockKind::Broken)
            });
            if !is_due || is_recorded {
                continue;
            }
            // A credential that has just been replaced may not have been tried for a delivery yet.
            if source == TriggerSource::Reports
                && has_polled
                && recorded.contains_key(&TriggerSource::Poll)
            {
                continue;
            }

            let Delay { reason, needs_action, affects_releases, status } = delay;
            let outcome = if needs_action { CheckOutcome::Failed } else { CheckOutcome::Waiting };
            updates.extend(status.map(|status| status.with(outcome(reason.clone()))));
            let since = TimestampMs(now_ms);
            let blocked = BlockedTrigger { kind, commit, reason, affects_releases, since };
            updates.push(PollUpdate::Blocked(source, blocked));
        }
        updates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls that apply their own updates.
    #[derive(Default)]
    struct Polls {
        delays: Delays,
        recorded: BTreeMap<TriggerSource, BlockedTrigger>,
    }

    impl Polls {
        /// Polls at `minute` with these failures, each with whether it needs action.
        fn poll(&mut self, minute: u64, failures: &[(TriggerSource, bool)]) -> Vec<&'static str> {
            for (source, needs_action) in failures.iter().cloned() {
                let status = source.file().map(|file| StatusTarget {
                    file: file.to_owned(),
                    status_name: "runyard/p (schedule)".to_owned(),
                    commit: "c1".to_owned(),
                });
                let reason = format!("failed in minute {minute}");
                self.delays
                    .add(source, Delay { reason, needs_action, affects_releases: true, status });
            }

            let updates = self.delays.finish_poll(&self.recorded, false, minute * 60_000);
            let apply = |update| match update {
                PollUpdate::Blocked(source, blocked) => {
                    self.recorded.insert(source, blocked);
                    "blocked"
                }
                PollUpdate::Unblocked(source) => {
                    self.recorded.remove(&source);
                    "unblocked"
                }
                _ => "status",
            };
            updates.into_iter().map(apply).collect()
        }
    }

    #[test]
    fn outage_is_reported_once_after_five_minutes_and_a_refused_credential_at_once() {
        let (outage, refused) = ([(TriggerSource::Poll, false)], [(TriggerSource::Poll, true)]);
        let mut polls = Polls::default();
        for (minute, failures) in [(0, &outage[..]), (4, &[]), (5, &outage), (9, &outage)] {
            assert!(polls.poll(minute, failures).is_empty(), "{minute}");
        }
        assert_eq!(polls.poll(10, &outage), ["blocked"]);
        assert!(polls.poll(11, &outage).is_empty());
        assert_eq!(polls.poll(12, &refused), ["blocked"]);

        // A new leader.
        polls.delays = Delays::default();
        for (minute, failures) in [(13, &refused), (20, &outage), (21, &refused)] {
            assert!(polls.poll(minute, failures).is_empty(), "{minute}");
        }
        assert_eq!(polls.poll(22, &[]), ["unblocked"]);
    }

    #[test]
    fn waiting_schedule_gets_a_status_and_stays_blocked_while_polls_fail() {
        let schedule = TriggerSource::Schedule { file: "runyard.yaml".to_owned() };
        let mut polls = Polls::default();
        assert_eq!(polls.poll(0, &[(schedule, true)]), ["status", "blocked"]);
        assert!(polls.poll(1, &[(TriggerSource::Poll, false)]).is_empty());
        assert_eq!(polls.poll(2, &[]), ["unblocked"]);
    }
}
