//! Parses and compares the numbers of files, parameters and expressions.

use std::cmp::Ordering;

/// `i64::MAX + 1`, as a float.
pub(crate) const TWO_POW_63: f64 = 9_223_372_036_854_775_808.0;

/// Parses a finite decimal number, rejecting `inf`, `nan` and overflows such as `1e309`.
pub fn parse_float(text: &str) -> Option<f64> {
    let is_decimal = text.bytes().all(|b| b.is_ascii_digit() || b"+-.eE".contains(&b));
    text.parse::<f64>().ok().filter(|value| is_decimal && value.is_finite())
}

/// Compares an integer with a float exactly, even if the integer has more digits than a float can
/// hold.
pub fn compare_int_to_float(int: i64, float: f64) -> Option<Ordering> {
    if float.is_nan() {
        None
    } else if float >= TWO_POW_63 {
        Some(Ordering::Less)
    } else if float < -TWO_POW_63 {
        Some(Ordering::Greater)
    } else {
        // The float is within the range of `i64`, so its integer part converts exactly.
        let integer_part = float.trunc();
        let by_fraction = 0.0_f64.partial_cmp(&(float - integer_part)).unwrap_or(Ordering::Equal);
        Some(int.cmp(&(integer_part as i64)).then(by_fraction))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ints_compare_with_floats_exactly() {
        assert_eq!(compare_int_to_float(i64::MAX, 9.3e18), Some(Ordering::Less));
        assert_eq!(
            compare_int_to_float(i64::MAX, 9_223_372_036_854_775_808.0),
            Some(Ordering::Less)
        );
        assert_eq!(compare_int_to_float(3, 3.5), Some(Ordering::Less));
        assert_eq!(compare_int_to_float(-3, -3.5), Some(Ordering::Greater));
        assert_eq!(compare_int_to_float(3, 3.0), Some(Ordering::Equal));
        assert_eq!(compare_int_to_float(0, f64::NAN), None);
    }

    #[test]
    fn a7_numbers_are_finite_decimals() {
        assert_eq!(parse_float("1e-5"), Some(1e-5));
        assert_eq!(parse_float("-2.5"), Some(-2.5));
        for bad in ["", "nan", "inf", "-infinity", "1e309", "0x10", "1_000", "e"] {
            assert_eq!(parse_float(bad), None, "{bad:?} was accepted");
        }
    }
}
