//! Draws overlaid curves with characters.
//!
//! With colours, or for a single curve, a character is a Braille pattern of 2 × 4 dots. Otherwise
//! it is the marker of the curve that was drawn there last.

use anstyle::{AnsiColor, Style};
use runyard_output::{RenderOptions, number};
use runyard_proto::v1::MetricCurve;

const ROWS: usize = 12;
const WIDTH_DEFAULT: usize = 80;
const WIDTH_MAX: usize = 120;
const COLUMNS_MIN: usize = 16;
const MARKERS: [char; 6] = ['*', 'o', '+', 'x', '#', '='];
const COLORS: [AnsiColor; CURVES_MAX] = [
    AnsiColor::Cyan,
    AnsiColor::Yellow,
    AnsiColor::Magenta,
    AnsiColor::Green,
    AnsiColor::Red,
    AnsiColor::Blue,
];
/// Maximum number of curves that a reader can tell apart.
pub(super) const CURVES_MAX: usize = MARKERS.len();
/// The bit of each dot in a Braille character, by row and column.
const DOTS: [[u8; 2]; 4] = [[0x01, 0x08], [0x02, 0x10], [0x04, 0x20], [0x40, 0x80]];

/// Draws up to [`CURVES_MAX`] labelled curves by step, with axes and a legend. Returns `None` if no
/// value is finite. The labels must be safe to print.
pub(super) fn draw(curves: &[(String, &MetricCurve)], options: &RenderOptions) -> Option<String> {
    let curves = &curves[..curves.len().min(CURVES_MAX)];
    let values =
        || curves.iter().flat_map(|(_, curve)| &curve.values).filter(|value| value.is_finite());
    let steps = || curves.iter().flat_map(|(_, curve)| &curve.steps).copied();
    let (low, high) = (values().copied().reduce(f64::min)?, values().copied().reduce(f64::max)?);
    let (first_step, last_step) = (steps().min()?, steps().max()?);

    let (top, bottom) = (number(high), number(low));
    let margin = top.len().max(bottom.len());
    let width = options.width.map_or(WIDTH_DEFAULT, usize::from).min(WIDTH_MAX);
    let columns = width.saturating_sub(margin + 2).max(COLUMNS_MIN);
    let mut canvas = DotCanvas { columns, cells: vec![(0, 0); columns * ROWS] };
    for (index, (_, curve)) in curves.iter().enumerate() {
        let mut previous = None;
        for (step, value) in curve.steps.iter().zip(&curve.values) {
            let dot = value.is_finite().then(|| {
                let x = scaled(*step as f64, first_step as f64, last_step as f64, 2 * columns);
                (x, scaled(*value, high, low, 4 * ROWS))
            });
            if let Some(dot) = dot {
                canvas.line(previous.unwrap_or(dot), dot, index);
            }
            previous = dot;
        }
    }

    let is_braille = options.color || curves.len() == 1;
    let paint = |index: usize, dots: u8| {
        let braille = char::from_u32(0x2800 + u32::from(dots)).unwrap_or('?');
        let style = if options.color {
            Style::new().fg_color(Some(COLORS[index].into()))
        } else {
            Style::new()
        };
        match dots {
            0 => " ".to_owned(),
            _ => format!("{style}{}{style:#}", if is_braille { braille } else { MARKERS[index] }),
        }
    };

    let mut lines = Vec::new();
    for (row, cells) in canvas.cells.chunks(columns).enumerate() {
        let (label, axis) = match row {
            0 => (top.as_str(), '┤'),
            _ if row == ROWS - 1 => (bottom.as_str(), '┤'),
            _ => ("", '│'),
        };
        let cells: String = cells.iter().map(|(dots, index)| paint(*index, *dots)).collect();
        lines.push(format!("{label:>margin$} {axis}{}", cells.trim_end()));
    }

    let (first_step, last_step) = (format!("step {first_step}"), last_step.to_string());
    let remaining_width = columns.saturating_sub(first_step.len() + 1);
    lines.push(format!("{:margin$} └{}", "", "─".repeat(columns)));
    lines.push(format!("{:margin$}  {first_step} {last_step:>remaining_width$}", ""));
    let horizontal_bar_dots = 0x36;
    for (index, (label, _)) in curves.iter().enumerate() {
        lines.push(format!("{:margin$}  {} {label}", "", paint(index, horizontal_bar_dots)));
    }
    Some(lines.join("\n") + "\n")
}

/// Maps `value` to a position in `0..dots` on an axis that runs from `from` to `to`.
fn scaled(value: f64, from: f64, to: f64, dots: usize) -> usize {
    // Halve the values so that the range between two extremes does not overflow.
    let span = to / 2.0 - from / 2.0;
    let ratio = if span == 0.0 { 0.5 } else { (value / 2.0 - from / 2.0) / span };
    ((ratio * (dots - 1) as f64).round() as usize).min(dots - 1)
}

struct DotCanvas {
    columns: usize,
    /// Each character's dots, and the last curve that has one there.
    cells: Vec<(u8, usize)>,
}

impl DotCanvas {
    /// Draws a line of the curve with index `curve` between two `(x, y)` dot positions.
    fn line(&mut self, from: (usize, usize), to: (usize, usize), curve: usize) {
        let length = from.0.abs_diff(to.0).max(from.1.abs_diff(to.1)).max(1);
        for i in 0..=length {
            let interpolate =
                |from: usize, to: usize| (from * (length - i) + to * i + length / 2) / length;
            let (x, y) = (interpolate(from.0, to.0), interpolate(from.1, to.1));
            let (dots, owner) = &mut self.cells[y / 4 * self.columns + x / 2];
            // A character has one colour, so it shows one curve.
            let existing_dots = if *owner == curve { *dots } else { 0 };
            *dots = existing_dots | DOTS[y % 4][x % 2];
            *owner = curve;
        }
    }
}
