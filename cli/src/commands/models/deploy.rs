//! `runyard deploy`: shows and removes deployments, controls their rollouts, replicas and keys,
//! and adds labels and predictions to their captured rows.

mod keys;
mod labels;
mod predictions;
mod replicas;
pub(crate) mod rollout;

use runyard_client::{Client, CommandContext, request_once};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table, escape_controls};
use runyard_proto::v1;
use serde_json::json;

use crate::commands::inspect::describe::{
    DeploymentView, count_cell, describe_failed_rollout, state_cell, success_cell,
};
use crate::commands::list::{IndexedList, ListItem};
use crate::commands::projects::{AcrossProjects, list_in_all};
use crate::commands::runs::run::failure_logs::quote_log_tail;

/// Arguments of `runyard deploy`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: DeployCommand,
}

#[derive(Debug, clap::Subcommand)]
enum DeployCommand {
    /// List deployments
    Ls {
        /// List the deployments of every project that you can read
        #[arg(long)]
        all_projects: bool,
    },
    /// Show a deployment's revisions, replicas, requests and errors, and its live quality
    Get {
        /// Deployment name
        name: String,
    },
    /// Move a rollout to its next step now, or approve the step or the moved alias that waits
    Promote {
        #[command(flatten)]
        target: rollout::Target,
        /// Skip all remaining steps and give the new revision all traffic
        #[arg(long)]
        full: bool,
    },
    /// Keep a rollout at its current step; it can still be rolled back
    Pause(rollout::Target),
    /// Let a paused rollout continue
    Resume(rollout::Target),
    /// Change the number of replicas, until `replicas` changes in the pipeline file
    Scale {
        /// Deployment name
        name: String,
        /// Number of replicas
        #[arg(value_name = "N")]
        replicas: u32,
    },
    /// Replace the replicas one at a time; where there is room, the new one is ready first
    Restart {
        /// Deployment name
        name: String,
    },
    /// Add labels to the rows that a deployment has captured
    ///
    /// The table needs the column `label`, and `request_id` or the capture's `key`. With request
    /// IDs, `row` is the position in a batch. With a key, `time` is when the label became known.
    /// One command takes up to 1,000,000 labels. A table with an error changes nothing, and neither
    /// does sending the same table again.
    ///
    /// Column names match in any case, and with or without spaces, `_` and `-`. In CSV, numbers,
    /// `true`, `false` and JSON lists get their type, and `007` stays text. Empty labels, `NA` and
    /// `None` are skipped. A time is ISO 8601 or Unix time, in UTC unless it has an offset. A table
    /// with both request IDs and the key is joined by the IDs.
    ///
    /// A label may have 64 KiB, and all labels 128 MiB. Labels that match no row are not kept; if
    /// none matches, the exit code is 1.
    Labels(labels::Args),
    /// Add a table of predictions to the rows that a deployment has captured
    ///
    /// The table needs `prediction`, `y_score` or a column that the capture's `columns` names, and
    /// `request_id` or the capture's `key`. It may have `time` and `model_version`. Other columns
    /// are features. A table with an error adds nothing, and neither does the same table again.
    Predictions(predictions::Args),
    /// Manage the API keys with which clients call a deployment
    #[command(subcommand)]
    Keys(keys::KeysCommand),
    /// Stop serving a deployment and delete it
    Rm {
        /// Deployment name
        name: String,
    },
}

/// Runs a `runyard deploy` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = match &args.verb {
        DeployCommand::Ls { .. }
        | DeployCommand::Get { .. }
        | DeployCommand::Keys(keys::KeysCommand::Ls { .. }) => env.read_only_client().await?,
        _ => env.client().await?,
    };

    match args.verb {
        DeployCommand::Ls { all_projects: true } => {
            let list = list_in_all(&client, |client| async move { list(&client).await }).await?;
            let projects = list.items.iter().map(|item| item.project.clone()).collect();
            env.printer.show(&AcrossProjects { projects, list })?;
        }
        DeployCommand::Ls { all_projects: false } => env.printer.show(&list(&client).await?)?,
        DeployCommand::Get { name } => {
            let view = DeploymentView(get(&client, &name).await?);
            env.printer.show(&view)?;
            if !env.printer.is_machine_readable() {
                print_starting_log(env, &client, &view.0).await;
            }
        }
        DeployCommand::Promote { target, full } => {
            let action = if full { "promote-full" } else { "promote" };
            rollout::control(env, &client, target, action).await?;
        }
        DeployCommand::Pause(target) => rollout::control(env, &client, target, "pause").await?,
        DeployCommand::Resume(target) => rollout::control(env, &client, target, "resume").await?,
        DeployCommand::Scale { name, replicas } => {
            replicas::scale(env, &client, &name, replicas).await?;
        }
        DeployCommand::Restart { name } => replicas::restart(env, &client, &name).await?,
        DeployCommand::Labels(args) => Box::pin(labels::run(env, &client, args)).await?,
        DeployCommand::Predictions(args) => Box::pin(predictions::run(env, &client, args)).await?,
        DeployCommand::Keys(command) => Box::pin(keys::run(env, &client, command)).await?,
        DeployCommand::Rm { name } => {
            warn_of_dropped_approval(env, &client, &name).await;
            let (verb, effect) = if is_published(&client, &name).await {
                ("publishing", "what it published stays in service until you remove it there")
            } else {
                ("serving", "in-flight requests will complete")
            };
            env.confirm(&format!("stop {verb} {name} and delete its revisions?"))?;
            client
                .write(|client| {
                    let mut models = client.models();
                    let request =
                        v1::RemoveDeploymentRequest { project: client.project, name: name.clone() };
                    async move { models.remove_deployment(request).await }
                })
                .await?;

            env.printer.note(&format!("removed {name}; {effect}"));
            env.printer.show_if_structured(&json!({ "deployment": name, "removed": true }))?;
            env.printer.suggest_command("runyard deploy ls");
        }
    }
    Ok(ExitOutcome::OK)
}

