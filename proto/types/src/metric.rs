//! The metric names that Runyard knows, shared by the pipeline validator and the gate.

/// A metric that is computed over a whole set of predictions instead of averaged over examples.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SetMetric {
    /// The harmonic mean of precision and recall.
    F1(Average),
    /// The share of predictions of a class that are correct.
    Precision(Average),
    /// The share of a class's examples that are predicted as that class.
    Recall(Average),
    /// The mean recall of the classes that occur in the ground truth.
    BalancedAccuracy,
    /// Matthews correlation coefficient.
    Mcc,
    /// The area under the ROC curve; one-vs-rest for several classes.
    RocAuc(Average),
    /// The area under the precision-recall curve, without interpolation.
    AveragePrecision(Average),
    /// Expected calibration error.
    Ece,
    /// Root mean squared error.
    Rmse,
    /// The coefficient of determination.
    R2,
    /// One column's sum divided by another's. [`SetMetric::ratio_columns`] names them.
    RatioOfSums,
    /// A metric of any name that the evaluation computed with its own tool.
    Reported,
}

/// How a per-class metric is combined over classes. The names are scikit-learn's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Average {
    /// The positive class of a 0/1 problem.
    Binary,
    /// The unweighted mean over classes.
    Macro,
    /// The metric of the pooled counts of all classes.
    Micro,
    /// The mean over classes, weighted by their number of examples.
    Weighted,
    /// One class.
    Class(String),
}

impl SetMetric {
    /// Parses a name such as `f1`, `f1_macro`, `macro-f1` or `recall:cat`. Letter case is ignored,
    /// except in the class.
    pub fn parse(name: &str) -> Option<Self> {
        if Self::ratio_columns(name).is_some() {
            return Some(Self::RatioOfSums);
        }

        let (name, class) =
            name.split_once(':').map_or((name, None), |(name, class)| (name, Some(class.trim())));
        let name = normalized(name);
        let (base, average) = match (split_average(&name), class) {
            ((base, None), Some(class)) if !class.is_empty() => {
                (base, Some(Average::Class(class.to_owned())))
            }
            (_, Some(_)) => return None,
            (split, None) => split,
        };

        let is_named = |metric: &Self| metric.traits().names.contains(&base);
        let default = if base == "roc_auc_ovr" { Average::Macro } else { Average::Binary };
        match average {
            Some(average) => Self::per_class(&average).find(is_named),
            None => Self::with_names(&default).find(is_named),
        }
    }

    /// Returns every metric that has a name of its own, each that needs one with `average`.
    pub fn with_names(average: &Average) -> impl Iterator<Item = Self> {
        Self::per_class(average).chain([
            Self::BalancedAccuracy,
            Self::Mcc,
            Self::Ece,
            Self::Rmse,
            Self::R2,
        ])
    }

    fn per_class(average: &Average) -> impl Iterator<Item = Self> {
        let metrics =
            [Self::F1, Self::Precision, Self::Recall, Self::RocAuc, Self::AveragePrecision];
        metrics.into_iter().map(|metric| metric(average.clone()))
    }

    /// Returns the two columns of a name such as `sum(errors) / sum(words)`.
    pub fn ratio_columns(name: &str) -> Option<[&str; 2]> {
        let inner = name.trim().strip_prefix("sum(")?.strip_suffix(')')?;
        let (numerator, denominator) = inner.rsplit_once("sum(")?;
        let numerator = numerator.trim_end().strip_suffix('/')?.trim_end().strip_suffix(')')?;
        Some([numerator.trim(), denominator.trim()])
    }

