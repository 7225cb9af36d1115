//! Exponential decay in integer arithmetic, which gives the same result on every machine.

use runyard_types::DurationMs;

/// The time after which past use counts half for fair share.
pub const USAGE_HALF_LIFE: DurationMs = DurationMs(24 * 3_600_000);

/// Fixed-point numbers have this many fractional bits.
const FRACTION_BITS: u32 = 62;
const ONE: u64 = 1 << FRACTION_BITS;
/// The natural logarithm of 2, in fixed point.
const LN_2: u64 = 3_196_577_161_300_663_915;
/// The decay rate per millisecond, in fixed point.
const RATE: u64 = LN_2 / USAGE_HALF_LIFE.0;

/// Returns what remains of `amount` after `age`, rounded down.
pub(crate) fn decayed(amount: u64, age: DurationMs) -> u64 {
    multiply(amount, remaining_fraction(age))
}

/// Returns the decayed length in milliseconds of a period that lasted `length` and ends now. It is
/// nearly `length` for a short period, and never more than 1.44 half-lives.
pub(crate) fn decayed_length_ms(length: DurationMs) -> u64 {
    (ONE - remaining_fraction(length) + RATE / 2) / RATE
}

/// Returns 2^(-age / half-life) in fixed point.
fn remaining_fraction(age: DurationMs) -> u64 {
    let halvings = age.0 / USAGE_HALF_LIFE.0;
    if halvings > u64::from(FRACTION_BITS) {
        return 0;
    }

    // The Taylor series of e^-x. With x below ln 2 the terms shrink, so all sums stay within 0..=1.
    let x = age.0 % USAGE_HALF_LIFE.0 * RATE;
    let mut sum = ONE;
    let mut term = x;
    let mut n = 1_u64;
    while term > 0 {
        sum = if n % 2 == 1 { sum - term } else { sum + term };
        n += 1;
        term = multiply(term, x) / n;
    }

    sum >> halvings
}

/// Multiplies `value` by a fixed-point `fraction` of at most 1.
fn multiply(value: u64, fraction: u64) -> u64 {
    u64::try_from((u128::from(value) * u128::from(fraction)) >> FRACTION_BITS).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = USAGE_HALF_LIFE.0;

    #[test]
    fn decay_agrees_with_floating_point() {
        let amount = 1_000_000_000_u64;
        for age in [0, 1, 999, DAY / 3, DAY - 1, DAY, DAY + 1, 7 * DAY + 12_345, 70 * DAY] {
            let fraction = 0.5_f64.powf(age as f64 / DAY as f64);
            let remaining = decayed(amount, DurationMs(age)) as f64;
            assert!((remaining - amount as f64 * fraction).abs() <= 1.5, "{age}: {remaining}");
            let length = decayed_length_ms(DurationMs(age)) as f64;
            let exact = (1.0 - fraction) * DAY as f64 / std::f64::consts::LN_2;
            assert!((length - exact).abs() <= 1.0, "{age}: {length} against {exact}");
        }
    }

    #[test]
    fn extreme_values_do_not_overflow() {
        assert_eq!(decayed(u64::MAX, DurationMs(0)), u64::MAX);
        assert_eq!(decayed(u64::MAX, DurationMs(u64::MAX)), 0);
        assert_eq!(decayed_length_ms(DurationMs(u64::MAX)), 124_648_852);
    }
}
