//! `runyard describe`: shows the details of a run, stage, task, node, model or deployment.

mod node;
mod run_view;
mod serving;
mod sweep;
mod trigger;

pub(crate) use node::NodeView;
pub(crate) use run_view::{RunView, commit};
pub(crate) use serving::{DeploymentView, ModelView, describe_failed_rollout};
pub(crate) use sweep::listed_tasks;
pub(crate) use trigger::{short_ref, trigger_facts};

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::Printable;
use runyard_proto::v1;

use crate::commands::stdin;

/// Arguments of `runyard describe`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run, stage, task, node, model or deployment
    #[arg(value_name = "NAME")]
    name: String,
    /// Also show its events
    #[arg(long)]
    events: bool,
}

/// Runs `runyard describe`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.reader().await?;
    let name = stdin::name(&args.name)?;
    let mut parts: Vec<(&str, Box<dyn Printable>)> = Vec::new();
    let found = async {
        let target = client.target(&name).await?;
        let run = client.run(&target.run).await?;
        Ok::<_, CliError>((target, run))
    };
    let subject = match found.await {
        Ok((target, run)) => {
            parts.push(("", Box::new(RunView::part(run, &target)?)));
            target.key()
        }
        // A name like `node-1` looks like a run, so try the other kinds if no run matches.
        Err(error)
            if matches!(error.kind, CliErrorKind::Usage | CliErrorKind::NotFound)
                && is_plain(&name) =>
        {
            parts = other(&client, &name).await?;
            name
        }
        Err(error) => return Err(error),
    };
    if args.events {
        let events = super::events::collect(&client, &subject, 200).await?;
        parts.push(("events", Box::new(super::events::EventList(events))));
    }
    let parts: Vec<(&str, &dyn Printable)> =
        parts.iter().map(|(key, part)| (*key, part.as_ref())).collect();
    env.printer.show_parts(&parts)?;
    Ok(ExitOutcome::OK)
}

fn is_plain(name: &str) -> bool {
    !name.contains('/') && !name.starts_with('@')
}

/// Looks up `name` as a node, a model and a deployment, and returns every match. Each match is
/// keyed by its kind, so that structured output has the same shape for any number of matches.
async fn other(client: &Client, name: &str) -> Result<Vec<(&'static str, Box<dyn Printable>)>> {
    let mut found: Vec<(&'static str, Box<dyn Printable>)> = Vec::new();
    if let Some(node) = present(crate::commands::admin::nodes::get(client, name).await)? {
        found.push(("node", Box::new(NodeView(node))));
    }
    if let Some(model) = present(crate::commands::models::registry::get(client, name).await)? {
        found.push(("model", Box::new(ModelView(model))));
    }
    if let Some(deployment) = present(crate::commands::models::deploy::get(client, name).await)? {
        found.push(("deployment", Box::new(DeploymentView(deployment))));
    }
    match found.is_empty() {
        false => Ok(found),
        true => {
            let help = match name.split_once('@') {
                Some((head, _)) => format!(
                    "`runyard why {name}` shows a model version's lineage; `runyard deploy get {head}` \
                     shows a deployment's revisions"
                ),
                None => "list names with `runyard ps -a`, `runyard nodes ls`, `runyard models ls` or `runyard \
                     deploy ls`".to_owned(),
            };
            Err(CliError::not_found(format!("no run, node, model or deployment named `{name}`"))
                .help(help))
        }
    }
}

fn present<T>(answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Ok(thing) => Ok(Some(thing)),
        Err(error) if matches!(error.kind, CliErrorKind::NotFound | CliErrorKind::Usage) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Formats `key: value` lines with aligned values, omitting empty ones.
pub(crate) fn fields(pairs: &[(&str, String)]) -> String {
    let shown = || pairs.iter().filter(|(_, value)| !value.is_empty());
    let width = shown().map(|(key, _)| key.len()).max().unwrap_or(0) + 2;
    shown()
        .map(|(key, value)| {
            format!("{:width$}{}\n", format!("{key}:"), runyard_output::plain(value))
        })
        .collect()
}

/// Formats a run's Git commit, subject, branch and author as one line. Empty if there is no commit.
pub(crate) fn git_line(git: &v1::Git) -> String {
    match git.commit.is_empty() {
        true => String::new(),
        false => format!("{} {} ({}, {})", commit(git), git.subject, git.branch, git.author),
    }
}
