//! Turns decimal commas into points, in the columns where a comma can mean nothing else.

use super::header::Header;
use crate::error::{TableError, quote_cell, shorten};
use crate::input::Purpose;
use crate::output::Output;
use crate::report::Note;
use crate::sink::ColumnRole;

/// How a cell is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// `12`, or a missing value.
    Neutral,
    /// `1,5`.
    Comma,
    /// `1,500`, where the comma may separate thousands.
    CommaOrThousands,
    /// `1.5`.
    Point,
    /// `1.500`.
    PointOrThousands,
    /// `1.234,5`, `1,2,3` or `007,1`.
    GroupedDigits,
    Text,
}

impl Shape {
    fn of(text: &str) -> Self {
        let text = text.trim();
        let number = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (integer_part, rest) =
            number.split_at(number.bytes().take_while(u8::is_ascii_digit).count());
        if rest.is_empty()
            || ["NA", "N/A", "NaN", "null", "None", "inf"]
                .iter()
                .any(|word| word.eq_ignore_ascii_case(number))
        {
            return Self::Neutral;
        }

        let is_digits =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let is_exponent = |text: &str| is_digits(text.strip_prefix(['-', '+']).unwrap_or(text));
        let fraction = rest.strip_prefix([',', '.']).unwrap_or_default();
        let is_decimal = !integer_part.is_empty()
            && (integer_part == "0" || !integer_part.starts_with('0'))
            && match fraction.split_once(['e', 'E']) {
                Some((digits, exponent)) => is_digits(digits) && is_exponent(exponent),
                None => is_digits(fraction),
            };
        let may_be_thousands = integer_part.len() <= 3
            && integer_part != "0"
            && fraction.len() == 3
            && is_digits(fraction);
        let is_grouping = |c: char| c.is_ascii_digit() || c.is_whitespace() || ",.'".contains(c);

        match (is_decimal, rest.starts_with(','), may_be_thousands) {
            (true, true, false) => Self::Comma,
            (true, true, true) => Self::CommaOrThousands,
            (true, false, false) => Self::Point,
            (true, false, true) => Self::PointOrThousands,
            _ if !integer_part.is_empty()
                && rest.contains(',')
                && rest.chars().all(is_grouping) =>
            {
                Self::GroupedDigits
            }
            _ if number.parse::<f64>().is_ok() => Self::Neutral,
            _ => Self::Text,
        }
    }
}

const COMMAS: [Shape; 2] = [Shape::Comma, Shape::CommaOrThousands];
const POINTS: [Shape; 2] = [Shape::Point, Shape::PointOrThousands];

/// The shapes of a column's cells.
#[derive(Debug, Default)]
pub(super) struct ColumnShapes {
    counts: [u64; 7],
    /// The first cell of each shape, quoted for a message, in the order of the rows.
    examples: Vec<(Shape, String)>,
}

impl ColumnShapes {
    pub(super) fn add(&mut self, text: &str) {
        let shape = Shape::of(text);
        if !self.has(&[shape]) {
            self.examples.push((shape, quote_cell(text.trim())));
        }
        self.counts[shape as usize] += 1;
    }

    fn has(&self, shapes: &[Shape]) -> bool {
        shapes.iter().any(|shape| self.counts[*shape as usize] > 0)
    }

    fn example(&self, shapes: &[Shape]) -> &str {
        let example = self.examples.iter().find(|(shape, _)| shapes.contains(shape));
        example.map_or("", |(_, text)| text)
    }

    fn is_text(&self) -> bool {
        self.counts[Shape::Text as usize] * 2 > self.counts.iter().sum()
    }

    fn has_only_commas(&self) -> bool {
        self.has(&COMMAS)
            && !self.has(&POINTS)
            && !self.has(&[Shape::GroupedDigits])
            && !self.is_text()
    }
}

/// A column that is neither unnamed nor an identifier.
struct Candidate<'a> {
    number: usize,
    name: &'a str,
    is_label: bool,
    shapes: &'a ColumnShapes,
}

