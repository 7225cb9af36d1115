//! What a metric needs from the model.

use runyard_types::MetricInput;
use runyard_types::{Average, SetMetric};

/// What `predict` must return, so that the gate can compute a metric from the labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnswerKind {
    Class,
    Probability,
    Number,
}

impl AnswerKind {
    /// Returns the kind for a metric's name, and how the metric combines classes. Returns `None` if the
    /// user's own function has to score the answers.
    pub fn of(metric: &str) -> Option<(Self, Option<Average>)> {
        let Some(set_metric) = SetMetric::parse(metric) else {
            return match metric.to_ascii_lowercase().as_str() {
                "accuracy" | "correct" => Some((Self::Class, None)),
                "log_loss" | "brier" => Some((Self::Probability, None)),
                "mae" | "mse" => Some((Self::Number, None)),
                _ => None,
            };
        };
        let kind = match set_metric.traits().input {
            MetricInput::Classes => Self::Class,
            MetricInput::Scores => Self::Probability,
            MetricInput::Numbers => Self::Number,
            MetricInput::Columns => return None,
        };
        Some((kind, set_metric.average().cloned()))
    }
}
