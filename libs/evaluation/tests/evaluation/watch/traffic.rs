//! Simulated traffic of an old and a new revision through one gateway.

use runyard_evaluation::watch::{
    MonitorSpec, RevisionMonitor, SampleKind, SampleRole, SignalKey, WatchSampler, WatchValue,
};
use runyard_types::{FeedbackWatch, FieldWatch, LatencyWatch, WatchSettings};

/// The distribution of a revision's responses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Model {
    pub(super) error_rate: f64,
    pub(super) latency_ms: f64,
    pub(super) first_byte_ms: f64,
    /// These three map a uniform random number to a value.
    pub(super) rating: fn(f64) -> f64,
    pub(super) label: fn(f64) -> WatchValue,
    pub(super) score: fn(f64) -> f64,
}

pub(super) const GOOD: Model = Model {
    error_rate: 0.03,
    latency_ms: 2_000.0,
    first_byte_ms: 500.0,
    rating: |u| (u.sqrt() * 5.0).ceil(),
    label: |u| WatchValue::label(if u < 0.7 { "cat" } else { "dog" }),
    score: |u| u,
};

/// Worse than [`GOOD`] in every signal.
pub(super) const BAD: Model = Model {
    error_rate: 0.15,
    latency_ms: 4_000.0,
    first_byte_ms: 1_000.0,
    rating: |u| (u * 5.0).ceil(),
    label: |u| WatchValue::label(if u < 0.4 { "cat" } else { "dog" }),
    score: |u| u + 0.25,
};

/// Returns settings with every signal, and either the default tolerances or none.
pub(super) fn everything(is_tolerant: bool) -> WatchSettings {
    let scale = u16::from(is_tolerant);
    let timing = |quantile_permille| {
        Some(LatencyWatch { quantile_permille, tolerance_permille: 200 * u32::from(scale) })
    };
    let field = |path: &str| FieldWatch { path: path.into(), tolerance_permille: 50 * scale };
    WatchSettings {
        latency: timing(950),
        first_byte: timing(500),
        feedback: Some(if is_tolerant {
            FeedbackWatch::default()
        } else {
            FeedbackWatch::with_tolerance(0)
        }),
        fields: vec![field("label"), field("score")],
        ..WatchSettings::default()
    }
}

pub(super) struct Rollout {
    pub(super) monitor: RevisionMonitor,
    sampler: WatchSampler,
    random: u64,
    now_ms: f64,
    /// The time between requests.
    pub(super) gap_ms: f64,
}

impl Rollout {
    pub(super) fn new(seed: u64, settings: &WatchSettings, gateways: u32) -> Self {
        let spec = MonitorSpec { revision: 2, old_revision: 1, settings: settings.clone() };
        Self {
            monitor: RevisionMonitor::new(spec, gateways, None),
            sampler: WatchSampler::default(),
            random: seed << 32,
            now_ms: 0.0,
            gap_ms: 100.0,
        }
    }

    /// Draws with SplitMix64, because ChaCha is slow without optimization.
    pub(super) fn uniform(&mut self) -> f64 {
        self.random += 1;
        let mut bits = self.random.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits >> 32) as f64 / 4_294_967_296.0
    }

    /// Sends up to `requests`, the share `weight` of them to the new revision. If there is an alarm,
    /// returns how many that revision had served in this step.
    pub(super) fn step(
        &mut self,
        requests: u32,
        weight: f64,
        old: Model,
        new: Model,
    ) -> Option<u32> {
        let mut served = 0;
        (0..requests).find_map(|_| {
            let is_new = self.uniform() < weight;
            served += u32::from(is_new);
            self.request(weight, is_new, None, if is_new { new } else { old });
            self.monitor.crossing().map(|_| served)
        })
    }

    pub(super) fn request(&mut self, weight: f64, is_new: bool, user: Option<u64>, model: Model) {
        self.now_ms += self.gap_ms;
        let [outcome, time, rating, label, score] = [(); 5].map(|()| self.uniform());
        let is_error = outcome < model.error_rate;
        let mut role = |kind| {
            let is_split = weight > 0.0
                && weight < 1.0
                && (is_error || kind != SampleKind::Outcome)
                && self.sampler.admit_to_split(kind, user, weight, self.now_ms);
            let is_admitted = self.sampler.admit_to_baseline(kind, user, self.now_ms);
            let for_baseline = is_admitted && (!is_new || weight >= 1.0);
            SampleRole { is_new, weight: is_split.then_some(weight), for_baseline }
        };
        self.monitor.observe_outcome(role(SampleKind::Outcome), is_error);
        if is_error {
            return;
        }
        let (timing, fields) = (role(SampleKind::Timing), role(SampleKind::Fields));
        let spread = 0.5 - 0.5 * (1.0 - time).ln();
        for (role, key, number) in [
            (timing, SignalKey::Latency, model.latency_ms * spread),
            (timing, SignalKey::FirstByte, model.first_byte_ms * spread),
            (role(SampleKind::Score), SignalKey::Feedback, (model.rating)(rating)),
            (fields, SignalKey::Field("score"), (model.score)(score)),
        ] {
            self.monitor.observe(role, key, &WatchValue::Number(number));
        }
        self.monitor.observe(fields, SignalKey::Field("label"), &(model.label)(label));
    }
}