/// Returns whether each column has decimal commas, and the notes on that. Fails if a wanted column
/// has points that may separate thousands.
pub(super) fn decide(
    header: &Header,
    shapes: &[ColumnShapes],
    delimiter: u8,
    purpose: Purpose,
    output: &Output<'_>,
) -> Result<(Vec<bool>, Vec<Note>), TableError> {
    let columns = candidates(header, shapes, output);
    let any_column = |predicate: fn(&ColumnShapes) -> bool| {
        columns.iter().any(|column| predicate(column.shapes))
    };
    let has_commas = any_column(|shapes| shapes.has_only_commas() && shapes.has(&[Shape::Comma]));
    let has_points = any_column(|shapes| !shapes.is_text() && shapes.has(&[Shape::Point]));

    // Targets and predictions must stay comparable, so either both are converted or neither is.
    // In a comma-separated file, `1,5` is more often a list of classes than a number.
    let keeps_labels = delimiter == b','
        || columns.iter().any(|Candidate { is_label, shapes, .. }| {
            *is_label
                && (shapes.has(&[Shape::GroupedDigits])
                    || (shapes.has(&COMMAS) && !shapes.has_only_commas()))
        });
    let commas_are_decimal = match delimiter {
        b';' => has_commas || !has_points,
        _ => has_commas && !has_points,
    };

    let mut has_decimal_commas = vec![false; shapes.len()];
    let mut notes = Vec::new();
    for Candidate { number, name, is_label, shapes } in columns {
        if shapes.is_text() || !output.wants(number) {
            continue;
        }

        let name = shorten(name);
        if shapes.has_only_commas() && commas_are_decimal && !(keeps_labels && is_label) {
            has_decimal_commas[number] = true;
            if delimiter == b',' || !has_commas || purpose == Purpose::Data {
                let example = shapes.example(&COMMAS);
                notes.push(format!(
                    "the comma in {example} (column `{name}`) is read as a decimal point"
                ));
            }
        } else if shapes.has(&COMMAS) || shapes.has(&[Shape::GroupedDigits]) {
            let is_grouped = shapes.has(&[Shape::GroupedDigits]);
            let example =
                shapes.example(if is_grouped { &[Shape::GroupedDigits] } else { &COMMAS });
            notes.push(format!(
                "{example} (column `{name}`) is not read as a number, because its comma may \
                 separate thousands or items; write numbers like 1234.5"
            ));
        } else if delimiter != b','
            && has_commas
            && !has_points
            && shapes.has(&[Shape::PointOrThousands])
        {
            return Err(TableError::in_file(format!(
                "the point in `{}` (column `{name}`) may separate thousands, because other \
                 columns have decimal commas; write numbers without thousands separators",
                shapes.example(&POINTS)
            )));
        }
    }
    Ok((has_decimal_commas, notes.into_iter().map(|text| Note { line: None, text }).collect()))
}

/// Returns the columns that may hold numbers, sorted by name.
fn candidates<'a>(
    header: &'a Header,
    shapes: &'a [ColumnShapes],
    output: &Output<'_>,
) -> Vec<Candidate<'a>> {
    let mut candidates = Vec::new();
    for (number, (column, shapes)) in header.columns().zip(shapes).enumerate() {
        let role = output.sink.role(column.name);
        if !column.is_unnamed() && !matches!(role, ColumnRole::Id | ColumnRole::Key) {
            let is_label = role == ColumnRole::Label;
            candidates.push(Candidate { number, name: column.name, is_label, shapes });
        }
    }

    candidates.sort_by_key(|candidate| candidate.name);
    candidates
}

/// Returns a cell of a column that has decimal commas, with a point in place of its comma.
pub(super) fn with_point<'a>(text: &'a str, buffer: &'a mut String) -> &'a str {
    match text.split_once(',') {
        Some((integer_part, fraction)) if COMMAS.contains(&Shape::of(text)) => {
            buffer.clear();
            buffer.extend([integer_part, ".", fraction]);
            buffer
        }
        _ => text,
    }
}
