//! `runyard storage du`: shows stored bytes by project and kind.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table, bytes};
use runyard_proto::v1;

use super::long_request::request_with_progress;
use crate::commands::list::{IndexedList, ListItem};

pub(super) async fn run(project: String, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let send = || {
        let (mut storage, project) = (client.storage(), project.clone());
        async move { storage.measure_storage(v1::MeasureStorageRequest { project }).await }
    };
    let items = request_with_progress(env, send, |response: v1::MeasureStorageResponse| {
        (response.progress, response.result)
    })
    .await?
    .items;

    let total = items.iter().map(|item| item.bytes).sum();
    env.printer.show(&IndexedList { raft_index: 0, items })?;
    env.printer.note(&format!(
        "{} in all; shared bytes count for the first kind that has them",
        bytes(total)
    ));
    Ok(ExitOutcome::OK)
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
