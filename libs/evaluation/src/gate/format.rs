//! Formats numbers for display: proportions as percentages or points, other numbers with four
//! digits. `is_share` marks a proportion. The anchor is a gate's fixed reference version.

use super::record::{CheckRecord, ConditionKind, ConditionRecord};
use super::spec::Goal;

/// Names the model that a condition compares the candidate with; `None` for an absolute bound.
pub(crate) fn baseline_role(condition: &ConditionRecord) -> Option<&'static str> {
    match condition.kind {
        ConditionKind::Min | ConditionKind::Max => None,
        ConditionKind::Margin if condition.is_against_stage => Some("baseline"),
        ConditionKind::Margin => Some("champion"),
        ConditionKind::AnchorMargin => Some("anchor"),
    }
}

/// Formats a number in the unit of a condition's estimate: a value, or a difference.
pub(crate) fn estimate(number: f64, condition: &ConditionRecord) -> String {
    match baseline_role(condition) {
        Some(_) => difference(number, condition.is_share),
        None => value(number, condition.is_share),
    }
}

/// Formats a condition's confidence interval; `None` if no method gave one.
pub(crate) fn interval(condition: &ConditionRecord) -> Option<String> {
    let show = |end: Option<f64>| end.map(|number| estimate(number, condition));
    match (show(condition.low), show(condition.high)) {
        (Some(low), Some(high)) => Some(format!("{low} to {high}")),
        (Some(low), None) => Some(format!("{low} or more")),
        (None, Some(high)) => Some(format!("{high} or less")),
        (None, None) => condition.method.as_ref().map(|_| "unbounded".to_owned()),
    }
}

/// Returns the words that follow an estimate over several seeds, or nothing for one seed.
pub(crate) fn over_seeds(condition: &ConditionRecord) -> String {
    let Some(seeds) = &condition.seeds else { return String::new() };
    match (seeds.candidate.len(), seeds.baseline.len()) {
        (count, other) if other == 0 || other == count => format!(" over {count} seeds"),
        (count, other) => {
            let noun = if count == 1 { "seed" } else { "seeds" };
            let baseline = baseline_role(condition).unwrap_or_default();
            format!(" over {count} {noun} (the {baseline} has {other})")
        }
    }
}

/// Formats a condition's bound with its key in the pipeline file, such as `min 80.00 %`.
pub(crate) fn bound(condition: &ConditionRecord) -> String {
    let key = match condition.kind {
        ConditionKind::Min => "min",
        ConditionKind::Max => "max",
        ConditionKind::Margin | ConditionKind::AnchorMargin => "margin",
    };
    format!("{key} {}", bound_value(condition))
}

/// Formats a condition's bound without its key.
pub(crate) fn bound_value(condition: &ConditionRecord) -> String {
    match (condition.relative_margin, condition.is_share, baseline_role(condition)) {
        (Some(share), ..) => relative(share),
        (None, true, None) => value(condition.bound, true),
        (None, true, Some(_)) => magnitude(condition.bound, true),
        (None, false, _) => trim_zeros(four_digits(condition.bound)),
    }
}

/// Formats a share of the baseline model's value, such as `5 % relative`.
pub(crate) fn relative(share: f64) -> String {
    format!("{} % relative", trim_zeros(four_digits(share * 100.0)))
}

/// Formats the counts of a checklist.
pub(crate) fn checklist([passed, all]: [u64; 2]) -> String {
    format!("{passed} of {all} examples pass")
}

/// Returns the words that follow a difference if its direction is only assumed, and otherwise nothing.
pub(crate) fn assumption(check: &CheckRecord, condition: &ConditionRecord) -> &'static str {
    let is_difference = baseline_role(condition).is_some() && condition.estimate.is_some();
    match (check.is_goal_assumed && is_difference, check.goal) {
        (false, _) => "",
        (true, Goal::Max) => ", assuming that higher is better",
        (true, Goal::Min) => ", assuming that lower is better",
    }
}

/// Formats a confidence level, such as `90 %` or `99.8 %`.
pub(crate) fn level(level: f64) -> String {
    format!("{} %", trim_zeros(format!("{:.4}", level * 100.0)))
}

/// Formats two scores of one example, with all digits if rounding would hide their difference.
pub(crate) fn scores(scores: [Option<f64>; 2]) -> [String; 2] {
    let format_both = |format: fn(f64) -> String| {
        scores.map(|score| score.map_or_else(|| "no answer".to_owned(), format))
    };
    let rounded = format_both(|score| trim_zeros(four_digits(score)));
    if rounded[0] == rounded[1] { format_both(|score| format!("{score:?}")) } else { rounded }
}

/// Removes the trailing zeros of a decimal fraction.
fn trim_zeros(number: String) -> String {
    if !number.contains('.') || number.contains('e') {
        return number;
    }
    number.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats a metric value.
pub(crate) fn value(number: f64, is_share: bool) -> String {
    if is_share { format!("{:.2} %", number * 100.0) } else { four_digits(number) }
}

/// Formats a signed difference.
pub(crate) fn difference(number: f64, is_share: bool) -> String {
    let sign = if number > 0.0 { "+" } else { "" };
    if is_share {
        format!("{sign}{:.2} pt", number * 100.0)
    } else {
        format!("{sign}{}", four_digits(number))
    }
}

/// Formats a margin or another unsigned magnitude.
pub(crate) fn magnitude(number: f64, is_share: bool) -> String {
    if is_share { format!("{:.2} pt", number * 100.0) } else { four_digits(number) }
}

/// Formats an estimate of which only two digits are known.
pub(crate) fn roughly(number: f64) -> String {
    trim_zeros(four_digits(format!("{number:.1e}").parse().unwrap_or(number)))
}

/// Formats a p-value.
pub(crate) fn p_value(number: f64) -> String {
    if number < 0.0001 { "p < 0.0001".to_owned() } else { format!("p = {number:.4}") }
}

/// Formats a number with about four significant digits, using an exponent only for very small
/// values.
fn four_digits(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "unbounded" } else { "-unbounded" }.to_owned();
    }

    let magnitude = number.abs();
    let decimals = match magnitude {
        _ if magnitude >= 1000.0 => 0,
        _ if magnitude >= 100.0 => 1,
        _ if magnitude >= 10.0 => 2,
        _ if magnitude >= 1.0 => 3,
        _ if magnitude >= 0.001 => 5,
        _ if magnitude == 0.0 => 0,
        _ => return format!("{number:.3e}"),
    };
    format!("{number:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures() {
        assert_eq!(value(0.9511, true), "95.11 %");
        assert_eq!(difference(-0.0879, true), "-8.79 pt");
        assert_eq!(difference(0.004, true), "+0.40 pt");
        assert_eq!(value(28.4567, false), "28.46");
        assert_eq!(difference(-0.00001234, false), "-1.234e-5");
        assert_eq!([level(0.9), level(0.998)], ["90 %", "99.8 %"]);
        assert_eq!(scores([Some(100.0), None]), ["100", "no answer"]);
        assert_eq!(scores([Some(0.25), Some(0.250_000_1)]), ["0.25", "0.2500001"]);
        assert_eq!(p_value(1e-9), "p < 0.0001");
    }
}
