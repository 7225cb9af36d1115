//! Shows kept files.

use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, bytes, count, escape_controls, json_of,
};
use runyard_proto::v1;
use serde_json::{Value, json};

use super::kept::{KeptEntry, KeptKind};

/// The most entries that [`describe_kept_files`] names.
const DESCRIBED_MAX: usize = 6;

/// The kept files in `artifacts ls`.
pub(super) struct KeptList(pub(super) Vec<KeptEntry>);

impl Printable for KeptList {
    fn json(&self) -> Result<Value> {
        let mut items = Vec::new();
        for entry in &self.0 {
            let mut value = json_of("KeptFiles", &entry.files)?;
            value["task"] = json!(entry.task);
            value["label"] = json!(entry.label);
            items.push(value);
        }
        Ok(Value::Array(items))
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().map(|entry| entry.files.name.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let note =
            |files: &v1::KeptFiles| files.expired.clone().unwrap_or_else(|| files.note.clone());
        let columns = [
            Column::new("KEPT FROM"),
            Column::new("KIND"),
            Column::new("NAME"),
            Column::new("SIZE"),
            Column::new("GET WITH"),
            Column::wide_only("ROOT"),
            Column::wide_only_if("NOTE", self.0.iter().all(|entry| note(&entry.files).is_empty())),
        ];

        let mut table = Table::new(columns, "");
        for entry in &self.0 {
            let kind = KeptKind::ALL.into_iter().find(|kind| entry.is(*kind));
            table.row([
                Cell::new(origin(&entry.files)),
                Cell::new(&entry.files.kind),
                Cell::new(&entry.files.name),
                Cell::new(describe_size(&entry.files)),
                Cell::new(kind.map_or("", KeptKind::flag)),
                Cell::new(&entry.files.root),
                Cell::new(note(&entry.files)),
            ]);
        }
        table
    }
}

/// Names the attempt that left `files`, and in a gang any worker but the first.
pub(super) fn origin(files: &v1::KeptFiles) -> String {
    if files.rank == 0 {
        files.attempt.clone()
    } else {
        format!("{}:{}", files.attempt, files.rank)
    }
}

pub(super) fn describe_size(files: &v1::KeptFiles) -> String {
    match files.files {
        _ if files.expired.is_some() => "expired".to_owned(),
        _ if files.root.is_empty() => "not kept".to_owned(),
        0 => bytes(files.bytes),
        number => format!("{}, {}", bytes(files.bytes), count(number, "file")),
    }
}

/// Summarizes a task's kept files in one line, without its checkpoints. Empty if it has none.
pub(crate) fn describe_kept_files(task: &v1::Task) -> String {
    let kept = task.kept.iter().filter(|files| files.kind != KeptKind::Checkpoint.as_str());
    let mut parts: Vec<String> = kept
        .map(|files| {
            let kind = files.kind.replace('_', " ");
            let name = if files.name.trim_start_matches('_') == kind {
                kind
            } else {
                format!("{kind} {}", files.name)
            };
            format!("{name} ({})", describe_size(files))
        })
        .collect();
    if parts.len() > DESCRIBED_MAX {
        let more = parts.drain(DESCRIBED_MAX..).count();
        parts.push(format!("{more} more"));
    }
    parts.extend(task.is_uploading_kept.then(|| "uploading".to_owned()));

    if parts.is_empty() {
        return String::new();
    }
    escape_controls(&format!("{}; see `runyard artifacts ls {}`", parts.join(", "), task.key))
}
