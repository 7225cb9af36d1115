//! Checks the metric, the bound and the margin that the user names for the gate, so that a mistake
//! shows before the first run.

use std::collections::BTreeMap;

use runyard_examples::AnswerKind;
use runyard_pipeline::Goal;
use runyard_text::shorten;
use runyard_types::{Average, KnownMetric};

use crate::error::InitError;

/// How many examples have each label.
pub type LabelCounts = BTreeMap<String, u64>;

/// The metrics, for help texts.
pub const METRIC_NAMES: &str = "accuracy, f1, f1_macro, precision, recall, balanced_accuracy, mcc, \
                                roc_auc, log_loss, mae, rmse or r2";
/// Beyond this, a number would be written with more digits than the pipeline file accepts.
const AMOUNT_MAX: f64 = 1e15;

/// A metric that the gate computes from labels and answers, or that the user's function scores.
#[derive(Debug, Clone)]
pub struct GateMetric {
    name: String,
    /// `None` if the user's function scores it.
    answer: Option<AnswerKind>,
    lower_is_better: bool,
    /// Whether it is known to lie between 0 and 1.
    is_share: bool,
}

impl GateMetric {
    pub(crate) fn accuracy() -> Self {
        let (name, answer) = ("accuracy".into(), Some(AnswerKind::Class));
        Self { name, answer, lower_is_better: false, is_share: true }
    }

    /// Returns whether only the user can say which direction of this metric is better.
    pub fn needs_goal(name: &str) -> bool {
        KnownMetric::of(name).is_none()
    }

    /// Returns whether the name implies the opposite direction. For an unknown name, the bound shows it.
    pub(crate) fn contradicts_name(&self) -> bool {
        KnownMetric::of(&self.name).is_some_and(|it| it.lower_is_better != self.lower_is_better)
    }

    /// Parses a metric's name.
    ///
    /// # Errors
    /// Fails if its direction is unknown or not `goal`, or it does not fit the labels.
    pub fn parse(text: &str, goal: Option<Goal>, labels: &LabelCounts) -> Result<Self, InitError> {
        let (answer, average) = AnswerKind::of(text).unzip();
        let keeps_case = answer.is_none() || text.contains(':');
        let name = if keeps_case { text.to_owned() } else { text.to_ascii_lowercase() };
        let known = KnownMetric::of(&name);

        let lower_is_better = match (goal.map(|it| it == Goal::Min), known) {
            _ if name.is_empty() => {
                return Err(InitError::new("--metric is empty", "name a metric"));
            }
            (Some(given), Some(known)) if answer.is_some() && given != known.lower_is_better => {
                let problem = format!("--goal contradicts the direction of {name}");
                return Err(InitError::new(problem, "leave it out"));
            }
            (Some(given), _) => given,
            (None, Some(known)) => known.lower_is_better,
            (None, None) => {
                return Err(InitError::new(
                    format!(
                        "Runyard does not compute `{text}`, so it needs to know which direction is better"
                    ),
                    format!(
                        "add `--goal max` or `--goal min`, and score it with your own function; or use {METRIC_NAMES}"
                    ),
                ));
            }
        };
        let is_share = known.is_some_and(|it| it.is_share);
        let metric = Self { name, answer, lower_is_better, is_share };
        if let Some(average) = average {
            metric.check_labels(average, labels)?;
        }
        Ok(metric)
    }

    /// Returns notes that spell the classes, and name two that differ only in letter case.
    pub fn classes_notes(&self, labels: &LabelCounts) -> Vec<String> {
        const SHOWN_MAX: usize = 10;

        if labels.is_empty() || self.answer.is_none_or(|answer| answer == AnswerKind::Number) {
            return Vec::new();
        }
        let shown: Vec<_> =
            labels.keys().take(SHOWN_MAX).map(|it| format!("`{}`", shorten(it, 40))).collect();
        let more = if labels.len() > SHOWN_MAX {
            format!(", … ({} in all)", labels.len())
        } else {
            String::new()
        };
        let mut by_folded = BTreeMap::new();
        let similar = labels.keys().find_map(|label| {
            let other = by_folded.insert(label.to_lowercase(), label)?;
            Some(format!(
                "`{other}` and `{label}` are different classes; correct one if they are the same"
            ))
        });
        [format!("the classes are {}{more}", shown.join(", "))].into_iter().chain(similar).collect()
    }