/// Prints the end of the log of one starting replica of the newest revision that has any.
async fn print_starting_log(env: &CommandContext, client: &Client, deployment: &v1::Deployment) {
    let mut replicas = deployment.revisions.iter().rev().flat_map(|revision| &revision.replicas);
    if let Some(server) = replicas.find_map(|replica| replica.starting_server.as_ref())
        && let Some(tail) = quote_log_tail(client, &server.worker).await
    {
        env.printer.note(&format!("\n{tail}"));
    }
}

/// Asks only once, so that a refused read does not delay a removal.
async fn is_published(client: &Client, name: &str) -> bool {
    let request = v1::ListDeploymentsRequest { project: client.project.clone() };
    let list = request_once(client.models().list_deployments(request)).await;
    list.is_ok_and(|list| list.items.iter().any(|it| it.name == name && it.published))
}

/// Never fails, because a coordinator that is short of memory refuses reads but admits the removal.
async fn warn_of_dropped_approval(env: &CommandContext, client: &Client, name: &str) {
    let request = v1::ListDeploymentsRequest { project: client.project.clone() };
    let approval = match request_once(client.models().list_deployments(request)).await {
        Ok(list) => match list.items.iter().find(|deployment| deployment.name == name) {
            Some(found) if !found.required_approval.is_empty() => {
                format!("the {}'s approval", found.required_approval)
            }
            _ => return,
        },
        Err(_) => "any approval".to_owned(),
    };
    env.printer.warn(&escape_controls(&format!(
        "warning: removing {name} drops {approval} that its releases require; a later deployment of \
         this name needs one only if its pipeline has `approval:`"
    )));
}

/// Fetches all deployments of the project.
pub(crate) async fn list(client: &Client) -> Result<IndexedList<v1::Deployment>> {
    let response = client
        .read(|client| {
            let mut models = client.models();
            let request = v1::ListDeploymentsRequest { project: client.project };
            async move { models.list_deployments(request).await }
        })
        .await?;
    Ok(IndexedList { raft_index: response.index, items: response.items })
}

/// Fetches a deployment by name.
pub(crate) async fn get(client: &Client, name: &str) -> Result<v1::Deployment> {
    client
        .read(|client| {
            let mut models = client.models();
            let request = v1::GetDeploymentRequest {
                project: client.project,
                name: name.to_owned(),
                ..Default::default()
            };
            async move { models.get_deployment(request).await }
        })
        .await
}

impl ListItem for v1::Deployment {
    const MESSAGE: &'static str = "Deployment";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn table(items: &[Self], _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("NAME"),
            Column::new("STATE"),
            Column::new("SERVING"),
            Column::new("MODEL"),
            Column::new("REQUESTS"),
            Column::new("ERRORS"),
            Column::new("LAST ROLLOUT"),
            Column::new("ADDRESS"),
            Column::new("SUCCESS"),
            Column::wide_only("HEALTH"),
        ];

        let mut table =
            Table::new(columns, "No deployments yet; a stage with `deploy:` creates one.");
        for deployment in items {
            let serving = deployment
                .revisions
                .iter()
                .find(|revision| revision.number == deployment.serving_revision);
            let model =
                serving.map(|revision| format!("{}@{}", deployment.model, revision.model_version));
            table.row([
                Cell::new(&deployment.name),
                state_cell(
                    &deployment.state,
                    deployment.describe_condition().unwrap_or_default(),
                    &deployment.describe_status_notes().join(", "),
                ),
                Cell::new(match deployment.serving_revision {
                    // No revision is serving.
                    0 => String::new(),
                    number => format!("revision {number}"),
                }),
                Cell::new(model.unwrap_or_else(|| deployment.model.clone())),
                count_cell(&deployment.revisions, |revision| revision.requests),
                count_cell(&deployment.revisions, |revision| revision.errors),
                Cell::new(describe_failed_rollout(deployment).unwrap_or_default()),
                Cell::new(deployment.addresses.join(",")),
                serving.map(|serving| success_cell(deployment, serving)).unwrap_or_default(),
                Cell::new(&deployment.health),
            ]);
        }
        table
    }
}
