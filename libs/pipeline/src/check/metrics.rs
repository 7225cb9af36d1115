//! Compares a gate's checks with what the names of their metrics imply: direction, unit, spelling.
//!
//! A column of the results may have any name and unit, so a finding is an error only if it could let a
//! worse model pass, and the file does not say that it means it.

use std::ops::Range;

use runyard_types::{KnownMetric, Name, SetMetric};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Anchor, Check, Gate, Goal, OnFail, StageKind};
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};

/// Metrics that are computed from predictions and have names long enough to recognize a typo.
const COMPUTED_METRICS: &[&str] =
    &["correct", "accuracy", "balanced_accuracy", "log_loss", "absolute_error", "squared_error"];
/// Computed metrics that also take one of [`AVERAGES`].
const AVERAGED_METRICS: &[&str] = &["f1", "precision", "recall", "roc_auc", "average_precision"];
const AVERAGES: &[&str] = &["macro", "micro", "weighted"];
/// Words that name scores which some tools report as shares, and others as percentages.
const SHARE_WORDS: &[&str] = &["iou", "miou", "dice", "ap", "map", "ndcg", "mrr", "ssim"];
/// Words that show that a metric is a time.
const TIME_WORDS: &[&str] = &["latency", "ms", "seconds", "duration"];
/// Parts of a known cost's name that show the same, as in `latencyMs`.
const TIME_COSTS: &[&str] = &["latency", "ttft", "tpot", "inferencetime", "responsetime"];

pub(super) fn check(cx: &mut ReadContext<'_>, stage: &StageDraft, gate: &Gate) {
    for (name, check) in &gate.checks {
        check_spelling(cx, stage, name, check);
        check_direction(cx, stage, name, check);
        if let Some(margin) = check.margin
            && !check.is_relative
        {
            let span = stage.check_key_span(name, "margin");
            check_margin_unit(cx, &span, margin, check);
            check_points_fit_bounds(cx, &span, margin, check);
        }
    }

    if let Some(anchor) = gate.against.as_ref().and_then(|against| against.anchor.as_ref())
        && let Some(span) = stage.spans.get(&StagePart::AnchorMargin)
    {
        check_anchor_unit(cx, span, anchor, gate);
    }
}

/// Returns whether the metric is known to be a proportion between 0 and 1, such as accuracy.
pub(super) fn is_share(metric: &str) -> bool {
    KnownMetric::of(metric).is_some_and(|properties| properties.is_share)
}

/// Returns whether the name or the bounds of `check` suggest a metric between 0 and 1.
fn seems_share(check: &Check) -> bool {
    let name = check.metric.to_lowercase();
    let is_named = name.split(|it: char| !it.is_alphabetic()).any(|it| SHARE_WORDS.contains(&it));
    let is_bounded = check.min.is_some_and(|min| min > 0.0 && min < 1.0);
    let exceeds_one = check.min.into_iter().chain(check.max).any(|bound| bound > 1.0);
    is_share(&check.metric) || (check.goal == Goal::Max && (is_named || is_bounded) && !exceeds_one)
}

fn check_spelling(cx: &mut ReadContext<'_>, stage: &StageDraft, name: &Name, check: &Check) {
    let help = match spelling_correction(&check.metric) {
        Some(correction) => format!("did you mean `{correction}`?"),
        None if is_unknown_formula(&check.metric) => {
            "the only formula is `sum(A) / sum(B)`; for a column's mean, write its name".to_owned()
        }
        None => return,
    };
    let message = format!(
        "`{}` is not computed from predictions, so the results must have a column with that name",
        excerpt(&check.metric)
    );
    cx.warn(Code::MetricSpelling, &stage.check_key_span(name, "metric"), message);
    cx.help(help);
}

fn is_unknown_formula(metric: &str) -> bool {
    let is_formula = |name: &str| ["sum(", "mean(", " / "].iter().any(|part| name.contains(*part));
    SetMetric::ratio_columns(metric).unwrap_or([metric; 2]).into_iter().any(is_formula)
}

/// Returns the computed metric that is one typo away from an unknown `metric`.
fn spelling_correction(metric: &str) -> Option<String> {
    let (base, class) = metric.split_at(metric.find(':').unwrap_or(metric.len()));
    if !(5..=32).contains(&base.len()) || KnownMetric::of(metric).is_some() {
        return None;
    }

    let normalized = base.to_lowercase().replace('-', "_");
    let averaged = AVERAGED_METRICS.iter().flat_map(|base| {
        AVERAGES
            .iter()
            .flat_map(move |average| [format!("{base}_{average}"), format!("{average}_{base}")])
    });

    // `f2_macro` and `recall5` are other metrics, not typos.
    let digits = |text: &str| text.chars().filter(char::is_ascii_digit).collect::<String>();
    let mut candidates = COMPUTED_METRICS
        .iter()
        .chain(AVERAGED_METRICS)
        .map(|name| (*name).to_owned())
        .chain(averaged);
    let correction = candidates.find(|candidate| {
        strsim::osa_distance(&normalized, candidate) == 1
            && digits(candidate) == digits(&normalized)
    })?;
    Some(format!("{correction}{}", excerpt(class)))
}

