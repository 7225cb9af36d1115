//! A multivariate Parzen estimator: a weighted mixture of one kernel per trial and a uniform prior.
//!
//! An *axis* maps a hyperparameter's values to *positions* in `[0, 1]`. A *cell* is the range of
//! positions that have the same value.

use std::f64::consts::{SQRT_2, TAU};

use statrs::function::erf::erfc_inv;

use crate::axis::{Axis, normal_cdf};
use crate::random::TrialRng;
use crate::space::AxisPositions;

/// A kernel's density on one axis, relative to the uniform prior.
#[derive(Debug, Clone, Copy)]
enum AxisKernel {
    /// For a hyperparameter that the trial does not have.
    Uniform,
    /// A normal distribution, truncated to `[0, 1]`.
    Normal { mean: f64, sigma: f64, ln_peak: f64 },
    /// Keeps the category at `position`, except for a share `spread` that is uniform.
    Category { position: f64, spread: f64, ln_same: f64, ln_other: f64 },
}

impl AxisKernel {
    fn new(axis: &Axis<'_>, position: Option<f64>, bandwidth: Bandwidth) -> Self {
        let Some(position) = position else { return Self::Uniform };
        let width = axis.cell_width(position);
        if !axis.is_ordered {
            let spread = bandwidth.category_spread;
            let ln_same = (spread + (1.0 - spread) / width).ln();
            return Self::Category { position, spread, ln_same, ln_other: spread.ln() };
        }

        // A kernel must reach the neighbouring values of a discrete hyperparameter.
        let sigma = bandwidth.sigma.max(width / 2.0);
        let mass_in_range = normal_cdf((1.0 - position) / sigma) - normal_cdf(-position / sigma);
        Self::Normal { mean: position, sigma, ln_peak: -(sigma * TAU.sqrt() * mass_in_range).ln() }
    }

    fn ln_density(self, query: f64) -> f64 {
        match self {
            Self::Uniform => 0.0,
            Self::Normal { mean, sigma, ln_peak } => {
                let deviations = (query - mean) / sigma;
                ln_peak - deviations * deviations / 2.0
            }
            Self::Category { position, ln_same, .. } if position == query => ln_same,
            Self::Category { ln_other, .. } => ln_other,
        }
    }

    fn sample(self, rng: &mut TrialRng) -> f64 {
        match self {
            Self::Normal { mean, sigma, .. } => {
                let (low, high) = (normal_cdf(-mean / sigma), normal_cdf((1.0 - mean) / sigma));
                let quantile = low + rng.uniform() * (high - low);
                (mean - sigma * SQRT_2 * erfc_inv(2.0 * quantile)).clamp(0.0, 1.0)
            }
            Self::Category { position, spread, .. } if rng.uniform() >= spread => position,
            Self::Uniform | Self::Category { .. } => rng.uniform(),
        }
    }
}

/// How far a kernel reaches from its trial.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bandwidth {
    /// The standard deviation on an ordered axis.
    pub(crate) sigma: f64,
    /// The probability of redrawing a category.
    pub(crate) category_spread: f64,
}

#[derive(Debug)]
pub(crate) struct ParzenEstimator {
    /// Each kernel's weight, and its density on each axis. The weights sum to 1.
    kernels: Vec<(f64, Vec<AxisKernel>)>,
}

impl ParzenEstimator {
    /// Fits weighted trials. `bandwidth` takes the index of an axis.
    pub(crate) fn new(
        axes: &[Axis<'_>],
        trials: &[(f64, AxisPositions)],
        prior_weight: f64,
        bandwidth: impl Fn(usize) -> Bandwidth,
    ) -> Self {
        let total = prior_weight + trials.iter().map(|(weight, _)| weight).sum::<f64>();
        let bandwidths: Vec<Bandwidth> = (0..axes.len()).map(bandwidth).collect();
        let kernel = |(weight, positions): &(f64, AxisPositions)| {
            let axis_kernels = axes.iter().zip(positions).zip(&bandwidths);
            let axis_kernels = axis_kernels.map(|((axis, position), axis_bandwidth)| {
                AxisKernel::new(axis, *position, *axis_bandwidth)
            });
            (weight / total, axis_kernels.collect())
        };
        let prior = (prior_weight / total, vec![AxisKernel::Uniform; axes.len()]);
        Self { kernels: trials.iter().map(kernel).chain([prior]).collect() }
    }

    /// Returns the density at a point. It is positive, because the prior's is.
    pub(crate) fn density(&self, positions: &AxisPositions) -> f64 {
        let kernel_density = |(weight, axis_kernels): &(f64, Vec<AxisKernel>)| {
            let terms = axis_kernels.iter().zip(positions);
            let terms =
                terms.filter_map(|(kernel, position)| Some(kernel.ln_density((*position)?)));
            weight * terms.sum::<f64>().exp()
        };
        self.kernels.iter().map(kernel_density).sum()
    }

    /// Draws a position on every axis, all from one kernel.
    pub(crate) fn sample(&self, rng: &mut TrialRng) -> Vec<f64> {
        let mut remaining_weight = rng.uniform();
        let chosen = self.kernels.iter().find(|(weight, _)| {
            remaining_weight -= weight;
            remaining_weight < 0.0
        });
        let axis_kernels =
            chosen.or(self.kernels.last()).into_iter().flat_map(|(_, axis_kernels)| axis_kernels);
        axis_kernels.map(|kernel| kernel.sample(rng)).collect()
    }
}
