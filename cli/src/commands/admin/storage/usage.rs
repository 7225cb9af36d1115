//! `runyard storage du`: shows stored bytes by project and kind, and the largest runs and versions.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, bytes, json_of};
use runyard_proto::v1;
use serde_json::Value;

use super::long_request::request_with_progress;
use crate::commands::list::{IndexedList, ListItem};

pub(super) async fn run(project: String, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let send = || {
        let (mut storage, project) = (client.storage(), project.clone());
        async move { storage.measure_storage(v1::MeasureStorageRequest { project }).await }
    };
    let v1::StorageUsageReport { items, largest } =
        request_with_progress(env, send, |response: v1::MeasureStorageResponse| {
            (response.progress, response.result)
        })
        .await?;

    let total = items.iter().map(|item| item.bytes).sum();
    env.printer.show(&UsageView { kinds: IndexedList { raft_index: 0, items }, largest })?;
    env.printer.note(&format!(
        "{} in all; shared bytes count for the first kind, run or version that has them",
        bytes(total)
    ));
    Ok(ExitOutcome::OK)
}

#[derive(Debug)]
struct UsageView {
    kinds: IndexedList<v1::StorageUsage>,
    largest: Vec<v1::StorageOwner>,
}

impl Printable for UsageView {
    fn json(&self) -> Result<Value> {
        let mut json = self.kinds.json()?;
        let largest = self.largest.iter().map(|owner| json_of("StorageOwner", owner));
        json["largest"] = largest.collect::<Result<_>>()?;
        Ok(json)
    }

    fn names(&self) -> Vec<String> {
        self.kinds.names()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        self.kinds.table(options)
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        if self.largest.is_empty() {
            return None;
        }

        let mut largest = Table::new(["PROJECT", "LARGEST", "SIZE"].map(Column::new), "");
        for v1::StorageOwner { project, kind, name, bytes } in &self.largest {
            largest.row([
                Cell::new(project),
                Cell::new(format!("{kind} {name}")),
                Cell::bytes(*bytes),
            ]);
        }
        Some(format!("{}\n{}", self.table(options).render(options), largest.render(options)))
    }
}

impl ListItem for v1::StorageUsage {
    const MESSAGE: &'static str = "StorageUsage";

    fn name(&self) -> String {
        format!("{}/{}", self.project, self.kind)
    }

    fn table(items: &[Self], _options: &RenderOptions) -> Table {
        let columns = [Column::new("PROJECT"), Column::new("KIND"), Column::new("SIZE")];
        let mut table = Table::new(columns, "The store is empty.");
        for item in items {
            table.row([Cell::new(&item.project), Cell::new(&item.kind), Cell::bytes(item.bytes)]);
        }
        table
    }
}
