//! Thins the lines of a series that has outgrown [`SERIES_FULL_BYTES`].
//!
//! Of each *window* of input, a curve keeps its first, last, lowest and highest point, and its first
//! that is not finite. Windows double as the series grows, so its size is logarithmic in the input.

use std::collections::BTreeMap;

use runyard_evaluation::metrics::{CURVES_MAX, Lines, SKIPPED_KEY};

use super::point::{curve_fields, write_line};

/// Bytes of a worker's metrics that are stored in full.
pub(crate) const SERIES_FULL_BYTES: u64 = 256 << 20;
const FIRST_WINDOW_BYTES: u64 = 256 << 10;
/// Bytes of thinned lines after which the window doubles.
const DOUBLING_BYTES: u64 = 2 << 20;

/// The points that the current window keeps, by metric and source.
#[derive(Debug, Default)]
pub(crate) struct SeriesThinner {
    lines: Lines,
    input_bytes: u64,
    curves: BTreeMap<(String, String), [WindowPoint; 5]>,
}

#[derive(Debug, Clone, Copy)]
struct WindowPoint {
    /// The position among its curve's points in the window.
    index: u64,
    step: Option<i64>,
    at_ms: u64,
    value: f64,
}

impl SeriesThinner {
    /// Adds input that was read at `read_ms` to the window.
    pub(crate) fn push(&mut self, bytes: &[u8], read_ms: u64) {
        self.input_bytes += bytes.len() as u64;
        self.lines.push(bytes, |line| {
            let at_ms = line.at_ms.unwrap_or(read_ms);
            for (name, value) in line.values {
                let key = (name, line.source.clone());
                let point = WindowPoint { index: 0, step: line.step, at_ms, value };
                if let Some(kept) = self.curves.get_mut(&key) {
                    add_point(kept, point);
                } else if self.curves.len() < CURVES_MAX {
                    self.curves.insert(key, [point; 5]);
                }
            }
        });
    }

    /// Returns whether the window is full, in a series that has `series_bytes` so far.
    pub(crate) fn is_full(&self, series_bytes: u64) -> bool {
        let doublings = series_bytes.saturating_sub(SERIES_FULL_BYTES) / DOUBLING_BYTES;
        self.input_bytes >> doublings.min(63) >= FIRST_WINDOW_BYTES
    }

    /// Ends the window, and returns the lines of its points.
    pub(crate) fn take_lines(&mut self) -> Vec<u8> {
        self.input_bytes = 0;
        // The full part of the series may end inside a line.
        let mut out = if self.curves.is_empty() { Vec::new() } else { vec![b'\n'] };
        for ((name, source), mut kept) in std::mem::take(&mut self.curves) {
            kept.sort_by_key(|point| point.index);
            let mut next_index = 0;
            for WindowPoint { index, step, at_ms, value } in kept {
                // One point may be kept for several reasons.
                let Some(skipped) = index.checked_sub(next_index) else { continue };
                next_index = index + 1;
                let fields =
                    format!(r#"{},"{SKIPPED_KEY}":{skipped}"#, curve_fields(step, &source));
                write_line(&name, value, at_ms, &fields, &mut out);
            }
        }
        out
    }
}

fn add_point(kept: &mut [WindowPoint; 5], point: WindowPoint) {
    let [_first, lowest, highest, non_finite, last] = kept;
    *last = WindowPoint { index: last.index + 1, ..point };
    if point.value.is_finite() {
        if !lowest.value.is_finite() || point.value < lowest.value {
            *lowest = *last;
        }
        if !highest.value.is_finite() || point.value > highest.value {
            *highest = *last;
        }
    } else if non_finite.value.is_finite() {
        *non_finite = *last;
    }
}