    fn check_labels(
        &self,
        average: Option<Average>,
        labels: &LabelCounts,
    ) -> Result<(), InitError> {
        let name = &self.name;
        let misfit = |needed: &str, label: &String, remedy: &str| {
            let problem =
                format!("`{name}` needs {needed}, but the test data has the label `{label}`");
            Err(InitError::new(problem, remedy))
        };
        let find = |is_misfit: fn(f64) -> bool| {
            labels.keys().find(|label| label_number(label).is_none_or(is_misfit))
        };

        let text = find(|_| false);
        if self.answer == Some(AnswerKind::Number) {
            let remedy = "correct that label, or use a metric for classes, such as accuracy";
            return text.map_or(Ok(()), |label| misfit("numbers", label, remedy));
        }
        if let (None, Some(label)) = (text, find(|number| number.fract() != 0.0)) {
            return misfit("classes", label, "for measurements, use mae, rmse or r2");
        }

        // The classes -1 and 1 are binary too.
        let not_binary = find(|it| it.abs() != 1.0).and(find(|it| it != 0.0 && it != 1.0));
        // The rare class is usually the one of interest.
        let rarest = labels.iter().rev().min_by_key(|(_, count)| **count).map(|(label, _)| label);
        match (average, not_binary, rarest) {
            (Some(Average::Binary), Some(label), Some(rarest)) => misfit(
                "the classes 0 and 1",
                label,
                &format!(
                    "name a class, as in `{name}:{rarest}`, or average them with `{name}_macro`"
                ),
            ),
            (Some(Average::Class(class)), _, Some(rarest)) => {
                let is_class = |label: &String| {
                    *label == class
                        || label_number(label).is_some_and(|it| Some(it) == label_number(&class))
                };
                if labels.keys().any(is_class) {
                    return Ok(());
                }
                let problem = format!("the test data has no label `{class}`");
                Err(InitError::new(problem, format!("name one of its classes, such as `{rarest}`")))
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
        self.answer == Some(AnswerKind::Probability)
    }

    /// Returns whether the evaluation script needs a function that scores answers.
    pub fn needs_score(&self) -> bool {
        self.answer.is_none()
    }

    /// Returns whether the metric's scale ends at 1, so that percentage points have a meaning. For an
    /// unknown name, only the `bound` shows that.
    pub fn has_points(&self, bound: &str) -> bool {
        match self.answer {
            Some(_) => self.is_share || !self.lower_is_better,
            None if self.is_share => true,
            None => parse_amount(bound, "%").is_some_and(|(value, _)| value.abs() < 1.0),
        }
    }

    /// Returns the bound as YAML.
    ///
    /// # Errors
    /// Fails unless `text` is a value that the metric can exceed and fall short of.
    pub fn parse_bound(&self, text: &str) -> Result<String, InitError> {
        let has_points = self.has_points(text);
        let may_be_negative = self.needs_score() || has_points && !self.is_share;
        let amount = amount_on_scale(text, "%", has_points);
        let amount = amount.filter(|(value, _)| *value > 0.0 || may_be_negative);
        amount.map(|(_, yaml)| yaml).ok_or_else(|| {
            let remedy = match (self.is_share, has_points) {
                (true, _) => "give a number between 0 and 1, such as 0.8 or 80%",
                (false, true) => "give a number below 1, such as 0.5",
                (false, false) => {
                    "give the worst acceptable value, as a number in the metric's unit"
                }
            };
            InitError::new(format!("`{text}` is no bound for {}", self.name), remedy)
        })
    }

    /// Returns the margin as YAML.
    ///
    /// # Errors
    /// Fails unless `text` is in points or in the metric's unit, whichever fits the metric and its `bound`.
    pub fn parse_margin(&self, text: &str, bound: &str) -> Result<String, InitError> {
        let has_points = self.has_points(bound);
        let amount = amount_on_scale(text, "pt", has_points).filter(|(value, _)| *value >= 0.0);
        amount.map(|(_, yaml)| yaml).ok_or_else(|| {
            let remedy = if has_points {
                "give percentage points, such as 2pt"
            } else {
                "give how much worse it may be, as a number in the metric's unit"
            };
            InitError::new(format!("`{text}` is no margin for {}", self.name), remedy)
        })
    }
}

/// Returns the value and its spelling. `unit` means hundredths.
fn parse_amount(text: &str, unit: &str) -> Option<(f64, String)> {
    let (digits, unit, divisor) =
        text.strip_suffix(unit).map_or((text, "", 1.0), |it| (it, unit, 100.0));
    let number = digits.trim().parse::<f64>().ok().filter(|it| it.abs() < AMOUNT_MAX)?;
    Some((number / divisor, format!("{number}{unit}")))
}

/// Like [`parse_amount`], but a scale with points ends at 1, and only such a scale has hundredths.
fn amount_on_scale(text: &str, unit: &str, has_points: bool) -> Option<(f64, String)> {
    parse_amount(text, unit)
        .filter(|(value, _)| if has_points { *value < 1.0 } else { !text.ends_with(unit) })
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
        let mut counts = LabelCounts::new();
        labels.split(' ').for_each(|label| *counts.entry(label.to_owned()).or_default() += 1);
        GateMetric::parse(name, None, &counts)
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
            ("average_precision", "fraud ok ok", "`average_precision:fraud`"),
            ("bleu", "a", "--goal max"),
            ("wer", "a", ""),
        ] {
            let remedy = parse(name, labels).err().map(|error| error.remedy).unwrap_or_default();
            assert!(
                remedy.contains(refusal) && remedy.is_empty() == refusal.is_empty(),
                "{name}: {remedy}"
            );
        }
    }

