//! Views of the list of datasets, of a dataset and of a version.
//!
//! A version's `in_place` is where its data stays, and is empty if that was uploaded instead.
//!
//! A version is `outdated` if a newer run had already registered one. A dataset's `triggers` are
//! the pipelines that a new version starts.

use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, age, bytes, count, join_lines, json_of, shorten,
    time, time_to_minute,
};
use runyard_proto::v1;
use serde_json::Value;

use crate::commands::inspect::describe::{
    describe_rows, exact_duration, format_fields, outdated_field, version_cell,
};
use crate::commands::list::ListItem;

/// Width of a message in a table.
const MESSAGE_CHARS_MAX: usize = 60;

/// Printable details of a dataset.
#[derive(Debug)]
pub(crate) struct DatasetView {
    pub(crate) dataset: v1::Dataset,
    /// Whether the user selected the one version in `dataset`.
    pub(crate) is_one_version: bool,
}

fn aliases_of(dataset: &v1::Dataset, version: u64) -> String {
    let aliases = dataset.aliases.iter().filter(|alias| alias.version == version);
    aliases.map(|alias| alias.name.as_str()).collect::<Vec<_>>().join(",")
}

/// Returns the fields that say how a captured dataset expires, as far as they concern the listed versions.
fn expiry_fields(dataset: &v1::Dataset) -> [(&'static str, String); 3] {
    let expiry = dataset.expiry.clone().unwrap_or_default();
    let keep = dataset.expiry.as_ref().map(|expiry| exact_duration(expiry.keep_ms));
    let expired = expiry.expired.iter().map(|version| format!("@{version}"));
    let is_listed = |number: u64| dataset.versions.iter().any(|version| version.version == number);
    let postponed = expiry.postponed.iter().filter(|postponed| is_listed(postponed.version));
    let postponed = postponed.map(|it| format!("@{}, kept by {}", it.version, it.kept_by));

    [
        ("keeps rows", keep.unwrap_or_default()),
        ("expired", expired.collect::<Vec<_>>().join(", ")),
        ("past expiry", postponed.collect::<Vec<_>>().join("; ")),
    ]
}

fn message_cell(version: &v1::DatasetVersion) -> Cell {
    Cell::with_csv(shorten(&join_lines(&version.message), MESSAGE_CHARS_MAX), &version.message)
}

/// Says whose traffic a dataset holds. Empty for an ordinary one.
fn describe_capture(dataset: &v1::Dataset) -> String {
    match dataset.captured_from.as_str() {
        "" => String::new(),
        deployment if dataset.is_recording => format!("from deployment {deployment}"),
        deployment => format!("from deployment {deployment}, which no longer adds rows"),
    }
}

/// Describes the rows of a captured version. Empty for an ordinary one.
fn describe_captured_rows(version: &v1::DatasetVersion) -> String {
    let Some(captured) = &version.captured else { return String::new() };
    let rows = describe_rows(captured.rows, captured.labelled_rows);
    if captured.rows == 0 {
        return rows;
    }

    let [oldest, newest] = [captured.oldest_row_ms, captured.newest_row_ms].map(time_to_minute);
    format!("{rows}, from {oldest} to {newest}")
}

/// Returns a cell with one of a captured version's counts.
fn captured_cell(version: &v1::DatasetVersion, select: fn(&v1::CapturedRows) -> u64) -> Cell {
    version.captured.as_ref().map(select).map(Cell::new).unwrap_or_default()
}

impl Printable for DatasetView {
    fn json(&self) -> Result<Value> {
        json_of("Dataset", &self.dataset)
    }

    fn names(&self) -> Vec<String> {
        self.dataset
            .versions
            .iter()
            .map(|version| format!("{}@{}", self.dataset.name, version.version))
            .collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let versions = &self.dataset.versions;
        let columns = [
            Column::new("VERSION"),
            Column::new("ALIASES"),
            Column::new("FILES"),
            Column::new("SIZE"),
            Column::new("BY"),
            Column::new("AGE"),
            Column::new("MESSAGE"),
            Column::wide_only_if(
                "IN PLACE",
                versions.iter().all(|version| version.in_place.is_empty()),
            ),
            Column::wide_only("ROOT"),
            Column::wide_only_if("ROWS", self.dataset.captured_from.is_empty()),
            Column::wide_only_if("LABELLED", self.dataset.captured_from.is_empty()),
        ];

        let mut table = Table::new(columns, format!("`{}` has no versions.", self.dataset.name));
        for version in versions {
            table.row([
                version_cell(version.version, version.outdated),
                Cell::new(aliases_of(&self.dataset, version.version)),
                Cell::new(version.files),
                Cell::bytes(version.bytes),
                Cell::new(if version.run.is_empty() { &version.principal } else { &version.run }),
                Cell::age(options, version.created_ms),
                message_cell(version),
                Cell::new(&version.in_place),
                Cell::new(&version.root),
                captured_cell(version, |captured| captured.rows),
                captured_cell(version, |captured| captured.labelled_rows),
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let dataset = &self.dataset;
        let [keep, expired, postponed] = expiry_fields(dataset);
        if self.is_one_version
            && let Some(version) = dataset.versions.first()
        {
            return Some(format_fields(&[
                ("dataset", format!("{}@{}", dataset.name, version.version)),
                ("aliases", aliases_of(dataset, version.version)),
                outdated_field(version.outdated),
                ("message", join_lines(&version.message)),
                ("size", format!("{}, {}", count(version.files, "file"), bytes(version.bytes))),
                ("captured", describe_capture(dataset)),
                ("rows", describe_captured_rows(version)),
                ("in place", version.in_place.clone()),
                ("created", time(version.created_ms)),
                ("by", version.principal.clone()),
                ("task", version.task.clone()),
                ("made from", version.made_from.join(", ")),
                ("root", version.root.clone()),
                keep,
                postponed,
            ]));
        }

        let describe_alias = |alias: &v1::DatasetAlias| {
            format!("{} → {} ({})", alias.name, alias.version, age(options.now_ms, alias.moved_ms))
        };
        let header = format_fields(&[
            ("dataset", dataset.name.clone()),
            ("aliases", dataset.aliases.iter().map(describe_alias).collect::<Vec<_>>().join("; ")),
            ("captured", describe_capture(dataset)),
            ("starts", dataset.triggers.join(", ")),
            keep,
            expired,
            postponed,
        ]);
        Some(format!("{header}\n{}", self.table(options).render(options)))
    }
}

impl ListItem for v1::Dataset {
    const MESSAGE: &'static str = "Dataset";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn table(items: &[Self], options: &RenderOptions) -> Table {
        let columns = ["NAME", "VERSIONS", "LATEST", "FILES", "SIZE", "ALIASES", "AGE", "MESSAGE"];
        let empty_message = "No datasets yet; add one with `runyard datasets add NAME PATH`.";
        let is_none_captured = items.iter().all(|dataset| dataset.captured_from.is_empty());
        let mut columns = Vec::from(columns.map(Column::new));
        for title in ["CAPTURED FROM", "ROWS", "LABELLED"] {
            columns.push(Column::wide_only_if(title, is_none_captured));
        }
        let mut table = Table::new(columns, empty_message);

        for dataset in items {
            let latest = dataset.versions.iter().find(|version| version.version == dataset.latest);
            let latest = latest.cloned().unwrap_or_default();
            let aliases =
                dataset.aliases.iter().map(|alias| format!("{}={}", alias.name, alias.version));
            table.row([
                Cell::new(&dataset.name),
                Cell::new(dataset.versions_total),
                Cell::new(dataset.latest),
                Cell::new(latest.files),
                Cell::bytes(latest.bytes),
                Cell::new(aliases.collect::<Vec<_>>().join(" ")),
                Cell::age(options, latest.created_ms),
                message_cell(&latest),
                Cell::new(&dataset.captured_from),
                captured_cell(&latest, |captured| captured.rows),
                captured_cell(&latest, |captured| captured.labelled_rows),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_captured_dataset_shows_rows_and_labels() {
        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };
        let list = |dataset: &v1::Dataset| {
            <v1::Dataset as ListItem>::table(std::slice::from_ref(dataset), &options)
                .render(&options)
        };
        let mut dataset = v1::Dataset { versions: vec![Default::default()], ..Default::default() };
        assert!(!list(&dataset).contains("ROWS"));

        dataset.captured_from = "churn".into();
        dataset.versions[0].captured =
            Some(v1::CapturedRows { rows: 800, labelled_rows: 200, ..Default::default() });
        let listed = list(&dataset);
        assert!(["churn", "800", "200"].iter().all(|part| listed.contains(part)), "{listed}");

        let text = DatasetView { dataset, is_one_version: true }.text(&options).expect("text");
        assert!(text.contains("from deployment churn, which no longer adds rows"), "{text}");
        assert!(text.contains("800 rows, 200 (25%) with a label"), "{text}");
    }
}
