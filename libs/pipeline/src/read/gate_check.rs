//! Parses one check of a gate.

use runyard_types::{KnownMetric, Name};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Check, Goal, OnFail};
use crate::number::parse_float;
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::{StageDraft, StagePart};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

/// The allowed values of `method`. The code that evaluates gates implements them.
pub const METHODS: &[&str] = &[
    "wilson",
    "clopper-pearson",
    "newcombe",
    "agresti-min",
    "t",
    "bca",
    "percentile",
    "clustered",
    "order-statistics",
];

/// The default one-sided significance level.
const ALPHA_DEFAULT: f64 = 0.05;

const CHECK: MapShape = MapShape::new("a check", schema::gate::Check::KEYS);

/// Parses a check. `has_baseline` says whether the gate has a baseline model, and `on_fail` is its default.
pub(super) fn read_check(
    cx: &mut ReadContext<'_>,
    name: &Name,
    node: &YamlNode,
    has_baseline: bool,
    on_fail: OnFail,
    draft: &mut StageDraft,
) -> Option<Check> {
    let fields = cx.fields(node, &CHECK)?;
    for &key in CHECK.keys {
        if let Some(node) = fields.get(key) {
            draft.spans.insert(StagePart::CheckKey(name.clone(), key), node.span.clone());
        }
    }

    let help = "name the metric, because the check's name is not the `metric` under `examples`";
    let metric =
        fields.require_implied(cx, "metric", help).and_then(|node| cx.non_blank(node, "`metric`"));
    let stat = match fields.get("stat") {
        Some(node) => read_stat(cx, node)?,
        None => "mean".into(),
    };
    let goal = fields
        .get("goal")
        .and_then(|node| cx.choice(node, "`goal`", &[("max", Goal::Max), ("min", Goal::Min)]));

    let min = fields.get("min").and_then(|node| cx.ratio(node, "`min`"));
    let max = fields.get("max").and_then(|node| cx.ratio(node, "`max`"));
    let goal = goal.unwrap_or_else(|| implied_goal(metric.unwrap_or_default(), min, max));
    let relative = fields.get("margin").and_then(relative_amount);
    let margin = fields.get("margin").and_then(|node| match relative {
        Some(amount) => read_relative_margin(cx, node, amount, goal),
        None => read_margin(cx, node, metric),
    });
    check_bounds(cx, name, fields, has_baseline);
    if let (Some(low), Some(high), Some(node)) = (min, max, fields.get("max"))
        && low > high
    {
        let message = format!("check `{name}`: `min` {low} is greater than `max` {high}");
        cx.error(Code::OutOfRange, &node.span, message);
    }

    let alpha = fields.get("alpha").map_or(Some(ALPHA_DEFAULT), |node| read_alpha(cx, node));
    let on_fail = read_on_fail(cx, fields).unwrap_or(on_fail);
    let method = fields.get("method").and_then(|node| {
        let choices: Vec<_> = METHODS.iter().map(|method| (*method, *method)).collect();
        cx.choice(node, "`method`", &choices)
    });

    let metric = metric?;
    Some(Check {
        metric: metric.to_owned(),
        stat,
        goal,
        min,
        max,
        margin,
        is_relative: relative.is_some(),
        by: fields.get("by").and_then(|node| cx.non_blank(node, "`by`")).map(str::to_owned),
        alpha: alpha?,
        method: method.map(str::to_owned),
        on_fail,
    })
}

/// Parses the `on-fail:` of a gate or a check.
pub(super) fn read_on_fail(cx: &mut ReadContext<'_>, fields: MapFields<'_>) -> Option<OnFail> {
    let node = fields.get("on-fail")?;
    cx.choice(node, "`on-fail`", &[("reject", OnFail::Reject), ("warn", OnFail::Warn)])
}

/// Returns the direction of a check without `goal`.
fn implied_goal(metric: &str, min: Option<f64>, max: Option<f64>) -> Goal {
    let only_max = max.is_some() && min.is_none();
    let lower_is_better =
        KnownMetric::of(metric).map_or(only_max, |properties| properties.lower_is_better);
    if lower_is_better { Goal::Min } else { Goal::Max }
}

