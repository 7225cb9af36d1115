//! Checks the metric, the bound and the margin that the user names for the gate, so that a mistake
//! shows before the first run.

use std::collections::BTreeSet;

use runyard_types::{Average, KnownMetric, SetMetric};

use crate::error::InitError;

/// The metrics, for help texts.
pub const METRIC_NAMES: &str = "accuracy, f1, f1_macro, precision, recall, balanced_accuracy, mcc, \
                                roc_auc, log_loss, mae, rmse or r2";
/// Beyond this, a number would be written with more digits than the pipeline file accepts.
const AMOUNT_MAX: f64 = 1e15;

/// What a metric needs from the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AnswerKind {
    Class,
    Probability,
    Number,
}

/// A metric that the gate computes from labels and answers.
#[derive(Debug, Clone)]
pub struct GateMetric {
    name: String,
    answer: AnswerKind,
    lower_is_better: bool,
    /// Whether it lies between 0 and 1.
    is_share: bool,
}

impl GateMetric {
    pub(crate) fn accuracy() -> Self {
        let name = "accuracy".into();
        Self { name, answer: AnswerKind::Class, lower_is_better: false, is_share: true }
    }

    /// Parses a metric's name. `labels` are the distinct labels of the test data.
    ///
    /// # Errors
    /// Fails if the metric is unknown, or does not fit the labels.
    pub fn parse(text: &str, labels: &BTreeSet<String>) -> Result<Self, InitError> {
        let unknown =
            || InitError::new(format!("unknown metric `{text}`"), format!("use {METRIC_NAMES}"));
        let name = if text.contains(':') { text.to_owned() } else { text.to_ascii_lowercase() };
        let (answer, average) = match (SetMetric::parse(&name), name.as_str()) {
            (Some(SetMetric::F1(it) | SetMetric::Precision(it) | SetMetric::Recall(it)), _) => {
                (AnswerKind::Class, Some(it))
            }
            (Some(SetMetric::RocAuc(it) | SetMetric::AveragePrecision(it)), _) => {
                (AnswerKind::Probability, Some(it))
            }
            (Some(SetMetric::BalancedAccuracy | SetMetric::Mcc), _)
            | (_, "accuracy" | "correct") => (AnswerKind::Class, None),
            (Some(SetMetric::Ece), _) | (_, "log_loss" | "brier") => {
                (AnswerKind::Probability, None)
            }
            (Some(SetMetric::Rmse | SetMetric::R2), _) | (_, "mae" | "mse") => {
                (AnswerKind::Number, None)
            }
            _ => return Err(unknown()),
        };

        let KnownMetric { lower_is_better, is_share, .. } =
            KnownMetric::of(&name).ok_or_else(unknown)?;
        let metric = Self { name, answer, lower_is_better, is_share };
        metric.check_labels(average, labels)?;
        Ok(metric)
    }

