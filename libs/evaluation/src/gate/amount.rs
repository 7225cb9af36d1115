//! Parses margins and bounds written as plain numbers, percentage points or percentages.

/// The error returned when a margin or bound cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid amount `{0}`; expected a number, points or a percentage, such as `1pt` or `1%` (0.01)"
)]
pub struct AmountError(pub String);

/// Parses a margin or bound: `0.02`, `2pt` and `2%` all give 0.02. A plain number is in the
/// metric's own unit.
pub fn parse_amount(text: &str) -> Result<f64, AmountError> {
    let invalid = || AmountError(text.to_owned());
    let text = text.trim();
    let points = text.strip_suffix("pt").or_else(|| text.strip_suffix('%'));
    let (digits, divisor) = points.map_or((text, 1.0), |digits| (digits.trim_end(), 100.0));

    // Divide by 100 so that `2pt` is exactly the same float as `0.02`; multiplying by 0.01 can
    // round differently.
    let amount = digits.parse::<f64>().map_err(|_| invalid())? / divisor;
    if amount.is_finite() { Ok(amount) } else { Err(invalid()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amount_parses_points_percentages_and_plain_numbers() {
        assert_eq!(parse_amount("2pt"), Ok(0.02));
        assert_eq!(parse_amount("0.5 %"), Ok(0.005));
        assert_eq!(parse_amount("30"), Ok(30.0));
        for bad in ["", "pt", "inf", "NaN", "2pts", "1e999"] {
            assert!(parse_amount(bad).is_err(), "{bad}");
        }
    }
}