/// Rejects a check without any bound, and a margin in a gate without a baseline model.
fn check_bounds(cx: &mut ReadContext<'_>, name: &Name, fields: MapFields<'_>, has_baseline: bool) {
    if ["min", "max", "margin"].iter().all(|key| fields.get(key).is_none()) {
        cx.error(Code::MissingKey, fields.span, format!("check `{name}` has no bound"));
        cx.help("add a `min` or `max`, or a `margin` relative to the baseline model");
    }
    if !has_baseline && let Some(entry) = fields.entry("margin") {
        let message = format!("check `{name}` has a `margin`, but the gate has no baseline model");
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help("set the baseline model with `against:`; it can be left out only if the model is promoted to one alias");
    }
}

/// Parses `stat:`, which is `mean` or a quantile.
fn read_stat(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.text(node, "`stat`")?;
    let quantile = text.strip_prefix('p').and_then(|percentile| percentile.parse::<u8>().ok());
    let quantile = quantile
        .filter(|percentile| (1..=99).contains(percentile) && text == format!("p{percentile}"));
    if text == "mean" || quantile.is_some() {
        return Some(text.to_owned());
    }

    let message = format!("`stat` must be `mean` or a quantile, but it is `{}`", excerpt(text));
    cx.error(Code::OutOfRange, &node.span, message);
    cx.help("use `mean`, or `p1` to `p99`");
    None
}

/// Returns the `5%` of `5% relative`.
fn relative_amount(node: &YamlNode) -> Option<&str> {
    let YamlValue::Text(text) = &node.value else { return None };
    text.strip_suffix("relative").map(str::trim_end)
}

/// Parses the `amount` of a relative margin, and returns it as a share.
fn read_relative_margin(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    amount: &str,
    goal: Goal,
) -> Option<f64> {
    let percent = amount.strip_suffix('%').map(str::trim_end);
    let (message, help) = match percent.and_then(|percent| parse_float(&format!("{percent}e-2"))) {
        Some(share) if share >= 1.0 && goal == Goal::Max => (
            "a relative `margin` of 100% or more allows any loss, because higher counts as better",
            "use a smaller margin, or `goal: min` if lower is better",
        ),
        Some(share) if share > 0.0 => return Some(share),
        _ => (
            "a relative `margin` must be a percentage above 0",
            "write `margin: 5% relative`, or `margin: 0` to require a better model",
        ),
    };
    cx.error(Code::OutOfRange, &node.span, message);
    cx.help(help);
    None
}

/// Parses the absolute `margin:` of a check or of an anchor, which is a gate's fixed second baseline model.
/// `metric` is the one to which it applies, if there is only one.
pub(super) fn read_margin(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    metric: Option<&str>,
) -> Option<f64> {
    if relative_amount(node).is_some() {
        cx.error(
            Code::OutOfRange,
            &node.span,
            "only the `margin` of a gate's check can be relative",
        );
        cx.help("write points such as `3pt`, or a number in the metric's unit");
        return None;
    }
    if let YamlValue::Text(text) = &node.value
        && text.ends_with('%')
    {
        let message = format!(
            "`margin: {}` is ambiguous: it could mean percentage points or a relative change",
            excerpt(text)
        );
        cx.error(Code::OutOfRange, &node.span, message);
        let is_error = |it: KnownMetric| it.lower_is_better && !it.is_share;
        let number = excerpt(text.trim_end_matches('%').trim_end());
        cx.help(match metric {
            Some(name) if KnownMetric::of(name).is_some_and(is_error) => {
                format!("write `{number}% relative`, or how much `{}` may grow, as a number in its own unit", excerpt(name))
            }
            Some(_) => format!("write `{number}pt` for percentage points, or `{number}% relative`"),
            None => format!("use percentage points: `{number}pt`"),
        });
        return None;
    }

    let margin = cx.ratio(node, "`margin`")?;
    if margin < 0.0 {
        cx.error(Code::OutOfRange, &node.span, "`margin` must not be negative");
        cx.help("the margin is how much worse the candidate may be; 0 requires it to be better");
        return None;
    }

    // Adding 0.0 normalizes -0, which would serialize differently in canonical JSON.
    Some(margin + 0.0)
}

fn read_alpha(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<f64> {
    let alpha = cx.ratio(node, "`alpha`")?;
    if alpha > 0.0 && alpha < 0.5 {
        return Some(alpha);
    }
    cx.error(Code::OutOfRange, &node.span, "`alpha` must be greater than 0 and less than 0.5");
    None
}
