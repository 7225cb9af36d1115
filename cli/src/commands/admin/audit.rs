//! `runyard audit`: queries the audit log of API requests and their outcomes.

use std::net::IpAddr;

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table, escape_controls, json_of};
use runyard_proto::v1;
use runyard_types::states::AuditResult;

use super::user::explicit_project_flag;
use crate::commands::list::{IndexedList, ListItem};
use crate::commands::runs::logs::parse_past_time;

/// Arguments of `runyard audit`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show entries from this time on: a duration ago (7d) or a timestamp (2026-01-31T12:00:00Z)
    #[arg(long, value_name = "WHEN")]
    since: Option<String>,
    /// Show entries up to this time, in the same format as --since
    #[arg(long, value_name = "WHEN")]
    until: Option<String>,
    /// Show only requests by this user
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    user: String,
    /// Show only requests from this IP address
    #[arg(long, value_name = "IP")]
    from: Option<IpAddr>,
    /// Show only requests whose method name contains this text, such as SetUser
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    call: String,
    /// Show only requests whose subject (a run, node, user or token) contains this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    about: String,
    /// Show only requests with this outcome
    #[arg(long, value_enum)]
    result: Option<OutcomeFilter>,
    /// Show only the newest N entries; 0 shows all
    ///
    /// [default: 200 in a table or Markdown, otherwise all]
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<u32>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum OutcomeFilter {
    Ok,
    /// Rejected for lack of a role or a valid token
    Refused,
    Failed,
    /// The client did not wait for the response; the request may have taken effect
    Left,
}

/// Default number of entries in a table: a few screens.
const DEFAULT_TABLE_LIMIT: u32 = 200;

/// Formats an IP address in the canonical form used in the audit log, because coordinators compare
/// addresses as text.
fn canonical_address(address: IpAddr) -> String {
    address.to_canonical().to_string()
}

/// Runs `runyard audit`. Each coordinator keeps its own audit log, so the coordinator that receives
/// the request also collects the others' entries.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let now_ms = env.printer.render_options().now_ms;
    let parse_time = |flag, text: Option<String>| {
        text.map_or(Ok(0), |text| parse_past_time(flag, &text, now_ms))
    };
    let result = args.result.map_or("", |result| match result {
        OutcomeFilter::Ok => AuditResult::Ok.as_str(),
        OutcomeFilter::Refused => AuditResult::Refused.as_str(),
        OutcomeFilter::Failed => AuditResult::Failed.as_str(),
        OutcomeFilter::Left => AuditResult::Left.as_str(),
    });
    let request = v1::AuditRequest {
        since_ms: parse_time("--since", args.since)?,
        until_ms: parse_time("--until", args.until)?,
        user: args.user,
        address: args.from.map(canonical_address).unwrap_or_default(),
        call: args.call,
        // Filter by the `--project` flag only: a configured default project would hide cluster-wide
        // entries.
        in_project: explicit_project_flag(env),
        subject: args.about,
        result: result.to_owned(),
        limit: args.limit.or(env.printer.default_limit(DEFAULT_TABLE_LIMIT)).unwrap_or(0),
        // Include the entries of all coordinators.
        group: true,
    };

    let client = env.read_only_client().await?;
    let read = client.read(|client| {
        let (mut fleet, request) = (client.fleet(), request.clone());
        async move { fleet.audit(request).await }
    });
    let mut stream = read.await?;

    // Stream structured output entry by entry, since there may be gigabytes. A table needs all its
    // rows before it can be rendered.
    let mut structured_list = env.printer.streaming_list();
    let mut rows = Vec::new();
    while let Some(entry) = stream.message().await? {
        // Such an entry stands in for a coordinator whose log could not be read.
        if entry.missing {
            env.printer.warn(&format!(
                "audit log entries from coordinator {} are missing: {}",
                entry.peer,
                escape_controls(&entry.message)
            ));
        } else if structured_list.is_structured() {
            env.printer.write_stdout(
                structured_list.format_item(&json_of("AuditEntry", &entry)?)?.as_bytes(),
            )?;
        } else {
            rows.push(entry);
        }
    }

    if structured_list.is_structured() {
        env.printer.write_stdout(structured_list.closing_text().as_bytes())?;
    } else {
        env.printer.show(&IndexedList { raft_index: 0, items: rows })?;
    }
    Ok(ExitOutcome::OK)
}

impl ListItem for v1::AuditEntry {
    const MESSAGE: &'static str = "AuditEntry";

    fn name(&self) -> String {
        self.request.clone()
    }

    fn table(items: &[Self], options: &RenderOptions) -> Table {
        // `times` counts the repeats of a refused request, and `request` is a request's ID.
        let columns = [
            Column::untruncated("TIME"),
            Column::new("USER"),
            Column::new("FROM"),
            Column::new("CALL"),
            Column::wide_only_if(
                "PROJECT",
                items.iter().all(|entry| matches!(entry.project.as_str(), "" | "default")),
            ),
            Column::new("ABOUT"),
            Column::new("RESULT"),
            Column::wide_only_if("TIMES", items.iter().all(|entry| entry.times < 2)),
            Column::wide_only("TOKEN"),
            Column::wide_only("REQUEST"),
            Column::wide_only("COORDINATOR"),
            Column::wide_only("MESSAGE"),
        ];
        let mut table = Table::new(columns, "No audit log entries.");
        for entry in items {
            table.row([
                Cell::time(options, entry.at_ms),
                Cell::new(&entry.user),
                Cell::new(&entry.address),
                Cell::new(&entry.call),
                Cell::new(&entry.project),
                Cell::new(&entry.subject),
                Cell::state(&entry.result),
                Cell::new(entry.times),
                Cell::new(&entry.token),
                Cell::new(&entry.request),
                Cell::new(&entry.peer),
                Cell::new(&entry.message),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_address_filter_is_normalized() {
        for (written, wanted) in
            [("10.0.0.7", "10.0.0.7"), ("::ffff:10.0.0.7", "10.0.0.7"), ("FD00:0:0::7", "fd00::7")]
        {
            assert_eq!(canonical_address(written.parse().expect("an address")), wanted);
        }
    }
}
