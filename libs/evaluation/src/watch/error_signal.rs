//! The tests of a revision's errors in two phases: while traffic is *split* with the old revision,
//! and while the revision serves alone (*solo*).
//!
//! Each phase has a test that is fast when errors are there from the start, and a [`BettingTest`]
//! for errors that begin *late*, after a long healthy period.
//!
//! While traffic is split, a second pair of tests compares *failures*: all requests that do not end
//! well. The mistakes of clients reach both revisions alike there.

use super::bet::{BettingTest, EventCount, capped_payoff, scaled_evidence};
use super::error_rate::ErrorRate;
use super::error_ratio::ErrorRatio;
use super::report::{SignalContext, WatchSignal};
use super::sampler::SampleRole;

// How the signal's false-alarm rate (alpha) is divided among its tests and the baseline's sampling
// error. The late share is spent three times, once per pair of tests; then the shares sum to 1.
const RATIO_ALPHA_SHARE: f64 = 0.65;
const FAILURE_ALPHA_SHARE: f64 = 0.075;
const RATE_ALPHA_SHARE: f64 = 0.15;
const BASELINE_ALPHA_SHARE: f64 = 0.05;
const LATE_ALPHA_SHARE: f64 = 0.025;
/// An error rate that is always accepted of a revision that serves alone.
const RATE_FLOOR: f64 = 0.01;
/// Counts over more observations would hide a recent change.
const TOTAL_SHOWN_MAX: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct ErrorSignal {
    /// The watched revision's errors at this gateway.
    pub(super) new: EventCount,
    /// The old revision's errors at this gateway.
    pub(super) old: EventCount,
    /// The old revision's errors in the whole cluster.
    pub(super) old_in_cluster: EventCount,
    /// The old revision's errors as known at the first request that the revision served alone.
    pub(super) baseline: Option<EventCount>,
    split_tests: Option<(ErrorRatio, BettingTest)>,
    failure_tests: Option<(ErrorRatio, BettingTest)>,
    solo_tests: Option<(ErrorRate, BettingTest)>,
    pub(super) alarm_reason: Option<String>,
}

impl ErrorSignal {
    /// Records an outcome, and returns whether the baseline changed.
    ///
    /// `role.weight` is the new revision's traffic share if the outcome counts in the split test.
    /// `role.for_baseline` means that it counts in the baseline (old revision) or against it (new).
    pub(super) fn observe(
        &mut self,
        context: SignalContext,
        role: SampleRole,
        is_error: bool,
    ) -> bool {
        let had_baseline = self.baseline.is_some();
        if role.is_new && (role.for_baseline || role.weight.is_some()) {
            self.new.add(is_error);
        } else if role.for_baseline {
            self.old.add(is_error);
        }

        if self.alarm_reason.is_none() {
            self.alarm_reason = match role.weight {
                Some(_) if is_error => {
                    observe_split(&mut self.split_tests, context, role, RATIO_ALPHA_SHARE, "errors")
                }
                _ if role.is_new && role.for_baseline => self.observe_alone(context, is_error),
                _ => None,
            };
        }

        self.baseline.is_some() != had_baseline
    }

    pub(super) fn observe_failure(&mut self, context: SignalContext, role: SampleRole) {
        if self.alarm_reason.is_none() {
            let subject = "requests that did not end well";
            self.alarm_reason =
                observe_split(&mut self.failure_tests, context, role, FAILURE_ALPHA_SHARE, subject);
        }
    }

    /// Discards all evidence, and starts the tests again with `baseline`.
    pub(super) fn restart(&mut self, baseline: Option<EventCount>) {
        self.baseline = baseline;
        self.split_tests = None;
        self.failure_tests = None;
        self.solo_tests = None;
        self.alarm_reason = None;
    }

    /// Returns the larger e-value of the latest phase.
    pub(super) fn e_value(&self) -> f64 {
        let [(fast, _), (late, _)] = self.e_values();
        fast.max(late).min(f64::MAX)
    }

