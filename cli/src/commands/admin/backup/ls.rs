//! `runyard backup ls` and `runyard backup schedule`: automatic backups and their schedule.

use std::path::Path;

use runyard_client::{CommandContext, retry};
use runyard_errors::Result;
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, bytes, json_of};
use runyard_proto::v1;
use runyard_types::DurationMs;
use serde_json::Value;

use crate::commands::host;
use crate::commands::list::IndexedList;

/// Lists the backups in the cluster's blob store, or in the directory or bucket `dir`, which needs no
/// coordinator.
pub(super) async fn list(dir: Option<&Path>, env: &CommandContext) -> Result<()> {
    if let Some(dir) = dir {
        let (folder, items) = host::backup::list_dir(dir)?;
        let empty_message = format!("No backups in {}.", folder.display());
        // No coordinator was asked, so there is no Raft index.
        return env
            .printer
            .show(&BackupList { list: IndexedList { raft_index: 0, items }, empty_message });
    }

    let client = env.read_only_client().await?;
    let read = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.list_backups(v1::ListBackupsRequest {}).await }
    });
    let response = read.await?;

    let list = IndexedList { raft_index: response.index, items: response.items };
    env.printer
        .show(&BackupList { list, empty_message: "No scheduled backups yet.".to_owned() })?;
    env.printer.note(&response.schedule.as_ref().map(describe_schedule).unwrap_or_default());
    response.schedule.iter().for_each(|schedule| warn_if_blocked(schedule, env));
    Ok(())
}

/// Updates the backup schedule if the request sets any field, then prints the schedule.
pub(super) async fn schedule(
    request: v1::ScheduleBackupsRequest,
    env: &CommandContext,
) -> Result<()> {
    let client = env.client().await?;
    let schedule = if request == v1::ScheduleBackupsRequest::default() {
        let response = retry(|| {
            let mut fleet = client.fleet();
            async move { fleet.list_backups(v1::ListBackupsRequest {}).await }
        });
        response.await?.schedule.unwrap_or_default()
    } else {
        client
            .write(|client| {
                let mut fleet = client.fleet();
                async move { fleet.schedule_backups(request).await }
            })
            .await?
    };

    env.printer.show(&BackupScheduleView(&schedule))?;
    warn_if_blocked(&schedule, env);
    Ok(())
}

/// Describes the backup schedule in one line.
fn describe_schedule(schedule: &v1::BackupSchedule) -> String {
    match schedule.every_ms {
        Some(ms) => {
            format!("backing up every {}, keeping the latest {}", DurationMs(ms), schedule.keep)
        }
        None => "scheduled backups are off; enable them with `runyard backup schedule --every 6h`"
            .to_owned(),
    }
}

/// Prints a warning if a problem is blocking the next scheduled backup.
fn warn_if_blocked(schedule: &v1::BackupSchedule, env: &CommandContext) {
    if !schedule.trouble.is_empty() {
        env.printer.warn(&format!("the next backup is blocked: {}", schedule.trouble));
    }
}

struct BackupScheduleView<'a>(&'a v1::BackupSchedule);

impl Printable for BackupScheduleView<'_> {
    fn json(&self) -> Result<Value> {
        json_of("BackupSchedule", self.0)
    }

    fn names(&self) -> Vec<String> {
        Vec::new()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [Column::new("EVERY"), Column::new("KEPT"), Column::new("NEWEST")];
        let mut table = Table::new(columns, "");
        let every =
            self.0.every_ms.map_or_else(|| "off".to_owned(), |ms| DurationMs(ms).to_string());
        table.row([Cell::new(every), Cell::new(self.0.keep), Cell::age(options, self.0.saved_ms)]);
        table
    }
}

/// Returns the file name of a path, which is enough to distinguish backups.
fn file_name(file: &str) -> &str {
    file.rsplit_once('/').map_or(file, |(_, name)| name)
}

struct BackupList {
    list: IndexedList<v1::BackupFile>,
    /// Message printed when there are no backups.
    empty_message: String,
}

impl Printable for BackupList {
    fn json(&self) -> Result<Value> {
        self.list.to_json("BackupFile")
    }

    fn names(&self) -> Vec<String> {
        self.list.items.iter().map(|backup| backup.file.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [
            Column::untruncated("SAVED"),
            Column::new("AGE"),
            Column::new("SIZE"),
            Column::new("RUNS"),
            Column::wide_only("ENTRY"),
            Column::wide_only("GENERATION"),
            Column::new("FILE"),
        ];

        let mut table = Table::new(columns, self.empty_message.clone());
        for backup in &self.list.items {
            // `trouble` says why the file is unusable, and is empty otherwise.
            let saved = match backup.trouble.as_str() {
                "" => Cell::time(options, backup.saved_ms),
                _ => Cell::state("damaged"),
            };
            table.row([
                saved,
                Cell::age(options, backup.saved_ms),
                Cell::with_csv(bytes(backup.bytes), backup.bytes),
                Cell::new(backup.runs),
                Cell::new(backup.index),
                Cell::new(backup.generation),
                Cell::new(&backup.file).with_short_form(Cell::new(file_name(&backup.file))),
            ]);
        }
        table
    }
}
