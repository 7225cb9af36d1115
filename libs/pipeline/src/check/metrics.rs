//! Compares a gate's checks with what the names of their metrics imply: direction, unit, spelling.
//!
//! A column of the results may have any name and unit, so nearly all findings are warnings.

use std::ops::Range;

use runyard_types::{KnownMetric, Name};

use crate::codes::Code;
use crate::diagnostic::shown;
use crate::model::{Anchor, Check, Gate, Goal};
use crate::read::{ReadContext, StageDraft, StagePart};

/// Metrics that are computed from predictions and have names long enough to recognize a typo.
const COMPUTED: &[&str] =
    &["correct", "accuracy", "balanced_accuracy", "log_loss", "absolute_error", "squared_error"];
/// Computed metrics that also take one of [`AVERAGES`].
const AVERAGED: &[&str] = &["f1", "precision", "recall", "roc_auc", "average_precision"];
const AVERAGES: &[&str] = &["macro", "micro", "weighted"];
/// Words that show that a metric is a time.
const TIME_WORDS: &[&str] = &["latency", "ms", "seconds", "duration"];

pub(super) fn check(cx: &mut ReadContext<'_>, stage: &StageDraft, gate: &Gate) {
    for (name, check) in &gate.checks {
        spelling(cx, stage, name, check);
        direction(cx, stage, name, check);
        if let Some(margin) = check.margin {
            margin_unit(cx, &stage.check_spot(name, "margin"), margin, &check.metric);
        }
    }
    if let Some(anchor) = gate.against.as_ref().and_then(|against| against.anchor.as_ref()) {
        anchor_unit(cx, &stage.spot(&StagePart::AnchorMargin), anchor, gate);
    }
}

pub(super) fn is_share(metric: &str) -> bool {
    KnownMetric::of(metric).is_some_and(|known| known.is_share)
}

fn spelling(cx: &mut ReadContext<'_>, stage: &StageDraft, name: &Name, check: &Check) {
    let Some(meant) = misspelled(&check.metric) else { return };
    let message = format!(
        "`{}` is not computed from predictions, so the results must have a column with that name",
        shown(&check.metric)
    );
    cx.warn(Code::MetricSpelling, &stage.check_spot(name, "metric"), message);
    cx.help(format!("did you mean `{meant}`?"));
}

/// Returns the computed metric that is one typo away from an unknown `metric`.
fn misspelled(metric: &str) -> Option<String> {
    let (base, class) = metric.split_at(metric.find(':').unwrap_or(metric.len()));
    if !(5..=32).contains(&base.len()) || KnownMetric::of(metric).is_some() {
        return None;
    }
    let typed = base.to_lowercase().replace('-', "_");
    let averaged = AVERAGED.iter().flat_map(|base| {
        AVERAGES.iter().flat_map(move |how| [format!("{base}_{how}"), format!("{how}_{base}")])
    });
    // `f2_macro` and `recall5` are other metrics, not typos.
    let digits = |text: &str| text.chars().filter(char::is_ascii_digit).collect::<String>();
    let mut known = COMPUTED.iter().chain(AVERAGED).map(|name| (*name).to_owned()).chain(averaged);
    let meant = known.find(|known| {
        strsim::osa_distance(&typed, known) == 1 && digits(known) == digits(&typed)
    })?;
    Some(format!("{meant}{}", shown(class)))
}

fn direction(cx: &mut ReadContext<'_>, stage: &StageDraft, name: &Name, check: &Check) {
    let goal = stage.spans.get(&StagePart::CheckKey(name.clone(), "goal"));
    let metric = shown(&check.metric);
    let is_min = check.goal == Goal::Min;
    let (assumed, opposite) = if is_min { ("lower", "higher") } else { ("higher", "lower") };
    match (KnownMetric::of(&check.metric), goal) {
        (Some(known), Some(span)) if known.lower_is_better != is_min => {
            let message = format!(
                "`goal` says that {assumed} is better, but a {opposite} `{metric}` usually is"
            );
            cx.warn(Code::MetricDirection, span, message);
            cx.help("remove `goal`, or rename the column if it holds something else");
        }
        (None, None) if check.margin.is_some() => {
            let message = format!(
                "check `{name}` has a `margin` but no `goal`, so a {assumed} `{metric}` counts as better"
            );
            cx.warn(Code::MetricDirection, &stage.check_spot(name, "margin"), message);
            cx.help("add `goal: max` if higher is better, or `goal: min` if lower is better");
        }
        _ => {}
    }
}

/// Warns of a margin that was probably meant in another unit.
fn margin_unit(cx: &mut ReadContext<'_>, span: &Range<usize>, margin: f64, metric: &str) {
    let written = cx.source.text.get(span.clone()).unwrap_or("");
    let in_points = written.trim_end_matches(['"', '\'']).ends_with("pt");
    let lowercase = metric.to_lowercase();
    let is_time = lowercase.split(['_', '-', '/', '.']).any(|word| TIME_WORDS.contains(&word));
    if margin >= 1.0 && is_share(metric) {
        let message = format!(
            "a margin of {margin} lets any model pass if `{}` lies between 0 and 1",
            shown(metric)
        );
        cx.warn(Code::MetricUnit, span, message);
        cx.help(format!("for percentage points, write `{margin}pt`"));
    } else if in_points && is_time && margin > 0.0 {
        let message = format!(
            "this margin means {margin} in the unit of `{}`, not a relative change",
            shown(metric)
        );
        cx.warn(Code::MetricUnit, span, message);
        cx.help("write the margin as a plain number in the metric's unit");
    }
}

/// Checks the anchor's one margin against every metric that it applies to.
fn anchor_unit(cx: &mut ReadContext<'_>, span: &Range<usize>, anchor: &Anchor, gate: &Gate) {
    let compared = gate.checks.values().filter(|check| check.margin.is_some());
    let mut metrics = compared.map(|check| check.metric.as_str());
    let Some(first) = metrics.next() else { return };
    let other = metrics.find(|other| *other != first && !(is_share(first) && is_share(other)));
    // A margin of 0 means the same in every unit.
    let Some(other) = other.filter(|_| anchor.margin > 0.0) else {
        return margin_unit(cx, span, anchor.margin, first);
    };
    let message = format!(
        "the anchor's margin of {} applies to both `{}` and `{}`, whose units may differ",
        anchor.margin,
        shown(first),
        shown(other)
    );
    cx.warn(Code::MetricUnit, span, message);
    cx.help(
        "limit one of them with `min` or `max` instead of a `margin`, or check it in another gate",
    );
}
