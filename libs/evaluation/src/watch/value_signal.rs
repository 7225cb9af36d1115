//! The tests of one latency, feedback score or response field through a revision's life: side by
//! side with the old revision while traffic is *split*, and then, serving alone (*solo*), against
//! frozen samples of the old revision and of its own start.
//!
//! Those samples are the *baseline*. An *e-value* measures a test's evidence of a change, and
//! `alpha` is the signal's false-alarm rate.

use serde::{Deserialize, Serialize};

use super::bet::scaled_evidence;
use super::event::WatchValue;
use super::frozen::{FrozenSample, FrozenTest};
use super::measure::{LatestValues, Measure};
use super::report::{SignalContext, WatchSignal};
use super::sampler::SampleRole;
use super::side_by_side::{SPLIT_ROUND_SIZES, SplitTest};

const SAMPLE_MAX: usize = 5_000;
/// A smaller sample of the old revision is not used.
const OLD_SAMPLE_MIN: usize = 30;
/// With a smaller sample of the old revision, a revision is also compared with its own start.
const OLD_SAMPLE_ENOUGH: usize = 1_000;
/// The sizes at which a revision's own first values become its baseline.
const START_SAMPLE_SIZES: [usize; 3] = [100, 1_000, SAMPLE_MAX];
/// The equal parts of a signal's false-alarm rate: one per side-by-side round, and for each frozen
/// sample one for its sampling error and one for its test.
const ALPHA_PARTS: f64 = (SPLIT_ROUND_SIZES.len() + 2 * (1 + START_SAMPLE_SIZES.len())) as f64;
/// The number of latest values that a report summarizes, except for feedback.
const SUMMARY_VALUES: usize = 200;

/// The part of a signal that outlives its tests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct SignalBaseline {
    pub(super) measure: Measure,
    /// The old revision's last values.
    old: Option<FrozenSample>,
    /// The watched revision's first values from serving alone.
    #[serde(rename = "own")]
    start: Option<FrozenSample>,
    /// There has been an alarm, so later values must not become the baseline.
    is_final: bool,
}

#[derive(Debug)]
pub(super) struct ValueSignal {
    pub(super) measure: Measure,
    /// The old revision's values, until they are frozen.
    old_values: LatestValues<SAMPLE_MAX>,
    /// The values from serving alone, which the next revision inherits.
    solo_values: LatestValues<SAMPLE_MAX>,
    summary_values: LatestValues<SAMPLE_MAX>,
    samples: u64,
    split: SplitTest,
    against_old: Option<FrozenTest>,
    against_start: Option<FrozenTest>,
    /// There has been an alarm, so later values must not become the baseline.
    is_final: bool,
    pub(super) alarm_reason: Option<String>,
}

impl ValueSignal {
    pub(super) fn new(measure: Measure, predecessor: Option<&Self>) -> Self {
        Self {
            measure,
            old_values: predecessor.map(|old| old.solo_values.clone()).unwrap_or_default(),
            solo_values: LatestValues::default(),
            summary_values: LatestValues::default(),
            samples: 0,
            split: SplitTest::default(),
            against_old: None,
            against_start: None,
            is_final: false,
            alarm_reason: None,
        }
    }

    /// Records a value, and returns whether the baseline changed.
    ///
    /// `role.weight` is the new revision's traffic share if the value counts in the split test.
    /// `role.for_baseline` means that it counts in the baseline (old revision) or against it (new).
    pub(super) fn observe(
        &mut self,
        context: SignalContext,
        role: SampleRole,
        value: &WatchValue,
    ) -> bool {
        let is_alone = role.is_new && role.for_baseline;
        if is_alone || role.is_new && role.weight.is_some() {
            self.samples += 1;
            self.summary_values.push(value);
        }
        if is_alone {
            self.solo_values.push(value);
        } else if role.for_baseline && self.against_old.is_none() {
            self.old_values.push(value);
        }

        if self.alarm_reason.is_some() {
            return false;
        }

        if let Some(weight) = role.weight {
            self.split.observe(&self.measure, value, role.is_new, weight);
        }
        if is_alone {
            for test in [&mut self.against_old, &mut self.against_start].into_iter().flatten() {
                test.observe(value);
            }
        }

        self.alarm_reason = self.find_alarm(context);
        if self.alarm_reason.is_some() {
            // A retrained successor must be compared with the values after the change.
            self.solo_values = LatestValues::default();
            self.is_final = self.against_old.is_some() || self.against_start.is_some();
            return true;
        }
        is_alone && self.freeze_due_sample(context)
    }

