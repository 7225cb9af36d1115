//! `runyard storage check`: verifies the blob store, and shows what its damage affects.
//!
//! The report's `items` are the problems. The kind `store` concerns the store as a whole, and a
//! problem's `subject` is the name of its pack, if that is known.

use runyard_client::CommandContext;
use runyard_errors::{CliErrorKind, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, bytes, count, escape_controls, json_of,
};
use runyard_proto::v1;
use serde_json::Value;

use super::long_request::request_with_progress;

pub(super) async fn run(project: String, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let send = || {
        let (mut storage, project) = (client.storage(), project.clone());
        async move { storage.check_storage(v1::CheckStorageRequest { project }).await }
    };
    let view = CheckView(
        request_with_progress(env, send, |response: v1::CheckStorageResponse| {
            (response.progress, response.result)
        })
        .await?,
    );

    env.printer.show(&view)?;
    if view.0.items.is_empty() {
        return Ok(ExitOutcome::OK);
    }

    let has_damaged_data = view.0.items.iter().any(|problem| problem.kind != "store");
    if has_damaged_data {
        env.printer.note(
            "to repair the store, put the packs back from a copy and restart the coordinators, or upload \
             the same content again",
        );
    }
    Ok(ExitOutcome::of(CliErrorKind::Failed))
}

struct CheckView(v1::StorageCheckReport);

fn affected_names(problem: &v1::StorageProblem) -> String {
    match (problem.affects.join(", "), problem.affects_omitted) {
        (names, 0) => names,
        (names, omitted) => format!("{names} and {omitted} more"),
    }
}

impl Printable for CheckView {
    fn json(&self) -> Result<Value> {
        json_of("StorageCheckReport", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0
            .items
            .iter()
            .map(|problem| problem.subject.clone())
            .filter(|name| !name.is_empty())
            .collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = ["PROJECT", "KIND", "PACK", "PROBLEM", "AFFECTS"].map(Column::new);
        let mut table = Table::new(columns, "No problems.");
        for problem in &self.0.items {
            table.row(
                [
                    &problem.project,
                    &problem.kind,
                    &problem.subject,
                    &problem.detail,
                    &affected_names(problem),
                ]
                .map(Cell::new),
            );
        }
        table
    }

    fn text(&self, _options: &RenderOptions) -> Option<String> {
        let v1::StorageCheckReport {
            location,
            probe,
            packs,
            bytes: read_bytes,
            items,
            items_omitted,
        } = &self.0;
        let mut lines = vec![
            format!("store     {location}"),
            format!("probe     {probe}"),
            format!("read      {} in {}", bytes(*read_bytes), count(*packs, "pack")),
            format!("problems  {}", items.len() as u64 + items_omitted),
        ];

        for problem in items {
            let subject =
                [&problem.project, &problem.kind, &problem.subject].map(String::as_str).join(" ");
            lines.extend([String::new(), format!("{}: {}", subject.trim(), problem.detail)]);
            match affected_names(problem) {
                names if !names.is_empty() => lines.push(format!("  affects {names}")),
                _ if problem.kind == "pack" => {
                    lines.push("  affects nothing that is kept".to_owned())
                }
                _ => {}
            }
        }
        Some(lines.iter().map(|line| escape_controls(line) + "\n").collect())
    }
}
