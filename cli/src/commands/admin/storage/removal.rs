//! Follows up `runyard models rm` and `runyard datasets rm --force`: has the copies on nodes removed,
//! and shows what was derived from the data and which of its bytes remain.

use std::fmt::Write as _;

use runyard_client::{Client, CommandContext};
use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, bytes, count, escape_controls, json_of,
};
use runyard_proto::v1;
use serde_json::{Value, json};

use super::long_request::request_with_progress;

/// Number of lines of each list in the text, unless the output is wide.
const LINES_MAX: usize = 20;
const HOUR_MS: u64 = 3_600_000;

/// A removal that the coordinator has committed.
pub(crate) struct Removal<'a> {
    /// `model` or `dataset`.
    pub(crate) scheme: &'a str,
    pub(crate) name: &'a str,
    /// `None` for all versions.
    pub(crate) version: Option<u64>,
    /// The number of versions that this command removed.
    pub(crate) removed: u64,
}

/// Has the copies on nodes removed, and prints the report.
pub(crate) async fn clean_up(
    client: &Client,
    env: &CommandContext,
    removal: Removal<'_>,
) -> Result<()> {
    let suffix = removal.version.map(|number| format!("@{number}")).unwrap_or_default();
    let target = format!("{}://{}{suffix}", removal.scheme, removal.name);
    let request = v1::CleanUpRemovedRequest { project: client.project.clone(), target };
    let send = || {
        let (mut storage, request) = (client.storage(), request.clone());
        async move { storage.clean_up_removed(request).await }
    };
    let report = request_with_progress(env, send, |response: v1::CleanUpRemovedResponse| {
        (response.progress, response.result)
    });
    let report = report.await.map_err(|error| {
        error.help("the version is removed, but copies may remain on nodes; run the command again")
    })?;

    env.printer.show(&RemovalView { removal, report })
}

struct RemovalView<'a> {
    removal: Removal<'a>,
    report: v1::RemovalReport,
}

impl RemovalView<'_> {
    /// Returns the name, kind and detail of each derived item.
    fn derived_rows(&self) -> Vec<[String; 3]> {
        let items = self.report.derived.iter();
        items.map(|item| [&item.name, &item.kind, &item.detail].map(String::clone)).collect()
    }

    /// Returns the name, the bytes and the end of each keeper.
    fn keeper_rows(&self) -> Vec<[String; 3]> {
        let rows = self.report.remaining.iter().filter_map(|remaining| {
            let keeper = remaining.keeper.as_ref()?;
            Some([keeper.name.clone(), bytes(remaining.bytes), keeper.until.clone()])
        });
        rows.collect()
    }

    /// Names the models with an alias whose training data an erasure has taken from the drift checks.
    fn write_drift_note(&self, text: &mut String) {
        let derived = self.report.derived.iter();
        let aliased = derived.filter(|item| item.kind == "model" && item.detail.starts_with('@'));
        let names: Vec<_> = aliased.take(LINES_MAX).map(|item| item.name.as_str()).collect();
        if self.removal.scheme == "dataset" && !names.is_empty() {
            let _ = writeln!(
                text,
                "\nWhile {} is a champion, `drift: true` cannot compare with this data, and only \
                 warns.\nUntil there is a new champion, name a version: `drift: dataset://NAME@VERSION`.",
                escape_controls(&names.join(" or "))
            );
        }
    }

    fn write_store(&self, text: &mut String, options: &RenderOptions) {
        let report = &self.report;
        if report.kept_bytes > 0 {
            let (kept, stored) = (bytes(report.kept_bytes), bytes(report.stored_bytes));
            let _ = writeln!(text, "\n{kept} of its {stored} (compressed) stay in the store");
            let header = ["KEPT BY", "BYTES", "UNTIL"];
            write_rows(text, header, self.keeper_rows(), report.remaining_omitted, options);
        }

        let unreferenced = report.stored_bytes.saturating_sub(report.kept_bytes);
        if unreferenced > 0 {
            let _ = writeln!(
                text,
                "\nNothing keeps {}. `runyard storage gc` deletes them once they have been unused \
                 for {},\nand with `--grace 0s` at once.",
                bytes(unreferenced),
                count(report.grace_ms.div_ceil(HOUR_MS), "hour")
            );
        }
        for location in &report.in_place {
            let location = escape_controls(location);
            let _ = writeln!(text, "\nThe files at {location} stay until you delete them there.");
        }
    }

    fn write_nodes(&self, text: &mut String) {
        let nodes = &self.report.nodes;
        let (cleaned, failed): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|node| node.problem.is_empty());
        text.push('\n');
        if !cleaned.is_empty() {
            let removed = bytes(nodes.iter().map(|node| node.removed_bytes).sum());
            let cleaned = count(cleaned.len() as u64, "node");
            let _ =
                writeln!(text, "Removed {removed} of copies from the file caches of {cleaned}.");
        }
        for v1::NodeCleanup { node, problem, .. } in failed {
            let (node, problem) = (escape_controls(node), escape_controls(problem));
            let _ = writeln!(text, "Copies may remain on {node} ({problem}).");
            let _ = writeln!(text, "  Later, run `runyard cache prune --node {node}`.");
        }
        if self.report.files_unknown {
            text.push_str(
                "Some lists of files have already been collected, so copies of those files were not \
                 searched for.\n",
            );
        }
        text.push_str(
            "Libraries such as `datasets` may keep copies of their own on nodes. `runyard cache prune` \
             empties all caches.\n",
        );
    }
}

