//! `runyard storage gc`: deletes unreferenced data now.

use std::time::Duration;

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table};
use runyard_proto::v1;

use super::long_request::request_with_progress;
use crate::commands::list::{IndexedList, ListItem};
use crate::commands::value_parsers::parse_duration;

/// Arguments of `runyard storage gc`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Show what would be freed, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Spare unreferenced data that was uploaded or used within this time. With a short one, uploads
    /// in progress may have to be repeated. With 0s, deleted MLflow runs can no longer be restored
    /// [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_grace)]
    grace: Option<Duration>,
}

fn parse_grace(text: &str) -> Result<Duration, String> {
    if text == "0" { Ok(Duration::ZERO) } else { parse_duration(text) }
}

pub(super) async fn run(args: Args, project: String, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let grace_ms = args.grace.map(|grace| u64::try_from(grace.as_millis()).unwrap_or(u64::MAX));
    let request = v1::CollectStorageRequest { project, dry_run: args.dry_run, grace_ms };
    let send = || {
        let (mut storage, request) = (client.storage(), request.clone());
        async move { storage.collect_storage(request).await }
    };
    let items = request_with_progress(env, send, |response: v1::CollectStorageResponse| {
        (response.progress, response.result)
    })
    .await?
    .items;

    let failures = items.iter().filter(|item| !item.error.is_empty());
    let failures: Vec<String> = failures
        .map(|item| format!("failed to collect project {}: {}", item.project, item.error))
        .collect();
    let freed_nothing = !items.is_empty() && items.iter().all(|item| item.freed_bytes == 0);
    // The result is not read from the replicated state, so it has no Raft index.
    env.printer.show(&IndexedList { raft_index: 0, items })?;

    if !failures.is_empty() {
        // With a structured format, the result above is the only document.
        if env.printer.is_structured_format() {
            return Ok(ExitOutcome::of(runyard_errors::CliErrorKind::Failed));
        }
        return Err(CliError::failed(failures.join("; ")));
    }

    if freed_nothing {
        env.printer.note(
            "nothing to free; `runyard storage du` shows what keeps the data, such as backups, and \
             --grace sets how long unreferenced data is spared. A task that started before the \
             leader did extends that period until it ends or is cancelled",
        );
    }
    if args.dry_run {
        env.printer.note("this was a dry run; nothing has expired or been deleted");
    }
    Ok(ExitOutcome::OK)
}

impl ListItem for v1::ProjectCollection {
    const MESSAGE: &'static str = "ProjectCollection";

    fn name(&self) -> String {
        self.project.clone()
    }

    fn table(items: &[Self], _options: &RenderOptions) -> Table {
        let is_dry_run = items.iter().any(|item| item.dry_run);
        let columns = [
            Column::new("PROJECT"),
            Column::new(if is_dry_run { "WOULD FREE" } else { "FREED" }),
            Column::new("LIVE"),
            Column::new("SPARED"),
            Column::wide_only("PACKS DELETED"),
            Column::wide_only("PACKS WRITTEN"),
        ];

        let mut table = Table::new(columns, "Nothing was collected.");
        for item in items.iter().filter(|item| item.error.is_empty()) {
            table.row([
                Cell::new(&item.project),
                Cell::bytes(item.freed_bytes),
                Cell::bytes(item.live_bytes),
                Cell::bytes(item.spared_bytes),
                Cell::new(item.deleted_packs),
                Cell::new(item.written_packs),
            ]);
        }
        table
    }
}
