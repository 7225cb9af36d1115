//! `runyard doctor`: checks this installation and its connection to the cluster, or a node, and
//! suggests a remedy for each problem.

mod checks;
mod deployments;
mod node;
mod projects;
mod triggers;

use runyard_client::{CommandContext, request_once};
use runyard_errors::{CliErrorKind, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, escape_controls, glyph, wrap_text,
};
use runyard_proto::v1::{self, HostCheck};
use serde_json::Value;

use crate::commands::list::IndexedList;

/// Arguments of `runyard doctor`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Check this node instead; its agent runs the host checks
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

/// Runs `runyard doctor`. The exit code is 1 if any check fails.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let checks = match &args.node {
        None => checks::run_all(env).await,
        Some(name) => {
            let client = env.client().await?;
            let node = crate::commands::admin::nodes::get(&client, name).await?;
            let status = request_once(client.fleet().status(v1::StatusRequest {})).await?;
            let mut checks = node::coordinator_checks(
                &node,
                &status.version,
                env.printer.render_options().now_ms,
            );
            checks.extend(node::host_checks(&client, &node).await?);
            checks
        }
    };

    let has_failure = checks.iter().any(|check| check.is_failure());
    // The checks do not come from the replicated state, so they have no Raft index.
    env.printer.show(&HostCheckList(IndexedList { raft_index: 0, items: checks }))?;
    Ok(if has_failure { ExitOutcome::of(CliErrorKind::Failed) } else { ExitOutcome::OK })
}

struct HostCheckList(IndexedList<HostCheck>);

impl Printable for HostCheckList {
    fn json(&self) -> Result<Value> {
        self.0.to_json("HostCheck")
    }

    fn names(&self) -> Vec<String> {
        let bad = self.0.items.iter().filter(|check| !check.is_ok());
        bad.map(|check| check.name.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("CHECK"),
            Column::new("STATE"),
            Column::new("FOUND"),
            Column::new("REMEDY"),
        ];
        let mut table = Table::new(columns, "");
        for check in &self.0.items {
            table.row([
                Cell::new(&check.name),
                Cell::state(&check.state),
                Cell::new(&check.found),
                Cell::new(&check.remedy),
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let width = self.0.items.iter().map(|check| check.name.len()).max().unwrap_or(0);
        // Wrap long text so that it stays within its own column.
        let text_width = options
            .width
            .map_or(usize::MAX, |columns| usize::from(columns).saturating_sub(width + 6));
        let line_break = format!("\n{:1$}", "", width + 4);

        let mut out = String::new();
        for check in &self.0.items {
            let finding = wrap_text(&escape_controls(&check.found), text_width).join(&line_break);
            out.push_str(&format!("{} {:width$}  {finding}\n", glyph(&check.state), check.name));
            if !check.remedy.is_empty() {
                let remedy = wrap_text(&escape_controls(&check.remedy), text_width)
                    .join(&format!("{line_break}  "));
                out.push_str(&format!("  {:width$}  → {remedy}\n", ""));
            }
        }
        Some(out)
    }
}
