//! Watches all signals (errors, latency, feedback and response fields) of one revision at one
//! gateway.

use runyard_types::WatchSettings;
use serde::{Deserialize, Serialize};

use super::bet::EventCount;
use super::error_signal::ErrorSignal;
use super::event::WatchValue;
use super::feedback_difference::FeedbackSums;
use super::measure::{Measure, SignalKey};
use super::report::{SignalContext, WatchSignal};
use super::sampler::SampleRole;
use super::value_signal::{SignalBaseline, ValueSignal};

/// What a [`RevisionMonitor`] compares.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MonitorSpec {
    pub revision: u32,
    /// The revision that it is compared with, or 0 if there is none.
    pub old_revision: u32,
    pub settings: WatchSettings,
}

/// The frozen samples with which a revision is compared while it serves alone.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WatchBaseline {
    errors: Option<EventCount>,
    signals: Vec<SignalBaseline>,
}

/// Tests a revision against its predecessor. The false-alarm rate is divided equally among gateways
/// and signals, so it holds however they depend on each other.
#[derive(Debug)]
pub struct RevisionMonitor {
    spec: MonitorSpec,
    context: SignalContext,
    errors: ErrorSignal,
    /// Whether bad feedback counts as an error for this revision but did not for the old one.
    /// Their error counts are then not comparable.
    counts_more_errors: bool,
    signals: Vec<ValueSignal>,
    feedback: FeedbackSums,
    baseline_changed: bool,
}

impl RevisionMonitor {
    /// Creates a monitor whose samples of the old revision start with those of `predecessor`.
    pub fn new(spec: MonitorSpec, gateways: u32, predecessor: Option<&Self>) -> Self {
        let inherited = predecessor.filter(|old| old.spec.revision == spec.old_revision);
        let inherited = inherited.map_or(&[][..], |old| &old.signals);
        let signal = |measure: Measure| {
            let old_signal = inherited.iter().find(|old| old.measure.key() == measure.key());
            ValueSignal::new(measure, old_signal)
        };
        let signals = Measure::all(&spec.settings).map(signal).collect();

        let mut errors = ErrorSignal::default();
        let counts_more_errors = spec.settings.counts_scores_as_errors()
            && predecessor.is_some_and(|old| !old.spec.settings.counts_scores_as_errors());
        if !counts_more_errors && let Some(predecessor) = predecessor {
            // `new` counts a monitor's own revision, and `old` the one that it is compared with.
            errors.old = predecessor.errors.new;
        }

        let context = context(&spec, gateways);
        let feedback = FeedbackSums { old_revision: spec.old_revision, ..FeedbackSums::default() };
        Self {
            spec,
            context,
            errors,
            counts_more_errors,
            signals,
            feedback,
            baseline_changed: false,
        }
    }

    pub fn spec(&self) -> &MonitorSpec {
        &self.spec
    }

    /// Changes the number of gateways that share the false-alarm rate, for tests that start later.
    pub fn set_gateways(&mut self, gateways: u32) {
        self.context = context(&self.spec, gateways);
    }

    /// Supplies the old revision's errors in the whole cluster, for use if they cover more requests
    /// than this monitor has seen. With sticky routing they are a last resort, because they count
    /// heavy users in full.
    pub fn set_reported_errors(&mut self, errors: EventCount, is_sticky: bool) {
        let is_usable = !(is_sticky || self.counts_more_errors) || self.errors.old.total == 0;
        self.errors.old_in_cluster = if is_usable { errors } else { EventCount::default() };
    }

    /// Records whether a request failed. `role` says how it counts for the revision under test.
    pub fn observe_outcome(&mut self, role: SampleRole, is_error: bool) {
        self.baseline_changed |= self.errors.observe(self.context, role, is_error);
    }

    /// Records a request that did not end well while traffic is split, whichever side was at fault.
    /// An error is recorded with [`Self::observe_outcome`] as well.
    pub fn observe_failure(&mut self, role: SampleRole) {
        self.errors.observe_failure(self.context, role);
    }

    /// Records a value. Signals that are not watched and numbers that are not finite are ignored.
    pub fn observe(&mut self, role: SampleRole, key: SignalKey<'_>, value: &WatchValue) {
        if value.number().is_none_or(f64::is_finite) {
            for signal in self.signals.iter_mut().filter(|signal| signal.measure.key() == key) {
                self.baseline_changed |= signal.observe(self.context, role, value);
                if let (SignalKey::Feedback, Some(score)) = (key, value.number()) {
                    self.feedback.observe(role, score);
                }
            }
        }
    }

    /// Returns the explanation if a test has crossed its threshold. The text names the revision.
    pub fn crossing(&self) -> Option<&str> {
        let value_alarm = || self.signals.iter().find_map(|signal| signal.alarm_reason.as_deref());
        self.errors.alarm_reason.as_deref().or_else(value_alarm)
    }

    pub fn baseline(&self) -> WatchBaseline {
        let signals = self.signals.iter().map(ValueSignal::baseline).collect();
        WatchBaseline { errors: self.errors.baseline, signals }
    }

    /// Returns the baseline if it has changed since the last call.
    pub fn take_changed_baseline(&mut self) -> Option<WatchBaseline> {
        std::mem::take(&mut self.baseline_changed).then(|| self.baseline())
    }

    /// Starts the tests again with `baseline`. Samples taken with other settings are ignored.
    pub fn restart(&mut self, baseline: &WatchBaseline) {
        self.errors.restart(baseline.errors);
        for signal in &mut self.signals {
            let stored = baseline
                .signals
                .iter()
                .find(|stored| signal.measure.accepts_samples_of(&stored.measure));
            signal.restart(self.context, stored.cloned().unwrap_or_else(|| signal.baseline()));
        }
    }

    /// Returns the evidence from errors as an e-value. It starts at 1.
    pub fn error_e_value(&self) -> f64 {
        self.errors.e_value()
    }

    /// Returns the scores that both revisions got side by side. A restart of the tests keeps them.
    pub fn feedback_sums(&self) -> Option<FeedbackSums> {
        (self.feedback.new.count > 0 || self.feedback.old.count > 0).then_some(self.feedback)
    }

    pub fn signals(&self) -> Vec<WatchSignal> {
        let value_signals = self.signals.iter().map(|signal| signal.report(self.context));
        [self.errors.report(self.context)].into_iter().chain(value_signals).collect()
    }
}

fn context(spec: &MonitorSpec, gateways: u32) -> SignalContext {
    let signals = 1 + Measure::all(&spec.settings).count();
    let joint_alpha = f64::from(spec.settings.false_alarm_permille.clamp(1, 1_000)) / 1e3;
    let alpha = joint_alpha / f64::from(gateways.max(1)) / signals as f64;
    SignalContext { revision: spec.revision, old_revision: spec.old_revision, alpha }
}
