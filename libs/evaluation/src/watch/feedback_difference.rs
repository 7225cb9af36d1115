//! Estimates by how much a revision's mean feedback score differs from its predecessor's, from the
//! scores that both got while they split the traffic.
//!
//! The interval is an asymptotic confidence sequence (Waudby-Smith and others, "Time-uniform central
//! limit theory"): its level holds for all looks together, so a person may decide at any of them.

use super::sampler::SampleRole;

/// The scores that each revision needs for an interval, which rests on the normal approximation.
const SCORES_MIN: u64 = 30;
/// The interval is tightest, relative to the standard error, at about eight times this many scores.
const TUNING_SCORES: f64 = 200.0;
/// A variance below this share of the mean square comes from rounding.
const ROUNDING: f64 = 1e-12;

/// The weighted sums of one revision's scores. Those of several gateways add up.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ScoreSums {
    pub count: u64,
    pub weights: f64,
    pub squared_weights: f64,
    /// The sum of weight × score.
    pub scores: f64,
    /// The sum of weight × score².
    pub squared_scores: f64,
}

/// The scores that one gateway has seen side by side.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct FeedbackSums {
    pub old_revision: u32,
    pub new: ScoreSums,
    pub old: ScoreSums,
}

/// The mean scores of two revisions.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct FeedbackDifference {
    pub old_revision: u32,
    pub samples: u64,
    pub old_samples: u64,
    pub mean: f64,
    pub old_mean: f64,
    /// The bounds of `mean - old_mean`; `None` while the scores are too few, or do not vary.
    pub interval: Option<(f64, f64)>,
}

impl ScoreSums {
    fn plus(self, other: Self) -> Self {
        Self {
            count: self.count.saturating_add(other.count),
            weights: self.weights + other.weights,
            squared_weights: self.squared_weights + other.squared_weights,
            scores: self.scores + other.scores,
            squared_scores: self.squared_scores + other.squared_scores,
        }
    }

    fn mean(self) -> f64 {
        self.scores / self.weights
    }

    fn variance(self) -> f64 {
        let mean_square = self.squared_scores / self.weights;
        let variance = mean_square - self.mean().powi(2);
        if variance > ROUNDING * mean_square { variance } else { 0.0 }
    }

    /// Returns the reciprocal of Kish's effective number of scores.
    fn inverse_size(self) -> f64 {
        self.squared_weights / self.weights.powi(2)
    }
}

impl FeedbackSums {
    /// Weighs a score by the other revision's share of the traffic. Every period then has the same
    /// weight in both means, so a change that affects both cancels, even if the split changes too.
    pub(super) fn observe(&mut self, role: SampleRole, score: f64) {
        let Some(share) = role.weight else { return };
        let (sums, weight) =
            if role.is_new { (&mut self.new, 1.0 - share) } else { (&mut self.old, share) };
        *sums = sums.plus(ScoreSums {
            count: 1,
            weights: weight,
            squared_weights: weight * weight,
            scores: weight * score,
            squared_scores: weight * score * score,
        });
    }
}

impl FeedbackDifference {
    /// The probability that the interval holds the true difference at every look.
    pub const LEVEL: f64 = 0.95;

    /// Combines the gateways that compare with the latest old revision. Returns `None` until both
    /// revisions have a score.
    pub fn of(gateways: &[FeedbackSums], is_sticky: bool) -> Option<Self> {
        let old_revision = gateways.iter().map(|it| it.old_revision).max()?;
        let gateways = gateways.iter().filter(|it| it.old_revision == old_revision);
        let new = gateways.clone().map(|it| it.new).reduce(ScoreSums::plus)?;
        let old = gateways.clone().map(|it| it.old).reduce(ScoreSums::plus)?;
        let difference = new.mean() - old.mean();
        if !difference.is_finite() {
            return None;
        }

        // A sticky user counts once at each gateway, so all of them may have seen the same users.
        let repeats = if is_sticky { gateways.count() as f64 } else { 1.0 };
        let size = 1.0 / (repeats * (new.inverse_size() + old.inverse_size()));
        // A small canary may not have had a click yet, and then shows too little variance.
        let variance = new.variance().max(old.variance());
        let periods = size / TUNING_SCORES;
        let evidence = ((1.0 + periods) / (1.0 - Self::LEVEL).powi(2)).ln();
        let radius = (variance / size * (1.0 + 1.0 / periods) * evidence).sqrt();

        let has_interval = new.count.min(old.count) >= SCORES_MIN && radius.is_normal();
        Some(Self {
            old_revision,
            samples: new.count,
            old_samples: old.count,
            mean: new.mean(),
            old_mean: old.mean(),
            interval: has_interval.then_some((difference - radius, difference + radius)),
        })
    }
}
