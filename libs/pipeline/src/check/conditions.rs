//! Finds conditions of a gate that no results can meet, or that do not do what they say.
//!
//! A finding is an error only if it certainly keeps the gate from passing.

use std::ops::Range;

use runyard_types::{Name, SetMetric};

use super::metrics::{is_share, lacks_unit};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Check, Gate, IfNone, Inconclusive, OnFail, Results};
use crate::read::{ReadContext, StageDraft};

/// The endings of files that hold rows. A `.json` file may hold aggregate metrics instead.
const ROW_FILE_SUFFIXES: &[&str] = &[".csv", ".tsv", ".jsonl", ".parquet"];

/// One check, with its gate and the results that it reads.
struct CheckInGate<'a> {
    stage: &'a StageDraft,
    gate: &'a Gate,
    results: &'a Results,
    name: &'a Name,
    check: &'a Check,
}

pub(super) fn check(cx: &mut ReadContext<'_>, stage: &StageDraft, gate: &Gate, results: &Results) {
    for (name, check) in &gate.checks {
        let check = CheckInGate { stage, gate, results, name, check };
        check.check_share_bounds(cx);
        check.check_method(cx);
        check.check_set_metric_options(cx);
        check.warn_if_rows_missing(cx);
        check.warn_if_improvement_optional(cx);
    }
}

