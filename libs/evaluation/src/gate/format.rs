//! Formats numbers for display: proportions as percentages or points, other numbers with four
//! digits.

use super::record::{ConditionKind, ConditionRecord};

/// Names the model that a condition compares the candidate with; `None` for an absolute bound.
pub(crate) fn baseline(kind: ConditionKind) -> Option<&'static str> {
    match kind {
        ConditionKind::Min | ConditionKind::Max => None,
        ConditionKind::Margin => Some("champion"),
        ConditionKind::AnchorMargin => Some("anchor"),
    }
}

/// Formats a number in the unit of a condition's estimate: a value, or a difference.
pub(crate) fn estimate(number: f64, condition: &ConditionRecord) -> String {
    match baseline(condition.kind) {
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

/// Formats a condition's bound with its key in the pipeline file, such as `min 80.00 %`.
pub(crate) fn bound(condition: &ConditionRecord) -> String {
    let (bound, is_share) = (condition.bound, condition.is_share);
    match condition.kind {
        ConditionKind::Min => format!("min {}", value(bound, is_share)),
        ConditionKind::Max => format!("max {}", value(bound, is_share)),
        ConditionKind::Margin | ConditionKind::AnchorMargin => {
            format!("margin {}", size(bound, is_share))
        }
    }
}

/// Formats a metric value.
pub(crate) fn value(number: f64, is_share: bool) -> String {
    if is_share { format!("{:.2} %", number * 100.0) } else { plain(number) }
}

/// Formats a signed difference.
pub(crate) fn difference(number: f64, is_share: bool) -> String {
    let sign = if number > 0.0 { "+" } else { "" };
    if is_share {
        format!("{sign}{:.2} pt", number * 100.0)
    } else {
        format!("{sign}{}", plain(number))
    }
}

/// Formats a margin or another unsigned magnitude.
pub(crate) fn size(number: f64, is_share: bool) -> String {
    if is_share { format!("{:.2} pt", number * 100.0) } else { plain(number) }
}

/// Formats a p-value.
pub(crate) fn p(number: f64) -> String {
    if number < 0.0001 { "p < 0.0001".to_owned() } else { format!("p = {number:.4}") }
}

/// Formats a number with about four significant digits, using an exponent only for very small
/// values.
fn plain(number: f64) -> String {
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
        assert_eq!(p(1e-9), "p < 0.0001");
    }
}
