//! Tests a margin that is a share of the baseline model's value.
//!
//! "At most 5% slower" holds if candidate − 1.05 × baseline is below 0. Adding 5% of the baseline's
//! observed value to both sides leaves that test as it is, and gives figures that read like those of any
//! margin: the plain difference, and a bound in the metric's unit. So the baseline keeps its value, and only
//! its variation is *stretched* by 1.05.

use super::default_method::{default_estimator, paired_share_estimator};
use super::estimator::Estimator;
use super::evaluate::ConditionSpec;
use super::figures::model_values;
use super::format;
use super::record::ConditionKind;
use super::sample::{ConditionSample, SampleData, SampleError};
use super::spec::{ANCHOR_MARGINS, Goal};

impl ConditionSpec<'_> {
    /// Returns the condition's margin if that is a share of the baseline's value.
    pub(super) fn relative_margin(&self) -> Option<f64> {
        match self.kind {
            ConditionKind::Margin if self.check.is_relative => self.check.margin,
            ConditionKind::AnchorMargin if self.check.is_relative => {
                Some(ANCHOR_MARGINS * self.check.margin?)
            }
            _ => None,
        }
    }

    /// Returns the multiple of the baseline's value at which a relative margin is used up.
    pub(super) fn baseline_factor(&self) -> Option<f64> {
        let margin = self.relative_margin()?;
        Some(if self.check.goal == Goal::Min { 1.0 + margin } else { 1.0 - margin })
    }

    /// Returns the condition with its bound in the metric's unit, given the baseline's value.
    pub(super) fn in_metric_unit(&self, baseline: Option<f64>) -> Result<Self, SampleError> {
        let Some((margin, baseline)) = self.relative_margin().zip(baseline) else {
            return Ok(*self);
        };
        let bound = margin * baseline;
        if baseline > 0.0 && bound.is_finite() {
            return Ok(Self { bound, ..*self });
        }

        let role = match self.kind {
            ConditionKind::AnchorMargin => "anchor",
            _ if self.is_against_stage => "baseline",
            _ => "champion",
        };
        Err(SampleError::Unsuitable(format!(
            "a relative margin needs a value above 0, but the {role} has {}; write the margin in the unit of `{}`",
            format::value(baseline, /* is_share */ false),
            self.check.metric
        )))
    }

    /// Returns the sample on which a relative margin is tested; `None` for another condition, and for models
    /// with the same scores, which stretching would make look different.
    pub(super) fn stretched(&self, sample: &ConditionSample) -> Option<ConditionSample> {
        let factor = self.baseline_factor()?;
        let center = model_values(self.check.stat, sample).1?;

        let mut stretched = sample.clone();
        match &mut stretched.data {
            SampleData::Values(values) => {
                let baseline = values.baseline.as_mut().filter(|it| **it != values.candidate)?;
                baseline.iter_mut().for_each(|value| *value = center + factor * (*value - center));
                values.binary = false;
            }
            SampleData::Set { candidate, baseline, .. } => {
                let baseline = baseline.as_mut().filter(|it| **it != *candidate)?;
                baseline.influence.iter_mut().for_each(|influence| *influence *= factor);
                baseline.bias *= factor;
            }
        }
        Some(stretched)
    }

    /// Adapts `plain`, the default estimator for the difference, to a relative margin if there is one.
    pub(super) fn adapt_to_margin(&self, sample: &ConditionSample, plain: Estimator) -> Estimator {
        let Some(stretched) = self.stretched(sample) else { return plain };
        let stat = self.check.stat;
        let estimator = match stretched.values() {
            Some(values) if sample.is_share(stat) => {
                paired_share_estimator(values, &sample.design())
            }
            _ => default_estimator(stat, &stretched),
        };

        // Stretching breaks ties, but they still show how little the sample says about rare changes.
        match (plain, estimator) {
            (Estimator::Score(plain, _), Estimator::Score(score, name)) => {
                Estimator::Score(score.with_estimate_and_steps_of(&plain), name)
            }
            (plain @ Estimator::Unbounded(_), _) | (plain, Estimator::Exact(_)) => plain,
            (_, estimator) => estimator,
        }
    }
}
