//! Judges the answers to replayed requests, and builds the replay's report.

mod changed_fields;
#[cfg(test)]
mod tests;

use runyard_proto::agent::ReplayAnswer;
use runyard_proto::v1::{ReplayDetails, ReplayFailure};
use runyard_state::State;
use runyard_state::entity::{ReplayCounts, ReplayOutcome};
use runyard_types::NodeName;

use self::changed_fields::{ChangedFields, excerpt};
use crate::routes;

/// The number of failures after which no more requests are sent. The report lists them all.
const FAILURES_MAX: usize = 20;
const SHARED_FAILURES_MAX: usize = 3;

/// Returns the nodes whose gateways can replay requests.
pub fn replay_gateways(state: &State) -> Vec<NodeName> {
    let gateways = routes::gateways(state).filter(|node| !node.has_outdated_agent());
    gateways.map(|node| node.name.clone()).collect()
}

/// What the two revisions have answered to one request.
#[derive(Debug, Clone)]
pub struct AnswerPair {
    pub old: ReplayAnswer,
    pub new: ReplayAnswer,
}

impl AnswerPair {
    /// Returns whether the new revision alone has failed the request.
    pub fn is_regression(&self) -> bool {
        self.old.failure.is_empty() && !self.new.failure.is_empty()
    }

    /// Returns the answers that count once a regression was tried again. If the old revision only
    /// refuses the repetition, such as for its request ID or a rate limit, its first answer stands.
    pub fn after_second_try(self, second: Self) -> Self {
        let is_refused = (400..500).contains(&second.old.status);
        Self { old: if is_refused { self.old } else { second.old }, new: second.new }
    }
}

/// The results of a replay so far. Its size is bounded.
#[derive(Debug, Default)]
pub struct ReplayTally {
    counts: ReplayCounts,
    failures: Vec<ReplayFailure>,
    shared_failures: Vec<ReplayFailure>,
    fields: ChangedFields,
    max_changed_permille: Option<u16>,
}

impl ReplayTally {
    pub fn new(max_changed_permille: Option<u16>) -> Self {
        Self { max_changed_permille, ..Self::default() }
    }

    /// Adds a request with the answers to its last try. A regression must have been tried twice.
    pub fn add(&mut self, request_id: &str, path: &str, answers: &AnswerPair, is_second_try: bool) {
        let AnswerPair { old, new } = answers;
        let failure = || ReplayFailure {
            request_id: excerpt(request_id),
            path: excerpt(path),
            problem: describe_failure(new),
        };

        let counts = &mut self.counts;
        counts.requests += 1;
        counts.retried += u32::from(is_second_try && !answers.is_regression());
        match (old.failure.is_empty(), new.failure.is_empty()) {
            (true, false) => {
                counts.failed += 1;
                self.failures.extend((self.failures.len() < FAILURES_MAX).then(failure));
            }
            (false, false) => {
                counts.failed_by_both += 1;
                let has_space = self.shared_failures.len() < SHARED_FAILURES_MAX;
                self.shared_failures.extend(has_space.then(failure));
            }
            (false, true) => counts.fixed += 1,
            (true, true) if old.is_too_large && new.is_too_large => counts.uncompared += 1,
            (true, true) => counts.changed += u32::from(self.fields.add(request_id, old, new)),
        }
    }

    pub fn counts(&self) -> ReplayCounts {
        self.counts
    }

    /// Returns whether further requests would add nothing to the list of failures.
    pub fn has_enough_failures(&self) -> bool {
        self.failures.len() >= FAILURES_MAX
    }

    /// Returns whether both revisions have failed more than half of the requests.
    pub fn is_mostly_untested(&self) -> bool {
        self.counts.failed_by_both > self.counts.requests / 2
    }

    /// Returns whether more answers changed than `max-changed` allows.
    pub fn has_too_many_changes(&self) -> bool {
        let (changed, compared) = (self.counts.changed, self.counts.compared());
        self.max_changed_permille.is_some_and(|limit| changed * 1_000 > compared * u32::from(limit))
    }

    /// Returns whether `max-changed` had no answers to compare. Returns `false` if the new revision
    /// fixes failed requests, so that it can replace a revision that fails them all.
    fn is_limit_unchecked(&self) -> bool {
        self.max_changed_permille.is_some() && self.counts.compared() == 0 && self.counts.fixed == 0
    }

    /// Returns a note if `max-changed` stops the rollout, or could not be checked.
    pub fn max_changed_note(&self) -> Option<String> {
        let percent = f64::from(self.max_changed_permille?) / 10.0;
        match self.counts {
            ReplayCounts { failed: 1.., .. } => None,
            ReplayCounts { failed_by_both, uncompared, .. } if self.is_limit_unchecked() => {
                Some(format!(
                    "`max-changed` had no answers to compare ({failed_by_both} failed by both \
                 revisions, {uncompared} too large), so remove it to deploy without the check"
                ))
            }
            counts if counts.compared() == 0 => {
                Some("`max-changed` had no answers to compare".to_owned())
            }
            _ => self.has_too_many_changes().then(|| {
                // The fields' names can be captured data, so only the details have them.
                format!(
                    "`max-changed` allows {percent}%, so raise it if the changes are intended, or \
                     add the changed fields to `capture.drop` if they are IDs or times and \
                     requests have no fields of those names"
                )
            }),
        }
    }

    /// Returns the outcome of a replay that ends now. A confirmed failure outweighs an interruption.
    pub fn outcome(&self, is_interrupted: bool) -> ReplayOutcome {
        match self.counts {
            ReplayCounts { failed: 1.., .. } => ReplayOutcome::Failed,
            _ if is_interrupted => ReplayOutcome::Interrupted,
            ReplayCounts { requests: 0, .. } => ReplayOutcome::Skipped,
            _ if self.is_limit_unchecked() => ReplayOutcome::Interrupted,
            counts if counts.failed_by_both == counts.requests => ReplayOutcome::Inconclusive,
            _ if self.has_too_many_changes() => ReplayOutcome::Failed,
            _ => ReplayOutcome::Passed,
        }
    }

    /// Returns the part of the report that holds captured data.
    pub fn into_details(self) -> ReplayDetails {
        let Self { failures, shared_failures, fields, .. } = self;
        let (fields, has_more_fields) = fields.into_report();
        ReplayDetails { failures, shared_failures, fields, has_more_fields }
    }
}

/// Only JSON is quoted, because `drop` cannot be applied to other text.
fn describe_failure(answer: &ReplayAnswer) -> String {
    match serde_json::from_slice::<serde_json::Value>(&answer.body) {
        Ok(body) => excerpt(&format!("{}: {body}", answer.failure)),
        Err(_) => excerpt(&answer.failure),
    }
}
