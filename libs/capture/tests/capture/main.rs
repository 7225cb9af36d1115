//! Builds captured datasets in memory, and reads them back.

mod joins;
mod pandas;
mod periods;
mod ratings;
mod selections;

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_capture::record::RequestRecord;
use runyard_capture::{
    Join, JoinReport, Label, Labels, PeriodFile, Result, RowRange, Schema, TableFile, Value,
    read_rows, select_rows, write_period,
};
use runyard_types::{LabelSettings, TimestampMs};

const KEY: &str = "customer";
const NOW_MS: u64 = 1_000_000;

#[derive(Debug, Clone, Default, PartialEq)]
struct Dataset {
    schema: Schema,
    files: BTreeMap<String, Vec<u8>>,
    label_settings: Option<LabelSettings>,
}

impl Dataset {
    fn of(requests: &[RequestRecord]) -> Self {
        let mut dataset = Self::default();
        dataset.append(requests);
        dataset
    }

    fn append(&mut self, requests: &[RequestRecord]) -> PeriodFile {
        let file = write_period(requests, Some(KEY), &mut self.schema).unwrap().unwrap();
        self.files.insert(file.name.clone(), file.bytes.clone());

        let schema_file = self.schema.to_file().unwrap();
        assert_eq!(Schema::read(TableFile::Memory(&schema_file)).unwrap(), self.schema);
        file
    }

    fn join(&mut self, labels: Labels) -> Result<JoinReport> {
        let mut join = Join::new(labels, &mut self.schema, NOW_MS)?;
        if let Some(settings) = &self.label_settings {
            join.configure(settings)?;
        }
        for bytes in self.files.values_mut() {
            if let Some(changed) = join.apply(TableFile::Memory(bytes))? {
                *bytes = changed;
            }
        }
        Ok(join.finish())
    }

    fn join_table(&mut self, key: Option<&str>, table: &[Label<'_>]) -> Result<JoinReport> {
        let mut labels = Labels::of_table(key);
        table.iter().try_for_each(|label| labels.add(*label))?;
        self.join(labels)
    }

    fn select(&self, range: RowRange<'_>) -> Result<Self> {
        Ok(self.select_with_warnings(range)?.0)
    }

    fn select_with_warnings(&self, range: RowRange<'_>) -> Result<(Self, String)> {
        let names: Vec<_> = self.files.keys().cloned().collect();
        let mut selected = Self::default();
        let selection = select_rows(
            &names,
            range,
            &mut |name| Ok(TableFile::Shared(Arc::new(self.files[name].clone()))),
            &mut |name, bytes| {
                assert_eq!(selected.files.insert(name.to_owned(), bytes.to_vec()), None);
                Ok(())
            },
        )?;
        assert_eq!(selection.rows, selected.values("row").len() as u64);
        Ok((selected, selection.warnings.join("\n")))
    }

    fn values(&self, column: &str) -> Vec<Value> {
        let mut values = Vec::new();
        for bytes in self.files.values() {
            let mut keep = |row: &[Value]| values.push(row[0].clone());
            read_rows(TableFile::Memory(bytes), &self.schema, &[column], &mut keep).unwrap();
        }
        values
    }

    /// Returns a column's values, with commas between them.
    fn text(&self, column: &str) -> String {
        self.values(column).iter().map(Value::to_string).collect::<Vec<_>>().join(",")
    }
}

fn request(id: &str, time_ms: u64, body: &str) -> RequestRecord {
    let (request_id, time, request) = (id.to_owned(), TimestampMs(time_ms), body.to_owned());
    RequestRecord { request_id, time, request, ..RequestRecord::default() }
}

fn label<'a>(id: &'a str, json: &'a str) -> Label<'a> {
    Label { id, row: None, time_ms: None, json }
}