    pub(super) fn baseline(&self) -> SignalBaseline {
        let sample = |test: &Option<FrozenTest>| test.as_ref().map(|test| test.sample.clone());
        SignalBaseline {
            measure: self.measure.clone(),
            old: sample(&self.against_old),
            start: sample(&self.against_start),
            is_final: self.is_final,
        }
    }

    /// Discards all evidence, and starts the tests again with `baseline`.
    pub(super) fn restart(&mut self, context: SignalContext, baseline: SignalBaseline) {
        self.against_old = baseline.old.map(|sample| self.frozen_test(context, sample));
        self.against_start = baseline.start.map(|sample| self.frozen_test(context, sample));
        self.split = SplitTest::default();
        self.alarm_reason = None;
        self.is_final = baseline.is_final;
    }

    pub(super) fn report(&self, context: SignalContext) -> WatchSignal {
        let frozen = self.against_old.iter().chain(&self.against_start);
        let e_value = frozen.map(FrozenTest::e_value).fold(self.split.e_value(), f64::max);
        let evidence = scaled_evidence(e_value, context.alpha / ALPHA_PARTS);
        let name = self.measure.key().name();
        let detail = self.detail();
        WatchSignal { name, samples: self.samples, evidence, detail }
    }

    fn detail(&self) -> String {
        if self.samples == 0 {
            return "no samples yet".into();
        }

        // A rare rate needs many scores, or chance decides which mean looks better.
        let count =
            if let Measure::Feedback(_) = self.measure { SAMPLE_MAX } else { SUMMARY_VALUES };
        let current = self.measure.summary(&self.summary_values.last(count));
        match (&self.against_old, &self.against_start) {
            (Some(old), _) => format!("{current} against {}", old.sample.summary),
            (None, Some(start)) => format!("{current} against {} at first", start.sample.summary),
            (None, None) if self.solo_values.len() == 0 && self.old_values.len() > 0 => {
                let old = self.measure.summary(&self.old_values.last(count));
                format!("{current} against {old}")
            }
            (None, None) => format!("{current}; collecting a baseline"),
        }
    }

    fn find_alarm(&self, context: SignalContext) -> Option<String> {
        let threshold = ALPHA_PARTS / context.alpha;
        let has_crossed = |test: &&FrozenTest| test.e_value() >= threshold;
        let old_revision = context.old_revision;

        let (finding, reference) = if self.split.e_value() >= threshold {
            (self.split.finding()?, format!("revision {old_revision} at the same time"))
        } else if let Some(test) = self.against_old.as_ref().filter(has_crossed) {
            (test.finding()?, format!("the last {} of revision {old_revision}", test.sample.size))
        } else {
            let test = self.against_start.as_ref().filter(has_crossed)?;
            (test.finding()?, format!("its first {}", test.sample.size))
        };
        Some(finding.reason(self.measure.key(), context.revision, &reference))
    }

    /// Returns whether a sample was frozen.
    fn freeze_due_sample(&mut self, context: SignalContext) -> bool {
        let freeze = |values: &LatestValues<SAMPLE_MAX>| {
            self.frozen_test(context, FrozenSample::new(&self.measure, &values.last(SAMPLE_MAX)))
        };
        if self.against_old.is_none() && self.old_values.len() >= OLD_SAMPLE_MIN {
            self.against_old = Some(freeze(&self.old_values));
            self.old_values = LatestValues::default();
            return true;
        }

        let size = |test: &Option<FrozenTest>| test.as_ref().map_or(0, |test| test.sample.size);
        let next_round =
            START_SAMPLE_SIZES.into_iter().find(|round| *round > size(&self.against_start));
        let is_due = !self.is_final
            && size(&self.against_old) < OLD_SAMPLE_ENOUGH
            && next_round.is_some_and(|round| self.solo_values.len() >= round);
        if is_due {
            self.against_start = Some(freeze(&self.solo_values));
        }
        is_due
    }

    fn frozen_test(&self, context: SignalContext, sample: FrozenSample) -> FrozenTest {
        FrozenTest::new(&self.measure, sample, context.alpha / ALPHA_PARTS)
    }
}