    /// Returns the metric's row in the table of all metrics.
    pub fn traits(&self) -> MetricTraits {
        use MetricInput::{Classes, Columns, Numbers, Scores};
        const SHARE: [f64; 2] = [0.0, 1.0];
        const INFINITY: f64 = f64::INFINITY;
        const HIGHER: Option<bool> = Some(false);
        const LOWER: Option<bool> = Some(true);

        #[rustfmt::skip]
        let (names, input, range, lower_is_better): (&[&str], _, _, _) = match self {
            Self::F1(_) =>               (&["f1", "f1_score"],                        Classes, SHARE,                 HIGHER),
            Self::Precision(_) =>        (&["precision"],                             Classes, SHARE,                 HIGHER),
            Self::Recall(_) =>           (&["recall"],                                Classes, SHARE,                 HIGHER),
            Self::BalancedAccuracy =>    (&["balanced_accuracy"],                     Classes, SHARE,                 HIGHER),
            Self::Mcc =>                 (&["mcc", "matthews_corrcoef"],              Classes, [-1.0, 1.0],           HIGHER),
            Self::RocAuc(_) =>           (&["roc_auc", "roc_auc_ovr", "auc", "auroc"], Scores, SHARE,                 HIGHER),
            Self::AveragePrecision(_) => (&["average_precision"],                     Scores,  SHARE,                 HIGHER),
            Self::Ece =>                 (&["ece"],                                   Scores,  SHARE,                 LOWER),
            Self::Rmse =>                (&["rmse"],                                  Numbers, [0.0, INFINITY],       LOWER),
            Self::R2 =>                  (&["r2"],                                    Numbers, [-INFINITY, 1.0],      HIGHER),
            Self::RatioOfSums =>         (&[],                                        Columns, [-INFINITY, INFINITY], None),
            Self::Reported =>            (&[],                                        Columns, [-INFINITY, INFINITY], None),
        };
        MetricTraits { names, input, range, lower_is_better }
    }

    /// Returns how the metric is combined over classes, if it is computed for each.
    pub fn average(&self) -> Option<&Average> {
        match self {
            Self::F1(it)
            | Self::Precision(it)
            | Self::Recall(it)
            | Self::RocAuc(it)
            | Self::AveragePrecision(it) => Some(it),
            Self::BalancedAccuracy
            | Self::Mcc
            | Self::Ece
            | Self::Rmse
            | Self::R2
            | Self::RatioOfSums
            | Self::Reported => None,
        }
    }

    /// Returns whether the metric judges predicted classes, as opposed to quantities.
    pub fn judges_classes(&self) -> bool {
        match self.traits().input {
            MetricInput::Classes | MetricInput::Scores => true,
            MetricInput::Numbers | MetricInput::Columns => false,
        }
    }

    /// Returns whether the metric lies between 0 and 1.
    pub fn is_share(&self) -> bool {
        self.traits().range == [0.0, 1.0]
    }
}

/// What is known of a [`SetMetric`] without computing it.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct MetricTraits {
    /// Its names without an average, the usual one first. Empty if the user names it.
    pub names: &'static [&'static str],
    pub input: MetricInput,
    /// Its least and its greatest value.
    pub range: [f64; 2],
    /// `None` if that depends on what the user measures.
    pub lower_is_better: Option<bool>,
}

/// What a [`SetMetric`] is computed from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricInput {
    /// True and predicted classes.
    Classes,
    /// True classes, and a score for each class.
    Scores,
    /// True and predicted numbers.
    Numbers,
    /// Columns or values that the evaluation has computed.
    Columns,
}

/// What a metric's name says about its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct KnownMetric {
    /// Whether the metric is a loss, an error or a cost.
    pub lower_is_better: bool,
    /// Whether the metric lies between 0 and 1.
    pub is_share: bool,
}

/// Shares for which higher is better.
const SCORES: &[&str] = &["correct", "accuracy", "acc", "acc_norm", "exact_match", "em"];
/// Last words that make a name a loss, an error or a cost, as in `val_loss` or `word_perplexity`.
const LOSSES: &[&str] = &[
    "loss",
    "logloss",
    "nll",
    "brier",
    "error",
    "mae",
    "mape",
    "mse",
    "rmse",
    "perplexity",
    "ppl",
    "wer",
    "cer",
    "latency",
];
/// Names of losses whose last word does not show it.
const OTHER_LOSSES: &[&str] =
    &["cross_entropy", "error_rate", "brier_score", "bits_per_byte", "latency_ms", "latency_s"];
