//! Chooses the gate's metric, and finds the result columns that it is computed from.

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
const OF_NUMBERS: &[&str] = &[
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
struct Role {
    /// The names that need no mapping. The first is the role's own.
    standard: &'static [&'static str],
    others: &'static [&'static str],
}

const TRUTH: Role = Role {
    standard: &["y_true", "target", "label"],
    others: &["gold", "truth", "ground_truth", "true_label", "actual"],
};
const PREDICTION: Role = Role {
    standard: &["y_pred", "prediction"],
    others: &["pred", "predicted", "predicted_label", "pred_label", "y_hat"],
};
const SCORE: Role = Role { standard: &["y_score"], others: &["prob", "proba", "probability"] };

impl Role {
    fn column(&self, script: &Script) -> Option<&'static str> {
        self.standard
            .iter()
            .chain(self.others)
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
        if !role.standard.contains(&column) {
            entries.push(format!("{}: {column}", role.standard[0]));
        }
    }
    (!entries.is_empty()).then(|| entries.join(", "))
}

/// Chooses a metric that the results can supply: one derived from the predictions, or else a known
/// name among the evaluation script's string literals. Returns `None` if there is no sign of either.
pub(super) fn choose(repository: &Repository, rows: ResultsFormat) -> Option<&'static str> {
    let eval = repository.eval.as_ref()?;
    let has = |word: &&str| eval.literals.contains(*word);
    // The literals of imported modules often name the metrics of training.
    let own = strings(&eval.text);
    let mut named = METRICS.iter().copied().filter(|name| own.iter().any(|text| text == name));
    let scripts = || [&repository.train, &repository.eval].into_iter().flatten();
    let of_numbers = OF_NUMBERS.iter().any(|sign| scripts().any(|script| script.has(sign)));
    let derived = if of_numbers { "absolute_error" } else { "correct" };
    let has_predictions = TRUTH.column(eval).is_some() && PREDICTION.column(eval).is_some();
    let has_scores = TRUTH.column(eval).is_some() && SCORE.column(eval).is_some();
    match rows {
        ResultsFormat::Flat => named.next(),
        ResultsFormat::Examples if has_predictions => Some(derived),
        ResultsFormat::Examples if has(&"correct") => Some("correct"),
        ResultsFormat::Examples if has_scores => Some("roc_auc"),
        // In rows, `error` marks an example without a prediction, and a metric of the whole data set
        // is printed rather than written to each row.
        ResultsFormat::Examples => named.find(|name| {
            !["error", "accuracy", "macro_f1", "auc"].contains(name)
                && SetMetric::parse(name).is_none()
        }),
        // The lines that the user is asked to add write only `y_true` and `y_pred`.
        ResultsFormat::Nothing => Some(match (named.next(), of_numbers) {
            (Some(name @ ("r2" | "rmse" | "mae" | "mse")), _)
            | (Some(name @ ("accuracy" | "balanced_accuracy" | "f1_weighted")), false) => name,
            // Plain `f1` would require the classes 0 and 1.
            (Some("f1" | "f1_macro" | "macro_f1"), false) => "f1_macro",
            _ => derived,
        }),
    }
}

/// Returns the check of `metric` as one line of YAML. Its bounds are placeholders, because what a
/// model can achieve depends on the data.
pub(super) fn check(metric: &str, rows: ResultsFormat) -> String {
    let (bound, margin) = match KnownMetric::of(metric) {
        Some(known) if known.lower_is_better => ("goal: min, max: 1e9", "0.02"),
        Some(_) => ("min: 0.5", "2pt"),
        None => ("goal: max, min: 0.5", "2pt"),
    };
    match rows {
        ResultsFormat::Flat => format!("{metric}: {{ metric: {metric}, {bound} }}"),
        _ => format!("{metric}: {{ metric: {metric}, {bound}, margin: {margin} }}"),
    }
}