    fn check_labels(
        &self,
        average: Option<Average>,
        labels: &BTreeSet<String>,
    ) -> Result<(), InitError> {
        let name = &self.name;
        let misfit = |needed: &str, label: &String, remedy: &str| {
            let problem =
                format!("`{name}` needs {needed}, but the test data has the label `{label}`");
            Err(InitError::new(problem, remedy))
        };
        let find = |is_misfit: fn(f64) -> bool| {
            labels.iter().find(|label| label_number(label).is_none_or(is_misfit))
        };

        let text = find(|_| false);
        if self.answer == AnswerKind::Number {
            let remedy = "correct that label, or use a metric for classes, such as accuracy";
            return text.map_or(Ok(()), |label| misfit("numbers", label, remedy));
        }
        if let (None, Some(label)) = (text, find(|number| number.fract() != 0.0)) {
            return misfit("classes", label, "for measurements, use mae, rmse or r2");
        }

        // The classes -1 and 1 are binary too.
        let not_binary = find(|it| it.abs() != 1.0).and(find(|it| it != 0.0 && it != 1.0));
        match (average, not_binary, labels.last()) {
            (Some(Average::Binary), Some(label), Some(last)) => misfit(
                "the classes 0 and 1",
                label,
                &format!(
                    "name a class, as in `{name}:{last}`, or average them with `{name}_macro`"
                ),
            ),
            (Some(Average::Class(class)), _, Some(last)) => {
                let is_class = |label: &String| {
                    *label == class
                        || label_number(label).is_some_and(|it| Some(it) == label_number(&class))
                };
                if labels.iter().any(is_class) {
                    return Ok(());
                }
                let problem = format!("the test data has no label `{class}`");
                Err(InitError::new(problem, format!("name one of its classes, such as `{last}`")))
            }
            _ => Ok(()),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether the bound is a `max`, and not a `min`.
    pub fn lower_is_better(&self) -> bool {
        self.lower_is_better
    }

    pub fn needs_probabilities(&self) -> bool {
        self.answer == AnswerKind::Probability
    }

    /// Returns whether the metric's scale ends at 1, so that percentage points have a meaning.
    pub fn has_points(&self) -> bool {
        self.is_share || !self.lower_is_better
    }

    /// Returns the bound as YAML.
    ///
    /// # Errors
    /// Fails unless `text` is a value that the metric can exceed and fall short of.
    pub fn parse_bound(&self, text: &str) -> Result<String, InitError> {
        let may_be_negative = self.has_points() && !self.is_share;
        let amount =
            self.parse_amount(text, "%").filter(|(value, _)| *value > 0.0 || may_be_negative);
        amount.map(|(_, yaml)| yaml).ok_or_else(|| {
            let remedy = match (self.is_share, self.has_points()) {
                (true, _) => "give a number between 0 and 1, such as 0.8 or 80%",
                (false, true) => "give a number below 1, such as 0.5",
                (false, false) => {
                    "give the largest acceptable value, as a number in the metric's unit"
                }
            };
            InitError::new(format!("`{text}` is no bound for {}", self.name), remedy)
        })
    }

    /// Returns the margin as YAML.
    ///
    /// # Errors
    /// Fails unless `text` is in points or in the metric's unit, whichever fits the metric.
    pub fn parse_margin(&self, text: &str) -> Result<String, InitError> {
        let amount = self.parse_amount(text, "pt").filter(|(value, _)| *value >= 0.0);
        amount.map(|(_, yaml)| yaml).ok_or_else(|| {
            let remedy = if self.has_points() {
                "give percentage points, such as 2pt"
            } else {
                "give how much the error may grow, as a number in the metric's unit"
            };
            InitError::new(format!("`{text}` is no margin for {}", self.name), remedy)
        })
    }

    /// Returns the value and its spelling, if it is on the metric's scale. `unit` means hundredths.
    fn parse_amount(&self, text: &str, unit: &str) -> Option<(f64, String)> {
        let (digits, unit, divisor) = match text.strip_suffix(unit) {
            Some(digits) if self.has_points() => (digits, unit, 100.0),
            _ => (text, "", 1.0),
        };
        let number = digits.trim().parse::<f64>().ok().filter(|it| it.abs() < AMOUNT_MAX)?;
        let value = number / divisor;
        (value < 1.0 || !self.has_points()).then(|| (value, format!("{number}{unit}")))
    }
}

/// Returns the value of a label that is a number or a boolean.
fn label_number(label: &str) -> Option<f64> {
    match label.to_ascii_lowercase().as_str() {
        "true" => Some(1.0),
        "false" => Some(0.0),
        text => text.parse().ok().filter(|number: &f64| number.is_finite()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, labels: &str) -> Result<GateMetric, InitError> {
        GateMetric::parse(name, &labels.split(' ').map(str::to_owned).collect())
    }

    #[test]
    fn metric_must_fit_the_labels() {
        for (name, labels, refusal) in [
            ("Accuracy", "cat dog", ""),
            ("f1", "0 1.0", ""),
            ("f1", "-1 1", ""),
            ("roc_auc", "False True", ""),
            ("recall:1", "0.0 1.0 2.0", ""),
            ("MAE", "1 2.5", ""),
            ("f1", "No Yes", "`f1:Yes`"),
            ("f1", "-1 0 1", "`f1_macro`"),
            ("f1:yes", "No Yes", "such as `Yes`"),
            ("accuracy", "1 2.5", "use mae"),
            ("rmse", "1 NaN", "correct that label"),
            ("bleu", "a", "use accuracy"),
            ("sum(a) / sum(b)", "a", "use accuracy"),
        ] {
            let remedy = parse(name, labels).err().map(|error| error.remedy).unwrap_or_default();
            assert!(
                remedy.contains(refusal) && remedy.is_empty() == refusal.is_empty(),
                "{name}: {remedy}"
            );
        }
    }

    #[test]
    fn bound_and_margin_are_on_the_scale_of_the_metric() {
        for (name, text, bound, margin) in [
            ("accuracy", ".80", Some("0.8"), Some("0.8")),
            ("accuracy", "80 %", Some("80%"), None),
            ("accuracy", "2pt", None, Some("2pt")),
            ("accuracy", "0", None, Some("0")),
            ("accuracy", "80", None, None),
            ("r2", "-0.5", Some("-0.5"), None),
            ("mae", "5e3", Some("5000"), Some("5000")),
            ("mae", "5pt", None, None),
            ("mae", "5%", None, None),
            ("mae", "nan", None, None),
            ("mae", "1, on-fail: warn", None, None),
        ] {
            let metric = parse(name, "0 1").expect("fits");
            let parsed = (metric.parse_bound(text).ok(), metric.parse_margin(text).ok());
            assert_eq!(
                (parsed.0.as_deref(), parsed.1.as_deref()),
                (bound, margin),
                "{name} {text}"
            );
        }
    }
}
