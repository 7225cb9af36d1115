//! `runyard storage why`: shows what keeps some data in the store, and until when.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table};
use runyard_proto::v1;

use super::long_request::request_with_progress;
use crate::commands::list::{IndexedList, ListItem};

pub(super) async fn run(target: String, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let request = v1::ExplainStorageRequest { project: client.project.clone(), target };
    let send = || {
        let (mut storage, request) = (client.storage(), request.clone());
        async move { storage.explain_storage(request).await }
    };
    let items = request_with_progress(env, send, |response: v1::ExplainStorageResponse| {
        (response.progress, response.result)
    })
    .await?
    .items;

    env.printer.show(&IndexedList { raft_index: 0, items })?;
    Ok(ExitOutcome::OK)
}

impl ListItem for v1::StoredItem {
    const MESSAGE: &'static str = "StoredItem";

    fn name(&self) -> String {
        self.digest.clone()
    }

    fn table(items: &[Self], options: &RenderOptions) -> Table {
        let columns = [
            Column::untruncated("DATA"),
            Column::untruncated("KEPT BY"),
            Column::new("UNTIL"),
            Column::wide_only("DIGEST"),
        ];

        let mut table = Table::new(columns, "It has no data in the store.");
        // A keeper is a run, version or other object that keeps an item from being collected. Those of
        // a whole run would fill several screens.
        let is_brief = items.len() > 1 && options.width.is_some() && !options.wide;
        for item in items {
            let mut name = item.name.as_str();
            let mut add_row = |keeper: &str, until: &str| {
                // Only an item's first row shows its name.
                let data = Cell::with_csv(std::mem::take(&mut name), &item.name);
                table.row([data, Cell::new(keeper), Cell::new(until), Cell::new(&item.digest)]);
            };

            for keeper in item.keepers.iter().take(if is_brief { 1 } else { usize::MAX }) {
                add_row(
                    if keeper.name == item.name { "itself" } else { &keeper.name },
                    &keeper.until,
                );
            }
            if item.keepers_omitted > 0 && !is_brief {
                add_row(&format!("{} more", item.keepers_omitted), "");
            }
            match (item.keepers.is_empty(), item.expired.as_str()) {
                (true, "") => add_row("nothing", "it is collected"),
                (true, expiry_note) => add_row("nothing", expiry_note),
                (false, "") => {}
                (false, expiry_note) => add_row("no longer itself", expiry_note),
            }
        }
        table
    }
}