fn check_direction(cx: &mut ReadContext<'_>, stage: &StageDraft, name: &Name, check: &Check) {
    let goal_span = stage.spans.get(&StagePart::CheckKey(name.clone(), "goal"));
    let metric = excerpt(&check.metric);
    let is_min = check.goal == Goal::Min;
    let (assumed, opposite) = if is_min { ("lower", "higher") } else { ("higher", "lower") };

    let known = KnownMetric::of(&check.metric);
    // The old code fails `--strict`, so it must not reach further names.
    let is_new = known != KnownMetric::in_release_0_4(&check.metric);
    let code = if is_new { Code::NewMetricDirection } else { Code::MetricDirection };

    match (known, goal_span) {
        (Some(properties), Some(span)) if properties.lower_is_better != is_min => {
            let message = format!(
                "`goal` says that {assumed} is better, but a {opposite} `{metric}` usually is"
            );
            cx.warn(code, span, message);
            cx.help("remove `goal`, or rename the column if it holds something else");
        }
        // A single bound shows the direction.
        (None, None) if check.margin.is_some() && check.min.is_some() == check.max.is_some() => {
            let message = format!(
                "check `{name}` has a `margin` but no `goal`, and the name `{metric}` does not say \
                 which way is better"
            );
            cx.error(Code::MissingKey, &stage.check_key_span(name, "margin"), message);
            cx.help("add `goal: max` if higher is better, or `goal: min` if lower is better");
        }
        _ => {}
    }
}

fn has_time_word(metric: &str) -> bool {
    metric.to_lowercase().split(['_', '-', '/', '.']).any(|word| TIME_WORDS.contains(&word))
}

/// Returns whether a metric is a time that the evaluation measures. That excludes scores such as
/// `ms_ssim`, and errors of a predicted time such as `mae_seconds`.
fn is_measured_time(metric: &str, goal: Goal) -> bool {
    if KnownMetric::of(metric).is_none() {
        return goal == Goal::Min && has_time_word(metric);
    }
    let letters = metric.to_lowercase().replace(['_', '-', ' '], "");
    TIME_COSTS.iter().any(|part| letters.contains(*part))
}

/// Turns the cache off for each evaluation with `examples` of which a check names a time, unless
/// `cache` is written.
pub(super) fn measure_times_in_each_run(draft: &mut PipelineDraft) {
    let mut timed = Vec::new();
    for it in &draft.stages {
        if let StageKind::Gate(gate) = &it.stage.kind
            && gate.checks.values().any(|check| is_measured_time(&check.metric, check.goal))
        {
            timed.extend(gate.evaluations().cloned());
        }
    }
    for it in draft.stages.iter_mut().filter(|it| !it.spans.contains_key(&StagePart::Cache)) {
        it.stage.cache &= it.stage.examples.is_none() || !timed.contains(&it.stage.name);
    }
}

/// Refuses a gate that compares times that an earlier run may have measured, unless `cache` is written.
pub(super) fn check_cached_times(
    cx: &mut ReadContext<'_>,
    draft: &PipelineDraft,
    stage: &StageDraft,
    gate: &Gate,
) {
    let timed = gate.checks.iter().find(|(_, it)| {
        it.margin.is_some() && it.on_fail == OnFail::Reject && is_measured_time(&it.metric, it.goal)
    });
    let cached = draft.stages.iter().find(|it| {
        let is_read = gate.evaluations().any(|name| *name == it.stage.name);
        is_read && it.stage.cache && !it.spans.contains_key(&StagePart::Cache)
    });
    let (Some((name, check)), Some(cached)) = (timed, cached) else { return };

    let message = format!(
        "`{}` would be compared with times from another day, because `{}` lacks `cache: false`",
        excerpt(&check.metric),
        cached.stage.name
    );
    cx.error(Code::MissingKey, &stage.check_key_span(name, "margin"), message);
    cx.help("add it, and run the evaluation on a quiet node; `cache: true` accepts such times");
}

