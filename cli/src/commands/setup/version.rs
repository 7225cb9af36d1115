//! `runyard version`: shows the client's and the coordinator's versions.

use runyard_client::{Client, CommandContext, request_once};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, json_of};
use runyard_proto::v1;
use serde_json::{Value, json};

use crate::commands::build_info::COMMIT;
use crate::commands::host::BUILD;

/// Flags of `version`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show only the client's version, without contacting the coordinator
    #[arg(long)]
    client: bool,
}

/// Runs `runyard version`. An unreachable coordinator is not an error.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let mut view = VersionView { coordinator: None };
    if !args.client
        && let Ok(connection) = env.connection()
    {
        let status = async {
            // No retries: printing a version should not wait for a coordinator.
            let client = Client::connect(&connection, &env.project).await?;
            request_once(client.fleet().status(v1::StatusRequest {})).await
        };
        match status.await {
            Ok(status) => view.coordinator = Some(status),
            Err(error) => {
                env.printer.note(&format!("failed to get the coordinator's version: {error}"))
            }
        }
    }

    env.printer.show(&view)?;
    Ok(ExitOutcome::OK)
}

struct VersionView {
    coordinator: Option<v1::StatusResponse>,
}

impl Printable for VersionView {
    fn json(&self) -> Result<Value> {
        let coordinator = match &self.coordinator {
            Some(status) => json_of("StatusResponse", status)?,
            None => Value::Null,
        };
        Ok(json!({
            "api_version": "runyard.v1",
            "client": {
                "version": runyard_support::VERSION,
                "commit": COMMIT,
                "build": BUILD,
                "session_protocol": runyard_proto::SESSION_PROTOCOL,
            },
            "coordinator": coordinator,
        }))
    }

    fn names(&self) -> Vec<String> {
        vec![runyard_support::VERSION.into()]
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("PART"),
            Column::new("VERSION"),
            Column::new("COMMIT"),
            Column::new("BUILD"),
            Column::wide_only("STATE VERSION"),
            Column::wide_only("GROUP"),
        ];

        let mut table = Table::new(columns, "");
        let empty = || Cell::new("");
        table.row([
            Cell::new("runyard"),
            Cell::new(runyard_support::VERSION),
            Cell::new(COMMIT),
            Cell::new(BUILD),
            empty(),
            empty(),
        ]);
        if let Some(status) = &self.coordinator {
            table.row([
                Cell::new("coordinator"),
                Cell::new(&status.version),
                Cell::new(&status.commit),
                empty(),
                Cell::new(status.state_version),
                Cell::new(&status.group),
            ]);
        }
        table
    }
}
