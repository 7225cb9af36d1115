//! `runyard projects`: lists the projects. Also notices when a role creates one.

use runyard_client::{Client, CommandContext, request_once};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, escape_controls, json_of};
use runyard_proto::v1;
use serde_json::Value;

use crate::commands::projects::readable_projects;

/// Flags of `projects`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// Runs `runyard projects`.
pub(crate) async fn run(_args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.read_only_client().await?;
    let names = readable_projects(&client).await?;
    env.printer.show(&ProjectList(v1::ListProjectsResponse { names }))?;
    Ok(ExitOutcome::OK)
}

/// Warns if granting `role` is about to create `project`, whose name may be mistyped.
pub(super) async fn warn_if_new(env: &CommandContext, client: &Client, project: &str, role: &str) {
    if project.is_empty() || matches!(role, "" | "none") {
        return;
    }
    let listed = request_once(client.fleet().list_projects(v1::ListProjectsRequest {})).await;
    if let Ok(v1::ListProjectsResponse { names }) = listed
        && !names.iter().any(|name| name == project)
    {
        env.printer.warn(&escape_controls(&format!(
            "warning: {project} is not among your projects ({}); a role creates a project, so if the name is \
             mistyped, repeat this command with `--role none`",
            names.join(", ")
        )));
    }
}

struct ProjectList(v1::ListProjectsResponse);

impl Printable for ProjectList {
    fn json(&self) -> Result<Value> {
        json_of("ListProjectsResponse", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0.names.clone()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let mut table = Table::new([Column::untruncated("NAME")], "No projects.");
        for name in &self.0.names {
            table.row([Cell::new(name)]);
        }
        table
    }
}
