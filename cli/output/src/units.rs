//! Formats quantities for humans: ages, durations, sizes, money and timestamps.

use std::collections::BTreeMap;

use runyard_types::{ByteSize, CpuMilli, DurationMs};

/// Formats an age in a single unit: `5s`, `12m`, `3h`, `8d`. Empty if `then_ms` is 0, meaning
/// never.
pub fn age(now_ms: u64, then_ms: u64) -> String {
    if then_ms == 0 {
        return String::new();
    }

    let seconds = now_ms.saturating_sub(then_ms) / 1000;
    match seconds {
        0..=119 => format!("{seconds}s"),
        120..=7_199 => format!("{}m", seconds / 60),
        7_200..=172_799 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Formats the duration between two timestamps. An `end_ms` of 0 means that it is still running.
pub fn duration(now_ms: u64, start_ms: u64, end_ms: u64) -> String {
    if start_ms == 0 {
        return String::new();
    }
    let end = if end_ms == 0 { now_ms } else { end_ms };
    DurationMs(end.saturating_sub(start_ms)).to_string()
}

/// Formats a count with its noun: `1 file`, `2 files`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a size: `1.5 GB`.
pub fn bytes(count: u64) -> String {
    ByteSize(count).to_string()
}

/// Formats thousandths of a CPU as a decimal: `2.5`.
pub fn cpus(milli: u64) -> String {
    CpuMilli(milli).to_string()
}

/// Formats thousandths of a GPU as a decimal: `0.25`.
pub fn gpu_amount(thousandths: u64) -> String {
    runyard_types::GpuMilli(thousandths).to_string()
}

/// Formats energy in J, kJ or kWh.
pub fn energy(joules: f64) -> String {
    const KWH: f64 = 3_600_000.0;
    match joules {
        ..1_000.0 => format!("{joules:.0} J"),
        ..KWH => format!("{:.0} kJ", joules / 1_000.0),
        _ => format!("{:.1} kWh", joules / KWH),
    }
}

/// Formats amounts, given in millionths per currency, as `8.06 EUR`. Returns `None` if there are
/// none.
pub fn format_money(micros: &BTreeMap<String, u64>) -> Option<String> {
    let format_amount =
        |(currency, micros): (&String, &u64)| match micros.saturating_add(5_000) / 10_000 {
            0 => format!("<0.01 {currency}"),
            cents => format!("{}.{:02} {currency}", cents / 100, cents % 100),
        };
    let amounts: Vec<String> = micros.iter().map(format_amount).collect();
    (!amounts.is_empty()).then(|| amounts.join(" + "))
}

/// Formats a ratio as a percentage: `93%`.
pub fn percent(ratio: f64) -> String {
    format!("{:.0}%", ratio * 100.0)
}

/// Formats a metric value with four significant digits and no trailing zeros.
pub fn number(value: f64) -> String {
    if value == 0.0 || !value.is_finite() {
        return format!("{value}");
    }
    let magnitude = value.abs().log10().floor();
    if !(-4.0..9.0).contains(&magnitude) {
        return format!("{value:.3e}");
    }

    // The magnitude is above -5, so nine decimals are enough.
    let decimals = (3.0 - magnitude).clamp(0.0, 9.0) as usize;
    let text = format!("{value:.decimals$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

/// Formats a timestamp as RFC 3339 in UTC, to the millisecond. Empty for 0, meaning never.
pub fn time(at_ms: u64) -> String {
    if at_ms == 0 {
        return String::new();
    }
    match std::time::UNIX_EPOCH.checked_add(std::time::Duration::from_millis(at_ms)) {
        // humantime cannot format years after 9999.
        Some(timestamp) if at_ms < 253_402_300_800_000 => {
            humantime::format_rfc3339_millis(timestamp).to_string()
        }
        _ => format!("{at_ms}ms"),
    }
}

/// Formats a timestamp to the minute, for tables: `2026-12-25 02:00Z`.
pub fn time_to_minute(at_ms: u64) -> String {
    let text = time(at_ms);
    match text.get(..16) {
        Some(minute) if text.ends_with('Z') => format!("{}Z", minute.replace('T', " ")),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_keep_one_unit() {
        assert_eq!(age(10_000, 5_000), "5s");
        assert_eq!(age(600_000, 0), "");
        assert_eq!(age(1_000 + 300_000, 1_000), "5m");
        assert_eq!(age(90_000_000_000, 1), "1041d");
        assert_eq!(age(1, 500), "0s", "a clock behind the coordinator's");
    }

    #[test]
    fn numbers_keep_four_digits() {
        for (value, text) in [
            (0.0, "0"),
            (0.91234567, "0.9123"),
            (12.0, "12"),
            (123_456.0, "123456"),
            (-0.05, "-0.05"),
            (1e-7, "1.000e-7"),
            (f64::NAN, "NaN"),
        ] {
            assert_eq!(number(value), text);
        }
    }

    #[test]
    fn money_is_rounded_to_cents() {
        let format_amounts = |all: &[(&str, u64)]| {
            format_money(
                &all.iter().map(|(currency, micros)| ((*currency).to_owned(), *micros)).collect(),
            )
        };
        assert_eq!(format_amounts(&[]), None);
        assert_eq!(format_amounts(&[("EUR", 8_064_999)]).as_deref(), Some("8.06 EUR"));
        assert_eq!(format_amounts(&[("EUR", 4_999)]).as_deref(), Some("<0.01 EUR"));
        let both = format_amounts(&[("EUR", 1_995_000), ("USD", 12_000_000)]);
        assert_eq!(both.as_deref(), Some("2.00 EUR + 12.00 USD"));
    }

    #[test]
    fn instants_never_panic() {
        assert_eq!(time(1_700_000_000_123), "2023-11-14T22:13:20.123Z");
        assert_eq!(time(u64::MAX), format!("{}ms", u64::MAX));
        assert_eq!(time_to_minute(1_700_000_000_123), "2023-11-14 22:13Z");
        assert_eq!((time_to_minute(0), time_to_minute(u64::MAX)), (String::new(), time(u64::MAX)));
    }
}
