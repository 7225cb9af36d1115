//! The score of a sweep's winner, from runs that had no part in choosing it.

use statrs::distribution::{ContinuousCDF, StudentsT};

/// The mean of the confirmation runs' scores.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ConfirmedScore {
    pub mean: f64,
    /// The 95% Student's t interval of the mean; `None` for a single run.
    pub interval: Option<(f64, f64)>,
}

/// Summarizes the confirmation runs. Returns `None` if there are none, or a score is not finite.
pub fn confirmed_score(scores: &[f64]) -> Option<ConfirmedScore> {
    let count = scores.len() as f64;
    let mean = scores.iter().sum::<f64>() / count;
    let interval = StudentsT::new(0.0, 1.0, count - 1.0).ok().map(|distribution| {
        let variance =
            scores.iter().map(|score| (score - mean).powi(2)).sum::<f64>() / (count - 1.0);
        let half_width = distribution.inverse_cdf(0.975) * (variance / count).sqrt();
        (mean - half_width, mean + half_width)
    });
    mean.is_finite().then_some(ConfirmedScore { mean, interval })
}
