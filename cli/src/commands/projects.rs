//! Commands that span projects. They send each project its own request, which is authorized as usual.

use runyard_client::Client;
use runyard_errors::Result;
use runyard_output::{Cell, Column, Printable, RenderOptions, Table};
use runyard_proto::v1;
use serde_json::Value;

use super::list::IndexedList;

/// Returns a client like `client` for another project.
pub(super) fn client_for(client: &Client, project: &str) -> Client {
    let mut client = client.clone();
    project.clone_into(&mut client.project);
    client
}

/// Returns whether `grants` give any role in `project`.
pub(super) fn has_role_in(grants: &[v1::Grant], project: &str) -> bool {
    grants.iter().any(|grant| grant.project.is_empty() || grant.project == project)
}

pub(super) async fn readable_projects(client: &Client) -> Result<Vec<String>> {
    let projects = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.list_projects(v1::ListProjectsRequest {}).await }
    });
    Ok(projects.await?.names)
}

/// Joins the lists of all projects that the caller can read. The index is that of the oldest list.
pub(super) async fn list_in_all<T, F: Future<Output = Result<IndexedList<T>>>>(
    client: &Client,
    list: impl Fn(Client) -> F,
) -> Result<IndexedList<T>> {
    let (mut first_index, mut items) = (None, Vec::new());
    for project in readable_projects(client).await? {
        let part = list(client_for(client, &project)).await?;
        first_index.get_or_insert(part.raft_index);
        items.extend(part.items);
    }
    Ok(IndexedList { raft_index: first_index.unwrap_or(0), items })
}

/// Adds `--project` to each `runyard` command that `advice` has in backticks.
pub(super) fn commands_in_project(advice: &str, project: &str) -> String {
    let parts = advice.split('`').enumerate().map(|(index, part)| {
        let needs_flag =
            index % 2 == 1 && part.starts_with("runyard ") && !part.contains("--project ");
        if needs_flag { format!("{part} --project {project}") } else { part.to_owned() }
    });
    parts.collect::<Vec<_>>().join("`")
}

/// A list whose rows are from several projects.
pub(super) struct AcrossProjects<L> {
    /// The project of each row.
    pub(super) projects: Vec<String>,
    pub(super) list: L,
}

impl<L: Printable> Printable for AcrossProjects<L> {
    fn json(&self) -> Result<Value> {
        self.list.json()
    }

    /// A bare name would make the next command of a pipe act on its namesake in the current project.
    fn names(&self) -> Vec<String> {
        let rows = self.projects.iter().zip(self.list.names());
        rows.map(|(project, name)| format!("{project}/{name}")).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let cells = self.projects.iter().map(Cell::new);
        self.list.table(options).with_first_column(Column::untruncated("PROJECT"), cells)
    }
}
