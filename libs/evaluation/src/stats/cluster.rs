//! Means with cluster-robust standard errors, for grouped examples such as questions about one
//! document or frames of one video.

use super::dist::{normal_quantile_upper, student_quantile_upper, student_sf};
use super::interval::Interval;

/// With fewer clusters (G) than this, intervals use Student's t with G − 1 degrees of freedom.
const MANY_CLUSTERS: usize = 40;

/// A mean whose standard error allows for arbitrary dependence within a cluster.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ClusteredMean {
    /// The number of examples.
    pub n: usize,
    /// The number of clusters, at least two.
    pub clusters: usize,
    /// The mean over examples.
    pub mean: f64,
    /// The sandwich standard error with small-sample correction: √(G/(G−1)) · √(Σ_g(Σ_{i∈g} e_i)²)
    /// / n.
    pub se: f64,
}

impl ClusteredMean {
    /// Computes the clustered mean from values and their cluster indices (0-based, less than
    /// `clusters`). Returns `None` for fewer than two clusters.
    pub fn of(values: &[f64], cluster_indices: &[usize], clusters: usize) -> Option<Self> {
        if clusters < 2 || values.len() < 2 {
            return None;
        }

        let n = values.len() as f64;
        let mean = values.iter().sum::<f64>() / n;
        let mut sums = vec![0.0; clusters];
        for (value, cluster) in values.iter().zip(cluster_indices) {
            sums[*cluster] += value - mean;
        }

        let squares: f64 = sums.iter().map(|sum| sum * sum).sum();
        let factor = clusters as f64 / (clusters as f64 - 1.0);
        let is_constant = values.iter().all(|value| *value == values[0]);
        let se = if is_constant { 0.0 } else { (factor * squares).sqrt() / n };
        Some(Self { n: values.len(), clusters, mean, se })
    }

    /// Returns the confidence interval of the mean that leaves out `tail` on each side.
    pub fn interval(&self, tail: f64) -> Interval {
        let half_width = self.quantile_upper(tail) * self.se;
        Interval { low: self.mean - half_width, high: self.mean + half_width }
    }

    /// Returns the two-sided p-value for a zero mean, from a t distribution with G − 1 degrees of
    /// freedom. Returns `None` if the variance is zero.
    pub fn p(&self) -> Option<f64> {
        let t = (self.mean / self.se).abs();
        (self.se > 0.0).then(|| (2.0 * student_sf(t, self.clusters as f64 - 1.0)).min(1.0))
    }

    fn quantile_upper(&self, tail: f64) -> f64 {
        if self.clusters < MANY_CLUSTERS {
            student_quantile_upper(tail, self.clusters as f64 - 1.0)
        } else {
            normal_quantile_upper(tail)
        }
    }
}