/// Further last words that make the numerator of a ratio a loss, as in `word_errors`.
const COUNTED_LOSSES: &[&str] = &["errors", "edits", "cost"];
/// Further endings of costs and errors. Like [`LOSSES`], they may have [`QUALIFIERS`] after them.
const COSTS: &str = "cost costs ttft tpot inference_time response_time error_rate fid fid_score kid fvd fad \
                     lpips mase rmsse wape wmape smape mdape medae msle rmsle nrmse crps pinball wql ter der eer";
/// Units and statistics, as in `latency_p95_ms`.
const QUALIFIERS: &str = "ns us ms millis s sec secs seconds usd eur cents pct percent mean avg median total \
                          p50 p90 p95 p99";
/// Words that may turn a cost into a score or a flag, as in `saved_cost`, `recall_high_cost` or
/// promptfoo's `namedScores.cost`.
const REVERSALS: &str = "neg negative no not without inv inverse saved avoided reduced is low under below \
                         within meets namedscores scores correct accuracy acc recall precision f1 auc iou miou \
                         dice ap map";

impl KnownMetric {
    /// Looks up a metric's name. The filter of an lm-evaluation-harness name such as `acc,none` is
    /// ignored. Returns `None` if the name does not say which direction is better.
    pub fn of(name: &str) -> Option<Self> {
        let column = SetMetric::ratio_columns(name).map_or(name, |[numerator, _]| numerator);
        let column = column.split_once(',').map_or(column, |(column, _)| column);
        // promptfoo's latency assertion scores 1 for a quick answer.
        if normalized(column) == "namedscores.latency" {
            return None;
        }
        Self::in_release_0_4(name)
            .or_else(|| is_cost(column).then_some(Self { lower_is_better: true, is_share: false }))
    }

    /// Looks up a name as release 0.4 did. `validate --strict` depends on these answers staying the same.
    pub fn in_release_0_4(name: &str) -> Option<Self> {
        let numerator = SetMetric::ratio_columns(name).map(|[numerator, _]| numerator);
        if let Some(metric) = SetMetric::parse(name).filter(|_| numerator.is_none()) {
            let lower_is_better = metric.traits().lower_is_better?;
            return Some(Self { lower_is_better, is_share: metric.is_share() });
        }

        let name = numerator.unwrap_or(name);
        let name = normalized(name.split_once(',').map_or(name, |(name, _)| name));
        if SCORES.contains(&name.as_str()) {
            return Some(Self { lower_is_better: false, is_share: numerator.is_none() });
        }

        let words: Vec<&str> = name.split(['_', '/', '.']).collect();
        // scikit-learn's `neg_log_loss` is a score, and `no_error` is not an error.
        let is_negated = words.iter().any(|word| matches!(*word, "neg" | "no" | "not" | "without"));
        let is_loss = words.last().is_some_and(|word| {
            LOSSES.contains(word) || (numerator.is_some() && COUNTED_LOSSES.contains(word))
        }) || OTHER_LOSSES.contains(&name.as_str());
        (is_loss && !is_negated).then_some(Self { lower_is_better: true, is_share: false })
    }
}

/// Recognizes a cost or an error that may have a unit, as in `latencyMs` or `cost_per_token`.
fn is_cost(name: &str) -> bool {
    let is_in = |list: &str, word: &str| list.split(' ').any(|listed| listed == word);
    // `sMAPE` is one word, and `latencyMs` two.
    [name.to_owned(), split_camel_case(name)].iter().any(|name| {
        let name = name.to_lowercase();
        let words = name.split(|it: char| !it.is_alphanumeric()).filter(|word| !word.is_empty());
        let mut words = Vec::from_iter(words.take_while(|word| !matches!(*word, "per" | "at")));
        while words.pop_if(|word| is_in(QUALIFIERS, word)).is_some() {}

        let subject = format!("_{}", words.join("_"));
        let mut endings = COSTS.split(' ').chain(LOSSES.iter().copied());
        endings.any(|ending| subject.ends_with(&format!("_{ending}")))
            && !words.iter().any(|word| is_in(REVERSALS, word))
    })
}

