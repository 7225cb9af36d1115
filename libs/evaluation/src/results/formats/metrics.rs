//! Reads the numbers of a JSON object as flat metrics, named by their paths.

use std::collections::BTreeMap;

use runyard_tables::{CellBuffer, CellKind, Json};

use super::source::Source;
use crate::results::cell::parse_non_finite;
use crate::results::error::{ResultsError, format_first_five_ids, shorten};
use crate::results::flat::{FlatMetrics, same_value};

const VALUES_MAX: usize = 100_000;
const NAME_BYTES_MAX: usize = 1024;
const ROWS_REMEDY: &str = "for rows, write a list with one object for each (orient=\"records\")";

#[derive(Debug, Default)]
struct MetricCollector {
    numbers: BTreeMap<String, f64>,
    skipped_names: Vec<String>,
}

pub(super) fn read(source: &Source<'_>, object: Json<'_>) -> Result<FlatMetrics, ResultsError> {
    let has_object =
        |key: &str| object.entries().any(|(name, value)| name == key && value.is_object());
    // The rest of lm-evaluation-harness's summary is settings, which differ from file to file.
    let is_lm_eval = has_object("results") && has_object("configs") && has_object("versions");

    let mut collector = MetricCollector::default();
    for (name, value) in object.entries() {
        let is_setting = is_lm_eval && !matches!(&*name, "results" | "groups") && value.is_object();
        if is_setting {
            collector.skipped_names.push(name.into_owned());
        } else {
            collector.add(source, name.into_owned(), value)?;
        }
    }
    if collector.numbers.is_empty() {
        return Err(source.error(format!(
            "expected metrics (names with numeric values) or a table; {ROWS_REMEDY}"
        )));
    }

    let file = source.file;
    let mut warnings = Vec::new();
    if !collector.skipped_names.is_empty() {
        let count = collector.skipped_names.len();
        let names = format_first_five_ids(&collector.skipped_names);
        warnings.push(format!(
            "{file}: left out values that are not numeric metrics ({count}): {names}"
        ));
    }

    let is_index = |key: &str| key.bytes().all(|byte| byte.is_ascii_digit());
    let is_indexed = |object: Json<'_>| object.entries().all(|(key, _)| is_index(&key));
    if object.entries().all(|(_, inner)| inner.is_object() && is_indexed(inner))
        || is_indexed(object)
    {
        warnings.push(format!(
            "{file}: read as aggregate metrics, because it has no id column; {ROWS_REMEDY}"
        ));
    }

    Ok(FlatMetrics::new(collector.numbers, warnings))
}

impl MetricCollector {
    fn add(
        &mut self,
        source: &Source<'_>,
        name: String,
        value: Json<'_>,
    ) -> Result<(), ResultsError> {
        if self.numbers.len() + self.skipped_names.len() >= VALUES_MAX {
            return Err(
                source.error(format!("more than the limit of {VALUES_MAX} metrics; {ROWS_REMEDY}"))
            );
        }
        if name.len() > NAME_BYTES_MAX || value.is_list() {
            self.skipped_names.push(shorten(&name));
            return Ok(());
        }
        if value.is_object() {
            return value
                .entries()
                .try_for_each(|(key, value)| self.add(source, format!("{name}.{key}"), value));
        }

        let mut buffer = CellBuffer::default();
        let cell = value.cell(&mut buffer);
        let number = match cell.kind {
            CellKind::Number => cell.text.parse().ok(),
            CellKind::Bool => Some(f64::from(u8::from(cell.text == "true"))),
            _ => parse_non_finite(cell.text.trim()),
        };

        match (number, self.numbers.get(&name)) {
            (None, _) => self.skipped_names.push(name),
            (Some(number), Some(previous)) if !same_value(*previous, number) => {
                return Err(source.error(format!(
                    "`{}` is both {previous} and {number}; write each metric once",
                    shorten(&name)
                )));
            }
            (Some(number), _) => {
                self.numbers.insert(name, number);
            }
        }
        Ok(())
    }
}
