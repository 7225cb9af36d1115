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
    Digits,
    Text,
}

impl Shape {
    fn of(text: &str) -> Self {
        let text = text.trim();
        let number = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (whole, rest) = number.split_at(number.bytes().take_while(u8::is_ascii_digit).count());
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
        let is_decimal = !whole.is_empty()
            && (whole == "0" || !whole.starts_with('0'))
            && match fraction.split_once(['e', 'E']) {
                Some((digits, exponent)) => is_digits(digits) && is_exponent(exponent),
                None => is_digits(fraction),
            };
        let thousands =
            whole.len() <= 3 && whole != "0" && fraction.len() == 3 && is_digits(fraction);
        let is_grouping = |c: char| c.is_ascii_digit() || c.is_whitespace() || ",.'".contains(c);
        match (is_decimal, rest.starts_with(','), thousands) {
            (true, true, false) => Self::Comma,
            (true, true, true) => Self::CommaOrThousands,
            (true, false, false) => Self::Point,
            (true, false, true) => Self::PointOrThousands,
            _ if !whole.is_empty() && rest.contains(',') && rest.chars().all(is_grouping) => {
                Self::Digits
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
struct Census([usize; 7]);

impl Census {
    fn of(column: &RawColumn) -> Self {
        let mut census = Self::default();
        column.iter().for_each(|cell| census.0[Shape::of(cell.text) as usize] += 1);
        census
    }

    fn has(&self, shapes: &[Shape]) -> bool {
        shapes.iter().any(|shape| self.0[*shape as usize] > 0)
    }

    fn is_text(&self) -> bool {
        self.0[Shape::Text as usize] * 2 > self.0.iter().sum()
    }

    fn has_only_commas(&self) -> bool {
        self.has(&COMMAS) && !self.has(&POINTS) && !self.has(&[Shape::Digits]) && !self.is_text()
    }
}

pub(super) fn convert(
    source: &Source<'_>,
    table: &mut RawTable,
    delimiter: u8,
) -> Result<(), ResultsError> {
    let is_code = |name: &str| {
        name == INDEX_COLUMN
            || source.is_id(name)
            || source.is_named(name, &["cluster_id", "target_hash"], &["cluster_id", "target_hash"])
    };
    let is_label = |name: &str| {
        source.is_named(
            name,
            &["y_true", "target", "label", "y_pred", "prediction"],
            &["y_true", "y_pred"],
        )
    };
    if !table.columns.values().any(|column| column.contains(',')) {
        return Ok(());
    }
    let columns: Vec<(&String, Census, &mut RawColumn)> = (table.columns.iter_mut())
        .filter(|(name, _)| !is_code(name))
        .map(|(name, column)| (name, Census::of(column), column))
        .collect();
    let any = |test: &dyn Fn(&str, &Census) -> bool| {
        columns.iter().any(|(name, census, _)| test(name, census))
    };
    let has_commas = any(&|_, census| census.has_only_commas() && census.has(&[Shape::Comma]));
    let has_points = any(&|_, census| !census.is_text() && census.has(&[Shape::Point]));
    // Targets and predictions must stay comparable, so either both are converted or neither is.
    // Between commas they are more often lists of classes than numbers.
    let labels_stay = delimiter == b','
        || any(&|name, census| {
            is_label(name)
                && (census.has(&[Shape::Digits])
                    || (census.has(&COMMAS) && !census.has_only_commas()))
        });
    let commas_are_decimal = match delimiter {
        b';' => has_commas || !has_points,
        _ => has_commas && !has_points,
    };
    for (name, census, column) in columns.into_iter().filter(|(_, census, _)| !census.is_text()) {
        let example = |shapes: &[Shape]| {
            let cell = column.iter().find(|cell| shapes.contains(&Shape::of(cell.text)));
            quote_cell(cell.map_or("", |cell| cell.text.trim()))
        };
        let (file, shown) = (source.file, shorten(name));
        if census.has_only_commas() && commas_are_decimal && !(labels_stay && is_label(name)) {
            if delimiter == b',' || !has_commas {
                let example = example(&COMMAS);
                table.warnings.push(format!(
                    "{file}: the comma in {example} (column `{shown}`) is read as a decimal point"
                ));
            }
            *column = with_points(column);
        } else if census.has(&COMMAS) || census.has(&[Shape::Digits]) {
            let example =
                example(if census.has(&[Shape::Digits]) { &[Shape::Digits] } else { &COMMAS });
            table.warnings.push(format!(
                "{file}: {example} (column `{shown}`) is not read as a number, because its comma may \
                 separate thousands or items; write numbers like 1234.5"
            ));
        } else if delimiter != b','
            && has_commas
            && !has_points
            && census.has(&[Shape::PointOrThousands])
        {
            return Err(source.error(format!(
                "the point in `{}` (column `{shown}`) may separate thousands, because other columns \
                 have decimal commas; write numbers without thousands separators",
                example(&POINTS)
            )));
        }
    }
    Ok(())
}

fn with_points(column: &RawColumn) -> RawColumn {
    let (mut converted, mut text) = (RawColumn::default(), String::new());
    for cell in column.iter() {
        match cell.text.split_once(',').filter(|_| COMMAS.contains(&Shape::of(cell.text))) {
            Some((whole, fraction)) => {
                text.clear();
                text.extend([whole, ".", fraction]);
                converted.push(Cell::new(cell.kind, &text));
            }
            None => converted.push(cell),
        }
    }
    converted
}