fn rows_table(header: [&'static str; 3], rows: impl IntoIterator<Item = [String; 3]>) -> Table {
    let mut table = Table::new(header.map(Column::untruncated), "");
    for row in rows {
        table.row(row.map(Cell::new));
    }
    table
}

fn write_rows(
    text: &mut String,
    header: [&'static str; 3],
    mut rows: Vec<[String; 3]>,
    omitted: u64,
    options: &RenderOptions,
) {
    let hidden = if options.wide { 0 } else { rows.len().saturating_sub(LINES_MAX) };
    rows.truncate(rows.len() - hidden);
    text.push_str(&rows_table(header, rows).render(options));

    if hidden > 0 {
        let more = omitted + hidden as u64;
        let _ =
            writeln!(text, "and {more} more; repeat the command with `-o wide` for a longer list");
    } else if omitted > 0 {
        let _ = writeln!(text, "and {omitted} more");
    }
}

impl Printable for RemovalView<'_> {
    fn json(&self) -> Result<Value> {
        let Removal { name, version, removed, .. } = self.removal;
        let report = json_of("RemovalReport", &self.report)?;
        Ok(json!({ "name": name, "version": version, "removed": removed, "report": report }))
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let keepers = self
            .keeper_rows()
            .into_iter()
            .map(|[name, bytes, until]| [name, "keeper".to_owned(), format!("{bytes}; {until}")]);
        let failed_nodes = self.report.nodes.iter().filter(|node| !node.problem.is_empty());
        let failed_nodes =
            failed_nodes.map(|node| [node.node.clone(), "node".to_owned(), node.problem.clone()]);
        let rows = self.derived_rows().into_iter().chain(keepers).chain(failed_nodes);
        rows_table(["NAME", "KIND", "DETAIL"], rows)
    }

    fn names(&self) -> Vec<String> {
        self.report.derived.iter().map(|item| item.name.clone()).collect()
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let mut text = String::new();
        if self.report.derived.is_empty() {
            text.push_str("Nothing that is still stored was derived from it.\n");
        } else {
            text.push_str("Derived from it, and not removed\n");
            let header = ["NAME", "KIND", "STATE OR KEPT UNTIL"];
            write_rows(
                &mut text,
                header,
                self.derived_rows(),
                self.report.derived_omitted,
                options,
            );
        }

        self.write_drift_note(&mut text);
        self.write_store(&mut text, options);
        self.write_nodes(&mut text);
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_names_keepers_unreached_nodes_and_data_in_place() {
        let keeper = v1::StorageKeeper {
            name: "backup monday".into(),
            until: "the backup is pruned".into(),
            ..Default::default()
        };
        let node = v1::NodeCleanup { node: "n2".into(), removed_bytes: 0, problem: "down".into() };
        let report = v1::RemovalReport {
            derived: vec![v1::DerivedItem {
                kind: "model".into(),
                name: "model://m@1".into(),
                detail: "@live".into(),
            }],
            stored_bytes: 30,
            kept_bytes: 10,
            remaining: vec![v1::RemainingData { keeper: Some(keeper), bytes: 10 }],
            nodes: vec![node],
            in_place: vec!["s3://people/\u{1b}[2J".into()],
            ..Default::default()
        };
        let removal = Removal { scheme: "dataset", name: "people", version: Some(1), removed: 1 };
        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };

        let text = RemovalView { removal, report }.text(&options).expect("a text");
        for words in ["the backup is pruned", "--grace 0s", "prune --node n2", "s3://people/"] {
            assert!(text.contains(words), "{words}: {text}");
        }
        assert!(text.contains("While model://m@1 is a champion, `drift: true`"), "{text}");
        assert!(!text.contains('\u{1b}') && !text.contains("Removed"), "{text}");
    }
}
