//! `runyard whoami`: shows the authenticated user and their roles.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, json_of};
use runyard_proto::v1;
use serde_json::{Value, json};

/// Flags of `whoami`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// Runs `runyard whoami`.
pub(crate) async fn run(_args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let connection = env.connection()?;
    let client = env.read_only_client().await?;
    let status = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.status(v1::StatusRequest {}).await }
    });
    let status = status.await?;

    env.printer.show(&WhoamiView {
        principal: status.principal,
        grants: status.grants,
        project: env.project.clone(),
        addresses: connection.addresses,
        origin: connection.origin,
    })?;
    Ok(ExitOutcome::OK)
}

struct WhoamiView {
    principal: String,
    /// The roles that the token grants.
    grants: Vec<v1::Grant>,
    project: String,
    addresses: Vec<String>,
    /// Where the connection settings came from.
    origin: String,
}

impl Printable for WhoamiView {
    fn json(&self) -> Result<Value> {
        let grants: Vec<Value> =
            self.grants.iter().map(|grant| json_of("Grant", grant)).collect::<Result<_>>()?;
        Ok(json!({
            "api_version": "runyard.v1",
            "principal": self.principal,
            "grants": grants,
            "project": self.project,
            "addresses": self.addresses,
            "origin": self.origin,
        }))
    }

    fn names(&self) -> Vec<String> {
        vec![self.principal.clone()]
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("PRINCIPAL"),
            Column::new("ROLES"),
            Column::new("PROJECT"),
            Column::new("CLUSTER"),
            Column::new("FROM"),
        ];
        let mut table = Table::new(columns, "");
        table.row([
            Cell::new(&self.principal),
            Cell::new(crate::commands::admin::user::format_grants(&self.grants)),
            Cell::new(&self.project),
            Cell::new(self.addresses.join(",")),
            Cell::new(&self.origin),
        ]);
        table
    }
}