    pub(super) fn report(&self, context: SignalContext) -> WatchSignal {
        let failure_tests = self.failure_tests.iter().filter(|_| self.solo_tests.is_none());
        let failure_e_values = failure_tests.flat_map(|(ratio, late_bet)| {
            [(ratio.e_value(), FAILURE_ALPHA_SHARE), (late_bet.e_value(), LATE_ALPHA_SHARE)]
        });
        let evidence = failure_e_values
            .chain(self.e_values())
            .map(|(e_value, alpha_share)| scaled_evidence(e_value, context.alpha * alpha_share))
            .fold(0.0, f64::max);

        let percent = self.new.share() * 100.0;
        let detail = match &self.solo_tests {
            _ if self.new.total == 0 => "no samples yet".into(),
            Some((rate, _)) => {
                format!("{percent:.1} % against a limit of {:.1} %", rate.limit() * 100.0)
            }
            None => format!("{percent:.1} % against {:.1} %", self.old.share() * 100.0),
        };

        WatchSignal { name: "errors".into(), samples: self.new.total, evidence, detail }
    }

    /// Returns the e-values of the latest phase, each with its part of the false-alarm rate.
    fn e_values(&self) -> [(f64, f64); 2] {
        match (&self.solo_tests, &self.split_tests) {
            (Some((rate, late_bet)), _) => {
                [(rate.e_value(), RATE_ALPHA_SHARE), (late_bet.e_value(), LATE_ALPHA_SHARE)]
            }
            (_, Some((ratio, late_bet))) => {
                [(ratio.e_value(), RATIO_ALPHA_SHARE), (late_bet.e_value(), LATE_ALPHA_SHARE)]
            }
            (None, None) => [(1.0, LATE_ALPHA_SHARE); 2],
        }
    }

    fn observe_alone(&mut self, context: SignalContext, is_error: bool) -> Option<String> {
        let (rate, late_bet) = self.solo_tests.get_or_insert_with(|| {
            let larger_sample = if self.old.total > self.old_in_cluster.total {
                self.old
            } else {
                self.old_in_cluster
            };
            let old = *self.baseline.get_or_insert(larger_sample);
            // A bound for a few requests without an error would let a broken revision pass.
            let risk = context.alpha * BASELINE_ALPHA_SHARE;
            let bound = if old.events == 0 { 0.0 } else { old.upper_bound(risk) };
            (
                ErrorRate::new(bound.max(RATE_FLOOR), context.alpha * RATE_ALPHA_SHARE),
                BettingTest::default(),
            )
        });

        let is_new = true;
        late_bet.observe(capped_payoff(is_error, rate.limit()), is_new, is_error);
        let has_crossed = rate.observe(is_error);
        let counts = counts_if_crossed(context, has_crossed.then(|| rate.counts()), late_bet)?;
        Some(format!(
            "{counts} requests failed while revision {} served alone; at most {:.1} % were expected",
            context.revision,
            rate.limit() * 100.0
        ))
    }
}

/// Records an error or a failure. With equal revisions, it is the new one's with probability
/// `role.weight`. Returns an alarm's reason, in which `subject` names what is counted.
fn observe_split(
    tests: &mut Option<(ErrorRatio, BettingTest)>,
    context: SignalContext,
    role: SampleRole,
    alpha_share: f64,
    subject: &str,
) -> Option<String> {
    let weight = role.weight?;
    let initial_test = ErrorRatio::new(weight, context.alpha * alpha_share).ok()?;
    let (ratio, late_bet) = tests.get_or_insert((initial_test, BettingTest::default()));
    ratio.set_weight(weight).ok()?;

    // The bet sees one stream of errors, and its event is that the new revision caused one.
    let (counts_as_new, is_event) = (true, role.is_new);
    late_bet.observe(capped_payoff(is_event, weight), counts_as_new, is_event);
    let has_crossed = ratio.observe(role.is_new);
    let counts = counts_if_crossed(context, has_crossed.then(|| ratio.counts()), late_bet)?;
    Some(format!(
        "{counts} {subject} came from revision {} at {:.1} % of the traffic, too many to be chance",
        context.revision,
        weight * 100.0
    ))
}

/// If a test has crossed its threshold, returns the counts that show why, such as `4 of 4`.
/// `fast_counts` is set if the fast test has crossed.
fn counts_if_crossed(
    context: SignalContext,
    fast_counts: Option<(u64, u64)>,
    late_bet: &BettingTest,
) -> Option<String> {
    if fast_counts.is_none() && late_bet.e_value() * context.alpha * LATE_ALPHA_SHARE < 1.0 {
        return None;
    }

    let recent = late_bet.recent_counts().new;
    Some(match fast_counts {
        Some((events, total)) if total <= TOTAL_SHOWN_MAX => format!("{events} of {total}"),
        _ => format!("{} of the last {}", recent.events, recent.total),
    })
}
