//! `runyard quota`: shows and sets per-project resource limits and fair-share weights.

use std::str::FromStr;

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table, Tone, bytes};
use runyard_proto::v1;
use runyard_types::ByteSize;

use crate::commands::list::{IndexedList, ListItem};

/// Arguments of `runyard quota`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: QuotaCommand,
}

#[derive(Debug, clap::Subcommand)]
enum QuotaCommand {
    /// List each project's usage, limits and weight
    Ls,
    /// Set a project's limits or weight; work that it already has continues
    Set {
        /// Project name
        project: String,
        /// Maximum number of unfinished runs; `none` removes the limit
        #[arg(long, value_name = "N", required_unless_present_any = ["tasks", "gpus", "stored", "weight"])]
        runs: Option<QuotaLimit>,
        /// Maximum number of unfinished tasks, including waiting ones; `none` removes the limit
        #[arg(long, value_name = "N")]
        tasks: Option<QuotaLimit>,
        /// Maximum number of GPUs in use at once; work that would exceed it waits. `none` removes
        /// the limit
        #[arg(long, value_name = "N")]
        gpus: Option<QuotaLimit>,
        /// Blob store usage at which new uploads are rejected, such as 2TB; `none` removes the
        /// limit. Running work can always store its logs and results
        #[arg(long, value_name = "SIZE")]
        stored: Option<QuotaLimit<ByteSize>>,
        /// Fair-share weight, from 1 (the default) to 10000. When projects compete, one with weight
        /// 2 gets twice the GPU time of one with weight 1
        #[arg(long, value_name = "N")]
        weight: Option<u32>,
    },
}

/// The value of a limit flag. `None` stands for `none`, which removes the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct QuotaLimit<T = u32>(Option<T>);

impl FromStr for QuotaLimit {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self(None));
        }
        text.parse()
            .map(|limit| Self(Some(limit)))
            .map_err(|_| "expected a number or `none`".to_owned())
    }
}

impl FromStr for QuotaLimit<ByteSize> {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self(None));
        }
        ByteSize::parse(text)
            .map(|limit| Self(Some(limit)))
            .map_err(|error| format!("{error}, or `none`"))
    }
}

/// Runs a `runyard quota` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let list = match args.verb {
        QuotaCommand::Ls => {
            let client = env.read_only_client().await?;
            let read = client.read(|client| {
                let mut fleet = client.fleet();
                async move { fleet.list_quotas(v1::ListQuotasRequest {}).await }
            });
            let response = read.await?;
            IndexedList { raft_index: response.index, items: response.items }
        }
        QuotaCommand::Set { project, runs, tasks, gpus, stored, weight } => {
            if project.is_empty() {
                return Err(CliError::usage("a project name is required"));
            }

            let is_unlimited = |limit: Option<QuotaLimit>| limit == Some(QuotaLimit(None));
            let request = v1::SetQuotaRequest {
                name: project,
                runs: runs.and_then(|limit| limit.0),
                tasks: tasks.and_then(|limit| limit.0),
                unlimited_runs: is_unlimited(runs),
                unlimited_tasks: is_unlimited(tasks),
                stored_bytes: stored.and_then(|limit| limit.0).map(ByteSize::get),
                unlimited_stored: stored == Some(QuotaLimit(None)),
                gpus: gpus.and_then(|limit| limit.0),
                unlimited_gpus: is_unlimited(gpus),
                weight,
            };

            let client = env.client().await?;
            let quota = client
                .write(|client| {
                    let (mut fleet, request) = (client.fleet(), request.clone());
                    async move { fleet.set_quota(request).await }
                })
                .await?;

            // This response carries no log index.
            IndexedList { raft_index: 0, items: vec![quota] }
        }
    };

    env.printer.show(&list)?;
    list.items
        .iter()
        .filter_map(unused_project_warning)
        .for_each(|warning| env.printer.warn(&warning));
    Ok(ExitOutcome::OK)
}

/// Returns a warning if a quota is set for a project that has never been used, since its name may
/// be a typo. This is not an error, because scripts set quotas before a project's first use.
fn unused_project_warning(quota: &v1::Quota) -> Option<String> {
    let v1::Quota { name, runs, tasks, gpus, stored_bytes, weight, is_new, .. } = quota;
    let has_quota = runs.or(*tasks).or(*gpus).is_some() || stored_bytes.is_some() || *weight > 1;
    (*is_new && has_quota).then(|| {
        format!(
            "the quota is set, but project {name} has never had any runs, users or stored data; if the name \
             is a typo, set each limit to `none` and the weight to 1 to remove the quota"
        )
    })
}

impl ListItem for v1::Quota {
    const MESSAGE: &'static str = "Quota";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn table(items: &[Self], _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("PROJECT"),
            Column::new("RUNS"),
            Column::new("MOST RUNS"),
            Column::new("TASKS"),
            Column::new("MOST TASKS"),
            Column::new("GPUS"),
            Column::new("MOST GPUS"),
            Column::new("STORED"),
            Column::new("MOST STORED"),
            Column::new("WEIGHT"),
        ];

        let mut table = Table::new(columns, "No project has any usage or a quota.");
        let format_limit =
            |limit: Option<u32>| limit.map_or_else(|| "-".to_owned(), |n| n.to_string());
        for quota in items {
            let used = quota.stored_bytes_used;
            let stored = match quota.stored_bytes {
                Some(limit) if used >= limit => {
                    Cell::with_csv(format!("{} (full)", bytes(used)), used).with_tone(Tone::Bad)
                }
                _ => Cell::bytes(used),
            };
            table.row([
                Cell::new(&quota.name),
                Cell::new(quota.runs_used),
                Cell::new(format_limit(quota.runs)),
                Cell::new(quota.tasks_used),
                Cell::new(format_limit(quota.tasks)),
                Cell::new(runyard_output::gpu_amount(quota.gpu_thousandths_used)),
                Cell::new(format_limit(quota.gpus)),
                stored,
                Cell::new(quota.stored_bytes.map_or_else(|| "-".to_owned(), bytes)),
                Cell::new(format_limit(Some(quota.weight).filter(|weight| *weight > 0))),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_for_unknown_project_warns() {
        let quota = |runs, is_new| {
            unused_project_warning(&v1::Quota {
                name: "visoin".into(),
                runs,
                is_new,
                ..Default::default()
            })
        };
        let warning = quota(Some(3), true).expect("it may be a slip");
        assert!(warning.contains("project visoin has never had any runs"), "{warning}");
        assert_eq!((quota(Some(3), false), quota(None, true)), (None, None), "it was taken back");
    }

    #[test]
    fn quota_limit_is_a_number_or_none() {
        assert_eq!("0".parse(), Ok(QuotaLimit(Some(0))));
        assert_eq!("none".parse::<QuotaLimit>(), Ok(QuotaLimit(None)));
        assert_eq!("2TB".parse(), Ok(QuotaLimit(Some(ByteSize(2_000_000_000_000)))));
        assert_eq!("none".parse(), Ok(QuotaLimit::<ByteSize>(None)));
        for text in ["", "-1", "all", "4294967296"] {
            assert!(text.parse::<QuotaLimit>().is_err(), "{text}");
        }
    }
}