fn split_camel_case(name: &str) -> String {
    let mut split = String::new();
    for character in name.chars() {
        if character.is_uppercase() && split.ends_with(|last: char| !last.is_uppercase()) {
            split.push('_');
        }
        split.push(character);
    }
    split
}

fn normalized(name: &str) -> String {
    name.trim().to_ascii_lowercase().replace(['-', ' '], "_")
}

/// Splits `f1_macro` or `macro_f1` into the metric and the average.
fn split_average(name: &str) -> (&str, Option<Average>) {
    let averages = [
        ("binary", Average::Binary),
        ("macro", Average::Macro),
        ("micro", Average::Micro),
        ("weighted", Average::Weighted),
    ];
    for (word, average) in averages {
        let suffixed = name.strip_suffix(word).and_then(|rest| rest.strip_suffix('_'));
        let prefixed = name.strip_prefix(word).and_then(|rest| rest.strip_prefix('_'));
        if let Some(base) = suffixed.or(prefixed) {
            return (base, Some(average));
        }
    }
    (name, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_metrics_parse_in_the_usual_spellings() {
        for (name, expected) in [
            ("f1", Some(SetMetric::F1(Average::Binary))),
            ("Macro-F1", Some(SetMetric::F1(Average::Macro))),
            ("recall:Cat", Some(SetMetric::Recall(Average::Class("Cat".into())))),
            ("roc_auc_ovr", Some(SetMetric::RocAuc(Average::Macro))),
            ("roc_auc_ovr_weighted", Some(SetMetric::RocAuc(Average::Weighted))),
            ("f1_macro:cat", None),
            ("recall:", None),
            ("rmse_macro", None),
            ("precision_at_5", None),
        ] {
            assert_eq!(SetMetric::parse(name), expected, "{name}");
        }
    }

    #[test]
    fn a_ratio_names_two_columns_and_has_the_direction_of_the_first() {
        let columns = SetMetric::ratio_columns;
        assert_eq!(columns("sum(val/cost ($))/sum( a:b )"), Some(["val/cost ($)", "a:b"]));
        assert_eq!(columns("sum(a) + sum(b)").or(columns("val/loss")), None);

        let loss = KnownMetric { lower_is_better: true, is_share: false };
        assert_eq!(KnownMetric::of("sum(word_errors) / sum(words)"), Some(loss));
        assert_eq!(KnownMetric::of("sum(tokens) / sum(latency)"), None);
    }

    #[test]
    fn costs_and_errors_are_known_with_a_unit_and_in_any_case() {
        let lower = |name| KnownMetric::of(name).map(|metric| metric.lower_is_better);
        let costs = "latencyMs|Latency (ms)|p95LatencyMs|latency_p95_ms|cost|totalCostUSD|cost_per_token|FID|\
                     val/fid_score|MASE|wape|sMAPE|word_error_rate|mean_per_class_error|sum(latencyMs) / sum(n)";
        for name in costs.split('|') {
            assert_eq!(lower(name), Some(true), "{name}");
        }
        let others = "tokens_per_s|quality_per_cost|saved_cost|cost_saving|latency_score|negMase|noError|\
                      namedScores.cost|namedScores.latency|accuracy_kid|recall_high_cost|watch_time|cluster|ms|";
        for name in others.split('|') {
            assert_eq!(lower(name), None, "{name}");
        }
    }

    #[test]
    fn only_unambiguous_names_have_a_direction() {
        let lower = |name| KnownMetric::of(name).map(|metric| metric.lower_is_better);
        for name in ["log_loss", "val/loss", "squared_error", "perplexity,none", "ece", "WER"] {
            assert_eq!(lower(name), Some(true), "{name}");
        }
        for name in ["acc,none", "f1_macro", "r2"] {
            assert_eq!(lower(name), Some(false), "{name}");
        }
        for name in ["neg_log_loss", "no_error", "error_free", "loss_reduction", "score"] {
            assert_eq!(lower(name), None, "{name}");
        }
    }
}
