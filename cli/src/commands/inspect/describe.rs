//! `runyard describe`: shows the details of a run, stage, task, node, dataset, model or deployment.

mod capture;
mod health;
mod live;
mod model_version;
mod node;
mod outcomes;
mod rollout;
mod run_view;
mod serving;
mod shards;
mod sweep;
mod tokens;
mod trigger;

pub(crate) use capture::{describe_rows, describe_skips, exact_duration, exact_percent};
pub(crate) use health::{state_cell, state_with_health};
pub(crate) use model_version::{
    ModelVersionView, format_key_values, format_metrics, format_score, outdated_field,
    pending_alias_suffix, version_cell,
};
pub(crate) use node::NodeView;
pub(crate) use outcomes::{count_cell, success_cell};
pub(crate) use run_view::{RunView, describe_endpoints, short_commit};
pub(crate) use serving::{DeploymentView, ModelView, describe_failed_rollout};
pub(crate) use sweep::task_rows;
pub(crate) use tokens::token_sum;
pub(crate) use trigger::{short_ref, trigger_facts};

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::Printable;
use runyard_proto::v1;

use crate::commands::data::datasets;
use crate::commands::models::registry;
use crate::commands::stdin;

/// Arguments of `runyard describe`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run, stage, task, node, dataset, model or deployment; NAME@VERSION selects a version
    #[arg(value_name = "NAME")]
    name: String,
    /// Also show its events
    #[arg(long)]
    events: bool,
}

/// Runs `runyard describe`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.read_only_client().await?;
    let name = stdin::expand_dash(&args.name)?;

    // Each part has its key in structured output; a part with an empty key is the top level.
    let mut parts: Vec<(&str, Box<dyn Printable>)> = Vec::new();
    let run_lookup = async {
        let target = client.resolve_target(&name).await?;
        let run = client.get_run(&target.run).await?;
        Ok::<_, CliError>((target, run))
    };
    let subject = match run_lookup.await {
        Ok((target, run)) => {
            parts.push(("", Box::new(RunView::for_target(run, &target)?)));
            target.key()
        }
        Err(_) if name.starts_with("dataset://") => {
            parts.push(("dataset", Box::new(datasets::get(&client, &name).await?)));
            name.replacen("dataset://", "", 1)
        }
        Err(_) if name.starts_with("model://") => {
            parts.push(("model", registry::fetch_view(&client, &name).await?));
            name.replacen("model://", "", 1)
        }
        // A name like `node-1` looks like a run, so try the other kinds if no run matches.
        Err(error)
            if matches!(error.kind, CliErrorKind::Usage | CliErrorKind::NotFound)
                && is_bare_name(&name) =>
        {
            parts = find_non_run_objects(&client, &name).await?;
            name
        }
        Err(error) => return Err(error),
    };

    if args.events {
        let limit = env.printer.default_limit(200).unwrap_or(0);
        let events = super::events::fetch_about(&client, &subject, limit).await?;
        parts.push(("events", Box::new(super::events::EventList(events))));
    }

    let parts: Vec<(&str, &dyn Printable)> =
        parts.iter().map(|(key, part)| (*key, part.as_ref())).collect();
    env.printer.show_parts(&parts)?;
    Ok(ExitOutcome::OK)
}

fn is_bare_name(name: &str) -> bool {
    !name.contains('/') && !name.starts_with('@')
}

/// Looks up `name` as a node, a model, a deployment and a dataset, and returns every match. Each match is
/// keyed by its kind, so that structured output has the same shape for any number of matches.
async fn find_non_run_objects(
    client: &Client,
    name: &str,
) -> Result<Vec<(&'static str, Box<dyn Printable>)>> {
    let mut views: Vec<(&'static str, Box<dyn Printable>)> = Vec::new();
    if let Some(node) = none_if_missing(crate::commands::admin::nodes::get(client, name).await)? {
        views.push(("node", Box::new(NodeView(node))));
    }
    if let Some(model) = none_if_missing(registry::fetch_view(client, name).await)? {
        views.push(("model", model));
    }
    if let Some(deployment) =
        none_if_missing(crate::commands::models::deploy::get(client, name).await)?
    {
        views.push(("deployment", Box::new(DeploymentView(deployment))));
    }
    if let Some(dataset) = none_if_missing(datasets::get(client, name).await)? {
        views.push(("dataset", Box::new(dataset)));
    }

    if !views.is_empty() {
        return Ok(views);
    }
    Err(match name.split_once('@') {
        Some((base_name, _)) => CliError::not_found(format!("no model or dataset version named `{name}`"))
            .help(format!("`runyard describe {base_name}` shows the versions, aliases or revisions")),
        None => CliError::not_found(format!("no run, node, dataset, model or deployment named `{name}`")).help(
            "list names with `runyard ps -a`, `runyard nodes ls`, `runyard datasets ls`, `runyard models ls` \
             or `runyard deploy ls`",
        ),
    })
}

fn none_if_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind, CliErrorKind::NotFound | CliErrorKind::Usage) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Formats `key: value` lines with aligned values, omitting empty ones.
pub(crate) fn format_fields(pairs: &[(&str, String)]) -> String {
    let non_empty = || pairs.iter().filter(|(_, value)| !value.is_empty());
    let width = non_empty().map(|(key, _)| key.len()).max().unwrap_or(0) + 2;
    non_empty()
        .map(|(key, value)| {
            format!("{:width$}{}\n", format!("{key}:"), runyard_output::escape_controls(value))
        })
        .collect()
}

/// Formats a run's Git commit, subject, branch and author as one line. Empty if there is no commit.
pub(crate) fn git_line(git: &v1::Git) -> String {
    if git.commit.is_empty() {
        String::new()
    } else if git.branch.is_empty() {
        format!("{} {} ({})", short_commit(git), git.subject, git.author)
    } else {
        format!("{} {} ({}, {})", short_commit(git), git.subject, git.branch, git.author)
    }
}
