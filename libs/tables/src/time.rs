//! Reads times as databases, warehouses and spreadsheets export them. Without an offset, they are UTC.

use std::ops::Range;

/// The years 2000 to 2099 in a spreadsheet, which counts days from the end of 1899.
const SERIAL_DAYS: Range<f64> = 36_526.0..73_051.0;
const SERIAL_DAY_OF_1970: f64 = 25_569.0;

/// Finds the one order of day and month that fits all dates of a table.
#[derive(Debug, Clone, Copy, Default)]
pub struct DateOrder {
    needs_day_first: bool,
    needs_month_first: bool,
}

impl DateOrder {
    /// Adds the [`time_readings`] of a cell.
    pub fn add(&mut self, [month_first, day_first]: [Option<u64>; 2]) {
        self.needs_day_first |= month_first.is_none();
        self.needs_month_first |= day_first.is_none();
    }

    /// Returns `None` if both orders fit, or neither.
    pub fn is_day_first(self) -> Option<bool> {
        (self.needs_day_first != self.needs_month_first).then_some(self.needs_day_first)
    }
}

/// Returns a time in milliseconds since 1970.
///
/// # Errors
/// Fails if the time is invalid, or its day and month are ambiguous. The message completes a
/// sentence about the cell.
pub fn parse_time_ms(text: &str) -> Result<u64, &'static str> {
    match time_readings(text)? {
        [Some(time_ms), None] | [None, Some(time_ms)] => Ok(time_ms),
        [Some(time_ms), Some(other)] if time_ms == other => Ok(time_ms),
        _ => Err("may start with the day or the month; write it like 2026-05-31"),
    }
}

/// Returns the milliseconds since 1970 if `01/02/2026` starts with the month, and if it starts with
/// the day. At least one is set, and for other notations both are the same.
///
/// # Errors
/// Fails if the time is invalid. The message completes a sentence about the cell.
pub fn time_readings(text: &str) -> Result<[Option<u64>; 2], &'static str> {
    let text = text.trim();
    let text = text.strip_suffix(" UTC").unwrap_or(text);
    let readings = match text.parse().map_or_else(|_| iso_time_ms(text), numeric_time_ms) {
        Some(time_ms) => [Some(time_ms); 2],
        None => [false, true].map(|is_day_first| iso_time_ms(&to_iso(text, is_day_first)?)),
    };
    if readings == [None, None] {
        return Err("is not a time; write it like 2026-05-31 or 2026-05-31T14:00:00Z");
    }
    Ok(readings)
}

/// Reads a spreadsheet's days, or Unix seconds, milliseconds, microseconds or nanoseconds. From 2001
/// to 2286, the number of digits determines the unit.
fn numeric_time_ms(number: f64) -> Option<u64> {
    if SERIAL_DAYS.contains(&number) {
        return Some(((number - SERIAL_DAY_OF_1970) * 86_400.0).round() as u64 * 1000);
    }
    let candidates = [number * 1e3, number, number / 1e3, number / 1e6];
    let time_ms = candidates.into_iter().find(|time_ms| (1e12..1e13).contains(time_ms))?;
    Some(time_ms.round() as u64)
}

fn iso_time_ms(text: &str) -> Option<u64> {
    let instant = text.parse::<jiff::Timestamp>().or_else(|_| {
        let time: jiff::civil::DateTime = text.parse()?;
        jiff::tz::Offset::UTC.to_timestamp(time)
    });
    u64::try_from(instant.ok()?.as_millisecond()).ok()
}

/// Rewrites `DATE [TIME [AM|PM] [OFFSET]]` in ISO 8601, without checking the ranges.
fn to_iso(text: &str, is_day_first: bool) -> Option<String> {
    let mut words = text.split(|it: char| it.is_whitespace() || it == 'T').peekable();
    let date = words.next()?.trim_end_matches(',');
    let parts: Vec<&str> = date.split(['-', '/', '.']).collect();
    let [year, month, day] = match parts[..] {
        [year, month, day] if year.len() == 4 => [year, month, day],
        [day, month, year] if is_day_first || date.contains('.') => [year, month, day],
        [month, day, year] => [year, month, day],
        _ => return None,
    };

    let (hour, rest) = words.next().unwrap_or("0:00").split_once(':')?;
    let mut hour: u8 = hour.parse().ok()?;
    if let Some(half) = words.next_if(|it| hour <= 12 && matches!(*it, "AM" | "PM" | "am" | "pm")) {
        hour = hour % 12 + if half.eq_ignore_ascii_case("pm") { 12 } else { 0 };
    }
    let offset = words.next_if(|word| word.starts_with(['+', '-', 'Z'])).unwrap_or_default();
    (year.len() == 4 && words.next().is_none())
        .then(|| format!("{year}-{month:0>2}-{day:0>2}T{hour:02}:{rest}{offset}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exported_notations_give_the_same_time() {
        for text in [
            "2023-11-14T22:13:20Z",
            "2023-11-14 22:13:20",
            "2023-11-14 22:13:20 UTC",
            "2023-11-14 23:13:20+01",
            "2023-11-14 14:13:20.000 -0800",
            "2023-11-14 22:13:20.000 Z",
            "2023-11-15 3:43:20.0000000 +05:30",
            "2023/11/14 22:13:20",
            "11/14/2023 10:13:20 PM",
            "14/11/2023, 22:13:20",
            "14.11.2023 22:13:20",
            "45244.92592593",
            "1700000000",
            "1700000000000",
            "1700000000000000000",
        ] {
            assert_eq!(parse_time_ms(text), Ok(1_700_000_000_000), "{text}");
        }
        for text in ["1970-01-02", "2.1.1970", "1970/1/2 12:00 AM"] {
            assert_eq!(parse_time_ms(text), Ok(86_400_000), "{text}");
        }
    }

    #[test]
    fn unclear_times_are_refused() {
        for text in [
            "01/02/2024",
            "12/31/24",
            "2024-01-02 10:00 CST",
            "2024-01-02 13:00 AM",
            "20240102",
            "1969-01-01",
            "inf",
            "",
        ] {
            assert!(parse_time_ms(text).is_err(), "{text}");
        }
    }
}
