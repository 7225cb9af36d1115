//! `runyard pin`: makes releases wait for an operator, or lists the pins.

use runyard_client::{Client, CommandContext};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, escape_controls, json_of};
use runyard_proto::v1;
use serde_json::Value;

/// Arguments of `runyard pin`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Deployment, or else MODEL or MODEL@ALIAS; without it, list the pins
    #[arg(requires = "reason")]
    name: Option<String>,
    /// Reason, shown with each release that waits
    #[arg(long, value_name = "TEXT", requires = "name")]
    reason: Option<String>,
}

/// Runs `runyard pin`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let Some((name, reason)) = args.name.zip(args.reason) else {
        let client = env.read_only_client().await?;
        env.printer.show(&PinList(list(&client, &client.project).await?))?;
        return Ok(ExitOutcome::OK);
    };

    let client = env.client().await?;
    let request = v1::PinRequest { project: client.project.clone(), name, reason };
    let pinned = client.write(|client| {
        let (mut models, request) = (client.models(), request.clone());
        async move { models.pin(request).await }
    });
    report(env, pinned.await?)
}

pub(super) async fn list(client: &Client, project: &str) -> Result<v1::Pins> {
    let listing = client.read(|client| {
        let (mut models, project) = (client.models(), project.to_owned());
        async move { models.list_pins(v1::ListPinsRequest { project }).await }
    });
    listing.await
}

/// Prints what a request did to the pins.
pub(super) fn report(env: &CommandContext, pins: v1::Pins) -> Result<ExitOutcome> {
    pins.notes.iter().for_each(|note| env.printer.note(&escape_controls(note)));
    if env.printer.is_structured_format() {
        env.printer.show(&PinList(pins))?;
    }
    Ok(ExitOutcome::OK)
}

/// Printable pins, oldest first.
struct PinList(v1::Pins);

impl Printable for PinList {
    fn json(&self) -> Result<Value> {
        json_of("Pins", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0.items.iter().map(|pin| pin.name.clone()).filter(|name| !name.is_empty()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [
            Column::untruncated("NAME"),
            Column::untruncated("AGE"),
            Column::untruncated("ENDS WITH"),
            Column::new("REASON"),
        ];
        let mut table = Table::new(columns, "Nothing is pinned.");
        for pin in &self.0.items {
            let end = match (pin.from_rollback, pin.name.is_empty()) {
                (true, _) => "approval or unpin",
                (false, false) => "unpin",
                (false, true) => "unpin --restore",
            };
            table.row([
                Cell::new(&pin.name),
                Cell::age(options, pin.created_ms),
                Cell::new(end),
                Cell::lines(&pin.message),
            ]);
        }
        table
    }
}
