//! Counts the evidence that a revision has given, and explains why a signal is *blind*: it has no
//! usable sample although the revision has had traffic.

use std::collections::BTreeSet;

use runyard_evaluation::watch::{SignalKey, WatchValue};

use super::fields::FieldReader;
use super::observation::EndedRequest;
use super::outage::MARGINAL_RATIO;
use super::request_profile::RequestKind;
use crate::outcome::{Outcomes, RequestEnding};

/// With fewer requests, a signal without samples is not blind yet.
pub(super) const TRAFFIC_MIN: u64 = 10;

/// The counts leave out health checks. A kind is *expected* if the predecessor answered it.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    /// The requests that were not redirected.
    pub(super) outcomes: Outcomes,
    redirects: u64,
    pub(super) expected_redirects: u64,
    /// The successes that are evidence for the revision, in all and in this step.
    pub(super) proving_successes: u64,
    pub(super) step_successes: u64,
    expected_requests: u64,
    /// The successes of kinds that may have replaced the expected kinds.
    successor_successes: u64,
    /// The successes with a 2xx status. No other response has fields.
    complete_answers: u64,
    /// The requests that are not mirrored copies. A copy cannot get feedback.
    client_requests: u64,
    /// The number of responses of either revision without readable JSON, and the latest cause.
    pub(super) unreadable: (u64, &'static str),
    /// The watched fields that a response of either revision has had.
    pub(super) found_fields: BTreeSet<String>,
}

impl Coverage {
    pub(super) fn record_request(&mut self, request: &EndedRequest, expected: &[RequestKind]) {
        let is_success = request.ending == RequestEnding::Success;
        let is_2xx = request.status.is_some_and(|status| status.is_success());
        let is_evidence = self.record_kind(request.profile.kind, is_success, expected);

        self.outcomes.add(request.ending);
        self.proving_successes += u64::from(is_evidence);
        self.step_successes += u64::from(is_evidence);
        self.complete_answers += u64::from(is_success && is_2xx);
        self.client_requests += u64::from(!request.is_copy);
    }

    pub(super) fn record_redirect(&mut self, kind: RequestKind, expected: &[RequestKind]) {
        self.redirects += 1;
        self.expected_redirects += u64::from(expected.contains(&kind));
    }

    /// Returns whether a request is evidence. An unexpected kind counts only if the API has moved,
    /// which leaves the expected kinds marginal. A status page cannot replace predictions.
    fn record_kind(
        &mut self,
        kind: RequestKind,
        is_success: bool,
        expected: &[RequestKind],
    ) -> bool {
        if expected.is_empty() || expected.contains(&kind) {
            self.expected_requests += u64::from(!expected.is_empty());
            return is_success;
        }
        if !is_success || expected.iter().all(|old| old.is_read != kind.is_read) {
            return false;
        }

        self.successor_successes += 1;
        self.successor_successes > MARGINAL_RATIO * (self.expected_requests + 1)
    }

    pub(super) fn record_fields(&mut self, fields: &FieldReader) {
        if let Some(problem) = fields.problem() {
            self.unreadable = (self.unreadable.0 + 1, problem);
        }
        for (path, value) in fields.values() {
            if *value != WatchValue::Missing && !self.found_fields.contains(path) {
                self.found_fields.insert(path.clone());
            }
        }
    }

    /// Returns why a signal with this many samples is blind, and what to do about it.
    pub(super) fn blind_reason(&self, key: SignalKey<'_>, samples: u64) -> Option<String> {
        if self.outcomes.total() + self.redirects < TRAFFIC_MIN {
            return None;
        }

        let has_no_answer = samples == 0 && self.complete_answers == 0;
        let no_answer = "no request has ended well with a 2xx status; check the server's log";
        match key {
            // An abandoned request is timed too, once the warm-up is over.
            SignalKey::Latency | SignalKey::FirstByte => {
                (has_no_answer && self.outcomes.abandoned == 0).then(|| no_answer.into())
            }
            SignalKey::Feedback => (samples == 0 && self.client_requests >= TRAFFIC_MIN).then(|| {
                "no score has arrived; send scores to `/-/feedback`, or remove `watch.feedback`".into()
            }),
            SignalKey::Field(_) if has_no_answer => Some(no_answer.into()),
            SignalKey::Field(_) if samples == 0 => (self.unreadable.0 > 0).then(|| {
                format!(
                    "the responses are unreadable ({}); send JSON of at most 256 KiB, plain or with \
                     gzip, deflate or zstd, or remove the field from `watch.fields`",
                    self.unreadable.1
                )
            }),
            SignalKey::Field(path) => (!self.found_fields.contains(path)).then(|| {
                format!("no response of either revision has `{path}`; correct it in `watch.fields`")
            }),
        }
    }
}
