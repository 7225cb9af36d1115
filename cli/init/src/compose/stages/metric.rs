//! Chooses the gate's metric, and finds the result columns that it is computed from.
//!
//! A *role* is a column's meaning: the truth, the prediction or a score. `correct` is the metric
//! that says whether an example's prediction is right.

use runyard_types::{KnownMetric, SetMetric};

use super::ResultsFormat;
use crate::python::strings;
use crate::repository::{Repository, Script};

/// Common names of metrics, in order of preference. Higher is better unless [`KnownMetric`] says
/// otherwise.
const METRICS: &[&str] = &[
    "accuracy",
    "f1_macro",
    "macro_f1",
    "f1_weighted",
    "f1",
    "roc_auc",
    "auc",
    "balanced_accuracy",
    "score",
    "exact_match",
    "r2",
    "absolute_error",
    "squared_error",
    "error",
    "log_loss",
    "loss",
    "mae",
    "mse",
    "rmse",
    "latency_ms",
];
/// Strings that indicate a regression model, whose numeric predictions are never exactly correct.
const REGRESSION_MARKERS: &[&str] = &[
    "Regressor",
    "LinearRegression",
    "Ridge(",
    "Lasso(",
    "SVR(",
    "MSELoss",
    "mean_squared_error",
    "mean_absolute_error",
];

/// The names under which a script may write the column of a role.
struct ColumnRole {
    /// The names that need no mapping. The first is the role's own.
    standard_names: &'static [&'static str],
    alternative_names: &'static [&'static str],
}

const TRUTH: ColumnRole = ColumnRole {
    standard_names: &["y_true", "target", "label"],
    alternative_names: &["gold", "truth", "ground_truth", "true_label", "actual"],
};
const PREDICTION: ColumnRole = ColumnRole {
    standard_names: &["y_pred", "prediction"],
    alternative_names: &["pred", "predicted", "predicted_label", "pred_label", "y_hat"],
};
const SCORE: ColumnRole = ColumnRole {
    standard_names: &["y_score"],
    alternative_names: &["prob", "proba", "probability"],
};

impl ColumnRole {
    fn column(&self, script: &Script) -> Option<&'static str> {
        self.standard_names
            .iter()
            .chain(self.alternative_names)
            .copied()
            .find(|name| script.literals.contains(*name))
    }
}

/// Returns the entries of `columns:`, if the script writes predictions under other names.
pub(super) fn column_mapping(script: &Script) -> Option<String> {
    if script.literals.contains("correct") {
        return None;
    }

    let output = [&PREDICTION, &SCORE].into_iter().find(|role| role.column(script).is_some())?;
    let mut entries = Vec::new();
    for role in [&TRUTH, output] {
        let column = role.column(script)?;
        if !role.standard_names.contains(&column) {
            entries.push(format!("{}: {column}", role.standard_names[0]));
        }
    }
    (!entries.is_empty()).then(|| entries.join(", "))
}

/// Chooses a metric that the results can supply: one derived from the predictions, or else a known
/// name among the evaluation script's string literals. Returns `None` if there is no sign of either.
pub(super) fn choose(repository: &Repository, format: ResultsFormat) -> Option<&'static str> {
    let eval = repository.eval.as_ref()?;
    let has_literal = |word: &&str| eval.literals.contains(*word);
    // The literals of imported modules often name the metrics of training.
    let eval_literals = strings(&eval.text);
    let mut mentioned_metrics =
        METRICS.iter().copied().filter(|name| eval_literals.iter().any(|text| text == name));

    let scripts = || [&repository.train, &repository.eval].into_iter().flatten();
    let is_regression = REGRESSION_MARKERS
        .iter()
        .any(|marker| scripts().any(|script| script.source_contains(marker)));
    let derived_metric = if is_regression { "absolute_error" } else { "correct" };
    let has_predictions = TRUTH.column(eval).is_some() && PREDICTION.column(eval).is_some();
    let has_scores = TRUTH.column(eval).is_some() && SCORE.column(eval).is_some();

    match format {
        // Flat results have only aggregate metrics.
        ResultsFormat::Flat => mentioned_metrics.next(),
        ResultsFormat::PerExample if has_predictions => Some(derived_metric),
        ResultsFormat::PerExample if has_literal(&"correct") => Some("correct"),
        ResultsFormat::PerExample if has_scores => Some("roc_auc"),
        // In rows, `error` marks an example without a prediction, and a metric of the whole data set
        // is printed rather than written to each row.
        ResultsFormat::PerExample => mentioned_metrics.find(|name| {
            !["error", "accuracy", "macro_f1", "auc"].contains(name)
                && SetMetric::parse(name).is_none()
        }),
        // The lines that the user is asked to add write only `y_true` and `y_pred`.
        ResultsFormat::Nothing => Some(match (mentioned_metrics.next(), is_regression) {
            (Some(name @ ("r2" | "rmse" | "mae" | "mse")), _)
            | (Some(name @ ("accuracy" | "balanced_accuracy" | "f1_weighted")), false) => name,
            // Plain `f1` would require the classes 0 and 1.
            (Some("f1" | "f1_macro" | "macro_f1"), false) => "f1_macro",
            _ => derived_metric,
        }),
    }
}

/// Returns the check of `metric` as one line of YAML. Its bounds are placeholders, because what a
/// model can achieve depends on the data.
pub(super) fn format_check(metric: &str, format: ResultsFormat) -> String {
    let (bound, margin) = placeholders(metric);
    match format {
        ResultsFormat::Flat => format!("{metric}: {{ metric: {metric}, {bound} }}"),
        _ => format!("{metric}: {{ metric: {metric}, {bound}, margin: {margin} }}"),
    }
}

/// Returns a bound, with its keys, and a margin for the user to replace.
pub(super) fn placeholders(metric: &str) -> (&'static str, &'static str) {
    match KnownMetric::of(metric) {
        Some(definition) if definition.lower_is_better => ("goal: min, max: 1e9", "0.02"),
        Some(_) => ("min: 0.5", "2pt"),
        None => ("goal: max, min: 0.5", "2pt"),
    }
}