/// Returns whether the amount at `span` is a plain number, without `pt` or `%`.
pub(super) fn lacks_unit(cx: &ReadContext<'_>, span: &Range<usize>) -> bool {
    let text = cx.source.text.get(span.clone()).unwrap_or_default().trim_matches(['"', '\'']);
    !text.ends_with("pt") && !text.ends_with('%')
}

/// Returns the `2` of a margin that is written as `2pt`.
fn points(cx: &ReadContext<'_>, span: &Range<usize>) -> Option<String> {
    let text = cx.source.text.get(span.clone())?.trim_matches(['"', '\'']);
    Some(text.strip_suffix("pt")?.trim().to_owned())
}

/// Warns of a margin in points beside a bound that no share can have. Times and known shares have
/// their own warnings.
fn check_points_fit_bounds(
    cx: &mut ReadContext<'_>,
    span: &Range<usize>,
    margin: f64,
    check: &Check,
) {
    let bound = check.min.into_iter().chain(check.max).find(|bound| *bound > 1.0);
    let (Some(bound), Some(points)) = (bound, points(cx, span)) else { return };
    if margin > 0.0 && !is_share(&check.metric) && !has_time_word(&check.metric) {
        let message = format!(
            "this margin means {margin}, but the bound of {bound} shows that `{}` is not a share",
            excerpt(&check.metric)
        );
        cx.warn(Code::PointsWithoutShare, span, message);
        cx.help(format!("write it in the metric's unit, as in `margin: {}`", excerpt(&points)));
    }
}

/// Reports a margin that was probably meant in another unit.
fn check_margin_unit(cx: &mut ReadContext<'_>, span: &Range<usize>, margin: f64, check: &Check) {
    let metric = check.metric.as_str();
    if margin >= 1.0 && seems_share(check) && lacks_unit(cx, span) {
        let message = format!(
            "a margin of {margin} lets any model pass if `{}` lies between 0 and 1",
            excerpt(metric)
        );
        cx.error(Code::OutOfRange, span, message);
        cx.help(format!(
            "for percentage points, write `{margin}pt`; if the column holds percentages, write `{}pt`",
            margin * 100.0
        ));
    } else if points(cx, span).is_some() && has_time_word(metric) && margin > 0.0 {
        let message = format!(
            "this margin means {margin} in the unit of `{}`, not a relative change",
            excerpt(metric)
        );
        cx.warn(Code::MetricUnit, span, message);
        cx.help("write a plain number in the metric's unit, or in a check `margin: 5% relative`");
    }
}

/// Checks the anchor's one margin against every metric that it applies to. The anchor is a fixed
/// model that a gate compares with in addition to the champion.
fn check_anchor_unit(cx: &mut ReadContext<'_>, span: &Range<usize>, anchor: &Anchor, gate: &Gate) {
    let mut checks = gate.checks.values().filter(|check| check.has_absolute_margin());
    let Some(first) = checks.next() else {
        if gate.checks.values().any(|check| check.is_relative) {
            let message = "the anchor applies to no check, because all margins are relative";
            cx.error(Code::KeyOutOfPlace, span, message);
            cx.help("remove `anchor`: by default, each check may lose 1.5 of its margins in all");
        }
        return;
    };

    let share = checks.clone().chain([first]).find(|check| seems_share(check));
    if anchor.margin >= 1.0
        && let Some(share) = share
    {
        return check_margin_unit(cx, span, anchor.margin, share);
    }
    let first_metric = first.metric.as_str();
    let other_metric = checks.map(|check| check.metric.as_str()).find(|other_metric| {
        *other_metric != first_metric && !(is_share(first_metric) && is_share(other_metric))
    });
    // A margin of 0 means the same in every unit.
    let other_metric = match other_metric {
        Some(metric) if anchor.margin > 0.0 => metric,
        _ => return check_margin_unit(cx, span, anchor.margin, first),
    };

    let message = format!(
        "the anchor's margin of {} applies to both `{}` and `{}`, whose units may differ",
        anchor.margin,
        excerpt(first_metric),
        excerpt(other_metric)
    );
    cx.warn(Code::MetricUnit, span, message);
    cx.help("remove `anchor`: by default, each check may lose 1.5 of its margins in all");
}

#[cfg(test)]
mod tests {
    use super::is_unknown_formula;

    #[test]
    fn a_ratio_of_sums_is_the_only_formula() {
        let unknown = ["sum(ms) / mean(tokens)", "errors / words", "sum(a) / sum(b) / sum(c)"];
        assert!(unknown.into_iter().all(is_unknown_formula));
        assert!(!["sum(a) / sum(b)", "val/loss", "time (ms)"].into_iter().any(is_unknown_formula));
    }
}
