//! `runyard nodes maintenance`: schedules, lists and cancels maintenance windows.

use std::time::Duration;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, json_of, time_to_minute};
use runyard_proto::v1;
use runyard_types::DurationMs;
use serde_json::{Value, json};

use crate::commands::list::IndexedList;
use crate::commands::value_parsers::parse_duration;

/// Arguments of `runyard nodes maintenance`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Option<MaintenanceCommand>,
    #[command(flatten)]
    plan: MaintenanceArgs,
}

#[derive(Debug, clap::Subcommand)]
enum MaintenanceCommand {
    /// List scheduled maintenance windows
    Ls,
    /// Cancel a maintenance window and uncordon the nodes that it closed
    Cancel {
        /// Window number, from `ls`
        number: u64,
    },
}

#[derive(Debug, clap::Args)]
struct MaintenanceArgs {
    /// Node name
    #[arg(required_unless_present = "label")]
    node: Option<String>,
    /// Select all nodes with this label instead of a single node
    #[arg(long, value_name = "KEY=VALUE", conflicts_with = "node")]
    label: Option<String>,
    /// Start time: a duration from now (2h) or a UTC timestamp (2026-01-31T22:00:00Z)
    #[arg(long, value_name = "TIME", required = true)]
    at: Option<String>,
    /// Length of the window
    #[arg(long = "for", value_name = "DURATION", required = true, value_parser = parse_duration)]
    lasts: Option<Duration>,
    /// Repeat at this interval until cancelled, such as 7d for weekly
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    every: Option<Duration>,
    /// Start draining this long before the window, giving work without checkpoints time to finish
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    drain_before: Option<Duration>,
    /// Reason, shown to other users
    #[arg(long, default_value = "", hide_default_value = true)]
    reason: String,
}

impl Args {
    pub(super) fn only_reads(&self) -> bool {
        matches!(self.verb, Some(MaintenanceCommand::Ls))
    }
}

/// Runs a `runyard nodes maintenance` subcommand, or schedules a window if none is given.
pub(super) async fn run(args: Args, client: &Client, env: &CommandContext) -> Result<ExitOutcome> {
    match args.verb {
        Some(MaintenanceCommand::Ls) => env.printer.show(&MaintenanceList(list(client).await?))?,
        Some(MaintenanceCommand::Cancel { number }) => {
            let cancelled = client.write(|client| {
                let mut fleet = client.fleet();
                let request = v1::CancelMaintenanceRequest { number };
                async move { fleet.cancel_maintenance(request).await }
            });
            cancelled.await.map_err(|error| {
                error.help("`runyard nodes maintenance ls` lists the scheduled windows")
            })?;
            env.printer.show_if_structured(&json!({ "number": number, "cancelled": true }))?;
            env.printer.note(&format!("cancelled maintenance window {number}"));
        }
        None => schedule(client, env, args.plan).await?,
    }
    Ok(ExitOutcome::OK)
}

async fn list(client: &Client) -> Result<IndexedList<v1::Maintenance>> {
    let read = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.list_maintenance(v1::ListMaintenanceRequest {}).await }
    });
    let response = read.await?;
    Ok(IndexedList { raft_index: response.index, items: response.items })
}

async fn schedule(client: &Client, env: &CommandContext, args: MaintenanceArgs) -> Result<()> {
    let to_ms = |duration: Option<Duration>| {
        duration.map_or(0, |duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    };
    let request = v1::PlanMaintenanceRequest {
        node: args.node.unwrap_or_default(),
        label: args.label.unwrap_or_default(),
        from_ms: parse_start_time(
            &args.at.unwrap_or_default(),
            env.printer.render_options().now_ms,
        )?,
        lasts_ms: to_ms(args.lasts),
        lead_ms: to_ms(args.drain_before),
        reason: args.reason,
        every_ms: to_ms(args.every),
    };

    let window = client.write(|client| {
        let (mut fleet, request) = (client.fleet(), request.clone());
        async move { fleet.plan_maintenance(request).await }
    });
    let window = window.await.map_err(super::with_node_list_hint)?;

    if env.printer.is_structured_format() {
        env.printer.show_if_structured(&json_of("Maintenance", &window)?)?;
    }
    let repetition = match window.every_ms {
        0 => String::new(),
        ms => format!(", repeating every {}", DurationMs(ms)),
    };
    env.printer.note(&format!(
        "scheduled maintenance window {} from {} to {}{repetition}; work that is unlikely to finish before it \
         starts will not be placed on {}",
        window.number,
        time_to_minute(window.from_ms),
        time_to_minute(window.until_ms),
        describe_nodes(&window)
    ));
    env.printer.suggest_command(&format!("runyard nodes maintenance cancel {}", window.number));
    Ok(())
}

/// Parses `--at`, either a duration from now (`2h`) or a timestamp, into milliseconds since the
/// Unix epoch.
fn parse_start_time(text: &str, now_ms: u64) -> Result<u64> {
    if let Ok(delay) = DurationMs::parse(text) {
        return Ok(now_ms.saturating_add(delay.get()));
    }

    let time = humantime::parse_rfc3339_weak(text).map_err(|error| {
        CliError::usage(format!("invalid time `{text}` for --at"))
            .because(error)
            .help("use a duration from now (2h) or a UTC timestamp (2026-01-31T22:00:00Z)")
    })?;
    let since_epoch = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Ok(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

fn describe_nodes(window: &v1::Maintenance) -> String {
    match window.node.as_str() {
        "" => format!("nodes with {}", window.label),
        node => node.to_owned(),
    }
}

struct MaintenanceList(IndexedList<v1::Maintenance>);

impl Printable for MaintenanceList {
    fn json(&self) -> Result<Value> {
        self.0.to_json("Maintenance")
    }

    fn names(&self) -> Vec<String> {
        self.0.items.iter().map(|window| window.number.to_string()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [
            Column::new("NUMBER"),
            Column::new("NODES"),
            Column::untruncated("STATE"),
            Column::untruncated("FROM"),
            Column::untruncated("UNTIL"),
            Column::wide_only_if("EVERY", self.0.items.iter().all(|window| window.every_ms == 0)),
            Column::wide_only_if(
                "DRAINED BEFORE",
                self.0.items.iter().all(|window| window.lead_ms == 0),
            ),
            Column::new("REASON"),
            Column::wide_only("BY"),
        ];

        let mut table = Table::new(columns, "No maintenance is scheduled.");
        for window in &self.0.items {
            let duration = |ms| if ms == 0 { String::new() } else { DurationMs(ms).to_string() };
            table.row([
                Cell::new(window.number),
                Cell::new(describe_nodes(window)),
                Cell::state(&window.state),
                Cell::time(options, window.from_ms),
                Cell::time(options, window.until_ms),
                Cell::with_csv(duration(window.every_ms), window.every_ms),
                Cell::with_csv(duration(window.lead_ms), window.lead_ms),
                Cell::new(&window.reason),
                Cell::new(&window.principal),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maintenance_start_is_a_duration_or_timestamp() {
        assert_eq!(parse_start_time("2h", 1_000).expect("parses"), 7_201_000);
        assert_eq!(parse_start_time("1970-01-01T00:00:02Z", 9).expect("parses"), 2_000);
        let refused = parse_start_time("tonight", 9).expect_err("is refused").render();
        assert!(refused.contains("2026-01-31T22:00:00Z"), "{refused}");
    }
}
