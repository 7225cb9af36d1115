//! What a sampler knows about a trial.

use runyard_pipeline_model::SearchPoint;

/// A trial's point and how it went.
#[derive(Debug, Clone, PartialEq)]
pub struct Trial {
    pub point: SearchPoint,
    pub outcome: TrialOutcome,
}

/// How a trial went. A loss is the metric's value, negated if higher is better.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum TrialOutcome {
    /// The trial has not finished.
    Running,
    Complete {
        loss: f64,
    },
    /// The trial was stopped early, at the rung (a step at which trials are compared) with this index.
    Stopped {
        rung: u32,
        loss: f64,
    },
    /// The trial crashed or gave NaN, which counts against its point.
    Failed,
    /// The trial ended for a reason that says nothing about its point, such as a lost node.
    Abandoned,
}

impl TrialOutcome {
    /// Returns a (tier, loss) key by which better results sort first, or `None` if there is no
    /// result. Complete trials are in tier 0, and the earlier a trial was stopped, the higher its tier.
    pub(crate) fn rank_key(self) -> Option<(u32, f64)> {
        match self {
            Self::Complete { loss } if loss.is_finite() => Some((0, loss)),
            Self::Stopped { rung, loss } if loss.is_finite() => {
                Some(((u32::MAX - 1).saturating_sub(rung).max(1), loss))
            }
            Self::Complete { .. } | Self::Stopped { .. } | Self::Failed => Some(FAILED_RANK_KEY),
            Self::Running | Self::Abandoned => None,
        }
    }
}

/// The rank key of a failed trial.
pub(crate) const FAILED_RANK_KEY: (u32, f64) = (u32::MAX, 0.0);

/// Returns the trials that have a result with their rank keys, best first.
pub(crate) fn ranked(trials: &[Trial]) -> Vec<(&Trial, (u32, f64))> {
    let mut ranked: Vec<_> =
        trials.iter().filter_map(|trial| Some((trial, trial.outcome.rank_key()?))).collect();
    ranked.sort_by(|(_, a), (_, b)| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
    ranked
}