impl CheckInGate<'_> {
    fn span_of(&self, key: &'static str) -> Range<usize> {
        self.stage.check_key_span(self.name, key)
    }

    /// Reports a condition that cannot hold: as an error if that is certain and the check rejects,
    /// and otherwise as a warning.
    fn report(&self, cx: &mut ReadContext<'_>, key: &'static str, is_certain: bool, reason: &str) {
        if is_certain && self.check.on_fail == OnFail::Reject {
            let message = format!("check `{}` can never pass: {reason}", self.name);
            cx.error(Code::GateCannotPass, &self.span_of(key), message);
        } else {
            let message = format!("check `{}` is unlikely to pass: {reason}", self.name);
            cx.warn(Code::CheckUnlikelyToPass, &self.span_of(key), message);
        }
    }

    /// Returns whether files are listed and all have one of these endings.
    fn files_end_with(&self, endings: &[&str]) -> bool {
        let matches = |file: &String| {
            let file = file.to_lowercase();
            endings.iter().any(|ending| file.trim_end_matches(".gz").ends_with(ending))
        };
        !self.results.files.is_empty() && self.results.files.iter().all(matches)
    }

    /// Checks `min` and `max` of a metric that is a share, which lies between 0 and 1.
    fn check_share_bounds(&self, cx: &mut ReadContext<'_>) {
        let Check { metric, min, max, .. } = self.check;
        if !is_share(metric) {
            return;
        }

        // A user's own column named `correct` or `f1` may hold counts or percentages.
        let is_computed = ["accuracy", "correct"].contains(&metric.as_str())
            || SetMetric::parse(metric).is_some();
        let has_predictions = self.results.columns.keys().any(|role| role.starts_with("y_"));
        let is_certain = is_computed && has_predictions;
        let usually = if is_certain { "" } else { "usually " };
        let range_text = format!("`{}` {usually}lies between 0 and 1", excerpt(metric));
        let percent_help =
            |key: &str, bound: f64| format!("for a percentage, write `{key}: {bound}%`");

        if let Some(min) = min.filter(|min| *min > 1.0) {
            self.report(cx, "min", is_certain, &range_text);
            let remedy =
                if min <= 100.0 { percent_help("min", min) } else { "use a `min` below 1".into() };
            cx.help(format!("{remedy}; if the column holds another unit, rename it"));
        } else if max.is_some_and(|max| max < 0.0) {
            self.report(cx, "max", is_certain, &range_text);
            cx.help("use a `max` above 0");
        } else if let Some(max) = *max
            && max > 1.0
            && lacks_unit(cx, &self.span_of("max"))
        {
            let message = format!("`max` limits nothing: {range_text}");
            cx.error(Code::OutOfRange, &self.span_of("max"), message);
            cx.help(if max <= 100.0 {
                percent_help("max", max)
            } else {
                "use a `max` below 1".into()
            });
        } else if *min == Some(1.0) {
            self.warn_perfect_bound(cx, "min", "99%");
        } else if *max == Some(0.0) {
            self.warn_perfect_bound(cx, "max", "1%");
        }
    }

    /// Warns of a bound at the end of a share's range, which is at best inconclusive. On a column, such a
    /// bound is a checklist instead.
    fn warn_perfect_bound(&self, cx: &mut ReadContext<'_>, key: &'static str, example: &str) {
        let has_interval = self.check.stat == "mean" && !self.files_end_with(&[".json"]);
        let is_set_metric = SetMetric::parse(&self.check.metric).is_some();
        if has_interval && is_set_metric && self.gate.inconclusive != Inconclusive::Allow {
            let is_certain = false;
            let reason = "no confidence interval can show that a share is perfect";
            self.report(cx, key, is_certain, reason);
            cx.help(format!(
                "use a bound that enough examples can show, such as `{key}: {example}`"
            ));
        }
    }

    fn check_method(&self, cx: &mut ReadContext<'_>) {
        let Some(method) = self.check.method.as_deref() else { return };

        let is_mean = self.check.stat == "mean";
        // Aggregate metrics use no method, and `if-none: absolute` lets a first model skip margins.
        let always_has_baseline = self.gate.against_results.is_some()
            || (self.gate.against.as_ref()).is_some_and(|against| {
                against.if_none == IfNone::Block
                    || against.fixed_anchor().is_some() && !self.check.is_relative
            });
        let must_compare = self.check.margin.is_some() && always_has_baseline;
        let has_rows = must_compare
            || !self.results.columns.is_empty()
            || self.files_end_with(ROW_FILE_SUFFIXES);

        let has_bound = self.check.min.is_some() || self.check.max.is_some();
        let has_margin = self.check.margin.is_some();
        let [bound_mismatch, margin_mismatch] =
            [false, true].map(|is_margin| method_mismatch(method, is_mean, is_margin));
        let (reason, is_certain) = if has_bound && let Some(reason) = bound_mismatch {
            (reason, has_rows)
        } else if has_margin && let Some(reason) = margin_mismatch {
            (reason, must_compare)
        } else if self.check.is_relative && matches!(method, "newcombe" | "agresti-min") {
            ("cannot test a relative `margin`", must_compare)
        } else {
            return;
        };

        self.report(cx, "method", is_certain, &format!("`{method}` {reason}"));
        cx.help("remove `method`, so that each condition gets a method that fits it");
    }

    /// Warns of `stat` or `method` on a metric of the whole set of examples, such as F1 or AUC.
    fn check_set_metric_options(&self, cx: &mut ReadContext<'_>) {
        let key = match (self.check.stat.as_str(), &self.check.method) {
            ("mean", None) => return,
            ("mean", Some(_)) => "method",
            _ => "stat",
        };

        if SetMetric::parse(&self.check.metric).is_some() {
            let metric = excerpt(&self.check.metric);
            let reason = format!("`{metric}` is computed over all examples and takes no `{key}`");
            let is_certain = false;
            self.report(cx, key, is_certain, &reason);
            cx.help(format!("remove `{key}`, unless the results have a column named `{metric}`"));
        }
    }

    /// Warns of a check that needs rows if the results seem to hold only aggregate metrics.
    fn warn_if_rows_missing(&self, cx: &mut ReadContext<'_>) {
        let Check { margin, by, stat, .. } = self.check;
        let keys = [("margin", margin.is_some()), ("by", by.is_some()), ("stat", stat != "mean")];
        let Some((key, _)) = keys.into_iter().find(|(_, is_set)| *is_set) else { return };

        if self.files_end_with(&["metrics.json"]) && self.results.columns.is_empty() {
            let reason =
                format!("`{key}` needs one row per example, which a `metrics.json` rarely has");
            let is_certain = false;
            self.report(cx, key, is_certain, &reason);
            cx.help(format!(
                "write the rows and list them under `results`, or remove `{key}`; for a metric such as \
                 mAP or BLEU, see docs/reference/results.md#your-own-metric"
            ));
        }
    }

    fn warn_if_improvement_optional(&self, cx: &mut ReadContext<'_>) {
        if self.check.margin == Some(0.0)
            && self.check.on_fail == OnFail::Reject
            && self.gate.inconclusive == Inconclusive::Allow
        {
            let message = "`margin: 0` asks for a better model, but `inconclusive: allow` passes \
                           any model that is not clearly worse";
            cx.warn(Code::ImprovementNotRequired, &self.span_of("margin"), message);
            cx.help("to require an improvement, remove `inconclusive`");
        }
    }
}

/// Returns why a method cannot serve a bound or a margin, whatever the data.
fn method_mismatch(method: &str, is_mean: bool, is_margin: bool) -> Option<&'static str> {
    match method {
        "order-statistics" => is_mean.then_some("requires a quantile, such as `stat: p95`"),
        "percentile" => {
            (!is_mean && !is_margin).then_some("cannot test a quantile's `min` or `max`")
        }
        _ if !is_mean => Some("requires `stat: mean`"),
        "wilson" | "clopper-pearson" => is_margin.then_some("cannot test a `margin`"),
        "newcombe" | "agresti-min" => (!is_margin).then_some("cannot test a `min` or `max`"),
        _ => None,
    }
}
