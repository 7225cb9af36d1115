//! Turns decimal commas into points, in the columns where a comma can mean nothing else.

use crate::results::cell::Cell;
use crate::results::error::{ResultsError, quote_cell, shorten};
use crate::results::formats::source::Source;
use crate::results::raw::{INDEX_COLUMN, RawColumn, RawTable};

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

/// The number of cells of each shape in a column.
#[derive(Debug, Clone, Copy, Default)]
struct ShapeCounts([usize; 7]);

impl ShapeCounts {
    fn of(column: &RawColumn) -> Self {
        let mut counts = Self::default();
        column.iter().for_each(|cell| counts.0[Shape::of(cell.text) as usize] += 1);
        counts
    }

    fn has(&self, shapes: &[Shape]) -> bool {
        shapes.iter().any(|shape| self.0[*shape as usize] > 0)
    }

    fn is_text(&self) -> bool {
        self.0[Shape::Text as usize] * 2 > self.0.iter().sum()
    }

    fn has_only_commas(&self) -> bool {
        self.has(&COMMAS)
            && !self.has(&POINTS)
            && !self.has(&[Shape::GroupedDigits])
            && !self.is_text()
    }
}

pub(super) fn convert(
    source: &Source<'_>,
    table: &mut RawTable,
    delimiter: u8,
) -> Result<(), ResultsError> {
    let is_identifier = |name: &str| {
        // These roles' keys in `columns:` are also their conventional column names.
        let roles = ["cluster_id", "target_hash"];
        name == INDEX_COLUMN
            || source.is_id_column(name)
            || source.has_name_or_role(name, &roles, &roles)
    };
    let is_label = |name: &str| {
        let conventional_names = ["y_true", "target", "label", "y_pred", "prediction"];
        let roles = ["y_true", "y_pred"];
        source.has_name_or_role(name, &conventional_names, &roles)
    };

    if !table.columns.values().any(|column| column.contains(',')) {
        return Ok(());
    }

    let columns: Vec<(&String, ShapeCounts, &mut RawColumn)> = (table.columns.iter_mut())
        .filter(|(name, _)| !is_identifier(name))
        .map(|(name, column)| (name, ShapeCounts::of(column), column))
        .collect();
    let any_column = |predicate: &dyn Fn(&str, &ShapeCounts) -> bool| {
        columns.iter().any(|(name, counts, _)| predicate(name, counts))
    };
    let has_commas =
        any_column(&|_, counts| counts.has_only_commas() && counts.has(&[Shape::Comma]));
    let has_points = any_column(&|_, counts| !counts.is_text() && counts.has(&[Shape::Point]));

    // Targets and predictions must stay comparable, so either both are converted or neither is.
    // In a comma-separated file, `1,5` is more often a list of classes than a number.
    let keeps_labels = delimiter == b','
        || any_column(&|name, counts| {
            is_label(name)
                && (counts.has(&[Shape::GroupedDigits])
                    || (counts.has(&COMMAS) && !counts.has_only_commas()))
        });
    let commas_are_decimal = match delimiter {
        b';' => has_commas || !has_points,
        _ => has_commas && !has_points,
    };

    for (name, counts, column) in columns.into_iter().filter(|(_, counts, _)| !counts.is_text()) {
        let example = |shapes: &[Shape]| {
            let cell = column.iter().find(|cell| shapes.contains(&Shape::of(cell.text)));
            quote_cell(cell.map_or("", |cell| cell.text.trim()))
        };
        let file = source.file;
        let short_name = shorten(name);

        if counts.has_only_commas() && commas_are_decimal && !(keeps_labels && is_label(name)) {
            if delimiter == b',' || !has_commas {
                let example = example(&COMMAS);
                table.warnings.push(format!(
                    "{file}: the comma in {example} (column `{short_name}`) is read as a \
                     decimal point"
                ));
            }
            *column = with_points(column);
        } else if counts.has(&COMMAS) || counts.has(&[Shape::GroupedDigits]) {
            let example = example(if counts.has(&[Shape::GroupedDigits]) {
                &[Shape::GroupedDigits]
            } else {
                &COMMAS
            });
            table.warnings.push(format!(
                "{file}: {example} (column `{short_name}`) is not read as a number, because its \
                 comma may separate thousands or items; write numbers like 1234.5"
            ));
        } else if delimiter != b','
            && has_commas
            && !has_points
            && counts.has(&[Shape::PointOrThousands])
        {
            return Err(source.error(format!(
                "the point in `{}` (column `{short_name}`) may separate thousands, because other \
                 columns have decimal commas; write numbers without thousands separators",
                example(&POINTS)
            )));
        }
    }
    Ok(())
}

fn with_points(column: &RawColumn) -> RawColumn {
    let mut converted = RawColumn::default();
    let mut text = String::new();
    for cell in column.iter() {
        match cell.text.split_once(',') {
            Some((integer_part, fraction)) if COMMAS.contains(&Shape::of(cell.text)) => {
                text.clear();
                text.extend([integer_part, ".", fraction]);
                converted.push(Cell::new(cell.kind, &text));
            }
            _ => converted.push(cell),
        }
    }
    converted
}
