//! Views of the list of datasets, of a dataset and of a version.
//!
//! A version's `in_place` is where its data stays, and is empty if that was uploaded instead.
//!
//! A version is `outdated` if a newer run had already registered one. A dataset's `triggers` are
//! the pipelines that a new version starts.

use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, age, bytes, count, join_lines, json_of, shorten,
    time,
};
use runyard_proto::v1;
use serde_json::Value;

use crate::commands::inspect::describe::{format_fields, outdated_field, version_cell};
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

fn message_cell(version: &v1::DatasetVersion) -> Cell {
    Cell::with_csv(shorten(&join_lines(&version.message), MESSAGE_CHARS_MAX), &version.message)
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
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let dataset = &self.dataset;
        if self.is_one_version
            && let Some(version) = dataset.versions.first()
        {
            return Some(format_fields(&[
                ("dataset", format!("{}@{}", dataset.name, version.version)),
                ("aliases", aliases_of(dataset, version.version)),
                outdated_field(version.outdated),
                ("message", join_lines(&version.message)),
                ("size", format!("{}, {}", count(version.files, "file"), bytes(version.bytes))),
                ("in place", version.in_place.clone()),
                ("created", time(version.created_ms)),
                ("by", version.principal.clone()),
                ("task", version.task.clone()),
                ("made from", version.made_from.join(", ")),
                ("root", version.root.clone()),
            ]));
        }

        let describe_alias = |alias: &v1::DatasetAlias| {
            format!("{} → {} ({})", alias.name, alias.version, age(options.now_ms, alias.moved_ms))
        };
        let header = format_fields(&[
            ("dataset", dataset.name.clone()),
            ("aliases", dataset.aliases.iter().map(describe_alias).collect::<Vec<_>>().join("; ")),
            ("starts", dataset.triggers.join(", ")),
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
        let mut table = Table::new(columns.map(Column::new), empty_message);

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
            ]);
        }
        table
    }
}
