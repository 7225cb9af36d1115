//! `runyard unpin`: removes a pin, and says what will now go out.

use runyard_client::{Client, CommandContext};
use runyard_errors::{ExitOutcome, Result};
use runyard_proto::v1;

use super::pin;
use crate::commands::projects::readable_projects;

/// Arguments of `runyard unpin`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Deployment, or else MODEL or MODEL@ALIAS
    #[arg(required_unless_present = "restore", conflicts_with = "restore")]
    name: Option<String>,
    /// Remove the pins that a restore set, in all of your projects, or in the one that --project names
    #[arg(long)]
    restore: bool,
    /// Only say what would go out
    #[arg(long)]
    dry_run: bool,
    /// Reason, recorded with the change
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
}

/// Runs `runyard unpin`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let Args { name, restore, dry_run, reason } = args;
    let client = env.client().await?;
    let (project, name) = (client.project.clone(), name.unwrap_or_default());
    let request = v1::UnpinRequest { project, name, reason, restore, dry_run };
    if !restore || env.has_project_flag() {
        return pin::report(env, unpin(&client, request).await?);
    }

    // A refusal in one project must not hide what goes out in the others.
    let (mut all, mut first_error) = (v1::Pins::default(), None);
    for project in readable_projects(&client).await? {
        let unpinned = match pin::list(&client, &project).await {
            Ok(pins) if pins.items.iter().all(|pin| !pin.name.is_empty()) => continue,
            _ => {
                unpin(&client, v1::UnpinRequest { project: project.clone(), ..request.clone() })
                    .await
            }
        };
        match unpinned {
            Ok(pins) => {
                all.notes
                    .extend(pins.notes.iter().map(|note| format!("project {project}: {note}")));
                all.items.extend(pins.items);
            }
            Err(error) => {
                all.notes.push(format!("project {project} stays pinned"));
                first_error.get_or_insert(error);
            }
        }
    }
    if all.notes.is_empty() {
        all.notes.push("none of your projects has a pin from a restore".to_owned());
    }
    let outcome = pin::report(env, all);
    first_error.map_or(outcome, Err)
}

async fn unpin(client: &Client, request: v1::UnpinRequest) -> Result<v1::Pins> {
    let unpinned = client.write(|client| {
        let (mut models, request) = (client.models(), request.clone());
        async move { models.unpin(request).await }
    });
    unpinned.await
}