    #[test]
    fn own_metric_keeps_its_spelling_and_has_points_only_below_one() {
        let metric =
            GateMetric::parse("mAP", Some(Goal::Max), &LabelCounts::new()).expect("has a goal");
        assert!(metric.name() == "mAP" && metric.needs_score() && !metric.lower_is_better());
        for (bound, margin, fits) in [
            ("0.3", "2pt", true),
            ("30%", "0.01", true),
            ("0.3", "2", false),
            ("25", "2pt", false),
            ("25", "2", true),
        ] {
            assert_eq!(metric.parse_bound(bound).as_deref(), Ok(bound));
            assert_eq!(metric.parse_margin(margin, bound).is_ok(), fits, "{bound} {margin}");
        }
        assert!(GateMetric::parse("mae", Some(Goal::Max), &LabelCounts::new()).is_err());
    }

    #[test]
    fn labels_that_differ_only_in_case_get_a_note() {
        let labels = LabelCounts::from([("NEGATIVE".into(), 1), ("negative".into(), 9)]);
        let note = GateMetric::accuracy().classes_notes(&labels).concat();
        assert!(note.contains("`NEGATIVE` and `negative`"), "{note}");
    }

    #[test]
    fn bound_and_margin_are_on_the_scale_of_the_metric() {
        for (name, text, bound, margin) in [
            ("accuracy", ".80", Some("0.8"), Some("0.8")),
            ("accuracy", "80 %", Some("80%"), None),
            ("accuracy", "2pt", None, Some("2pt")),
            ("accuracy", "0", None, Some("0")),
            ("accuracy", "80", None, None),
            ("exact_match", "80", None, None),
            ("r2", "-0.5", Some("-0.5"), None),
            ("mae", "5e3", Some("5000"), Some("5000")),
            ("mae", "5pt", None, None),
            ("mae", "5%", None, None),
            ("mae", "nan", None, None),
            ("mae", "1, on-fail: warn", None, None),
        ] {
            let metric = parse(name, "0 1").expect("fits");
            let parsed = (metric.parse_bound(text).ok(), metric.parse_margin(text, "0.5").ok());
            assert_eq!(
                (parsed.0.as_deref(), parsed.1.as_deref()),
                (bound, margin),
                "{name} {text}"
            );
        }
    }
}
