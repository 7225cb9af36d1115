//! `runyard user`: manages users and their roles.

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table};
use runyard_proto::v1;
use serde_json::json;

use super::{dependents, projects};
use crate::commands::list::{IndexedList, ListItem};

/// Arguments of `runyard user`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: UserCommand,
}

#[derive(Debug, clap::Subcommand)]
enum UserCommand {
    /// List users and their roles; with --project, only for that project
    Ls,
    /// Create a user, or change a user's roles or status
    Set {
        /// User name
        name: String,
        /// Role to grant in the project given by --project, or in all projects; `none` removes the
        /// role
        #[arg(long, value_enum)]
        role: Option<RoleArg>,
        /// Grant the role in all projects, including future ones
        #[arg(long, requires = "role")]
        all_projects: bool,
        /// Disable the user; the user's tokens stop working
        #[arg(long, conflicts_with = "enable")]
        disable: bool,
        /// Enable the user; the user's tokens work again
        #[arg(long)]
        enable: bool,
    },
    /// Remove a user; all of the user's tokens stop working immediately
    Rm {
        /// User name
        name: String,
    },
}

/// A user's role. Each role includes the permissions of the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum RoleArg {
    /// Read-only access
    Viewer,
    /// Submit, cancel and retry runs
    Submitter,
    /// Approve, deploy, roll back and manage nodes
    Operator,
    /// Manage users and tokens
    Admin,
    #[value(hide = true)]
    None,
}

impl RoleArg {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Submitter => "submitter",
            Self::Operator => "operator",
            Self::Admin => "admin",
            Self::None => "none",
        }
    }
}

/// Returns the value of `--project`, or an empty string. A project set by a directory's settings or
/// the environment is ignored, so that it never determines where a role is granted.
pub(super) fn explicit_project_flag(env: &CommandContext) -> String {
    let (flags, ..) = env.flags_and_config();
    flags.project.clone().unwrap_or_default()
}

/// Formats role grants, as in `admin in all projects, viewer in vision`.
pub(crate) fn format_grants(grants: &[v1::Grant]) -> String {
    let descriptions = grants.iter().map(|grant| match grant.project.as_str() {
        "" => format!("{} in all projects", grant.role),
        project => format!("{} in {project}", grant.role),
    });
    descriptions.collect::<Vec<_>>().join(", ")
}

/// Runs a `runyard user` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let project = explicit_project_flag(env);
    match args.verb {
        UserCommand::Ls => {
            let client = env.read_only_client().await?;
            let response = list_users(&client, project).await?;
            env.printer.show(&IndexedList { raft_index: response.index, items: response.items })?;
        }
        UserCommand::Set { name, role, all_projects, disable, enable } => {
            if role.is_some() && all_projects != project.is_empty() {
                return Err(CliError::usage("--role requires exactly one of --project and --all-projects").help(
                    "use --project NAME for one project, or --all-projects for all current and future projects",
                ));
            }

            let request = v1::SetUserRequest {
                project,
                name,
                role: role.map_or("", RoleArg::as_str).to_owned(),
                disabled: (disable || enable).then_some(disable),
            };
            let client = env.client().await?;
            projects::warn_if_new(env, &client, &request.project, &request.role).await;
            let user = client
                .write(|client| {
                    let (mut fleet, request) = (client.fleet(), request.clone());
                    async move { fleet.set_user(request).await }
                })
                .await?;

            let next_command = format!("runyard token create user {}", user.name);
            let can_get_token =
                !user.disabled && !user.grants.is_empty() && user.sso_subject.is_empty();
            // The response to a write has no Raft index.
            env.printer.show(&IndexedList { raft_index: 0, items: vec![user] })?;
            if disable || role.is_some() {
                // A user is disabled in all projects.
                let project = if disable { String::new() } else { request.project };
                let changed =
                    v1::ListDependentsRequest { project, user: request.name, ..Default::default() };
                dependents::warn(env, &client, changed).await;
            }
            if can_get_token {
                env.printer.suggest_command(&next_command);
            }
        }
        UserCommand::Rm { name } => {
            let client = env.client().await?;
            let removal = v1::ListDependentsRequest {
                user: name.clone(),
                is_removal: true,
                ..Default::default()
            };
            dependents::warn(env, &client, removal).await;
            env.confirm(&format!("remove user {name} and revoke all their tokens?"))?;
            client
                .write(|client| {
                    let (mut fleet, name) = (client.fleet(), name.clone());
                    async move { fleet.remove_user(v1::RemoveUserRequest { name }).await }
                })
                .await?;

            env.printer.note(&format!("removed user {name}; their tokens are no longer valid"));
            env.printer.show_if_structured(&json!({ "name": name, "removed": true }))?;
        }
    }
    Ok(ExitOutcome::OK)
}

pub(super) async fn list_users(client: &Client, project: String) -> Result<v1::ListUsersResponse> {
    let read = client.read(|client| {
        let (mut fleet, project) = (client.fleet(), project.clone());
        async move { fleet.list_users(v1::ListUsersRequest { project }).await }
    });
    read.await
}

impl ListItem for v1::User {
    const MESSAGE: &'static str = "User";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn table(items: &[Self], options: &RenderOptions) -> Table {
        let has_no_sso_user = items.iter().all(|user| user.sso_subject.is_empty());
        let columns = [
            Column::new("NAME"),
            Column::new("STATE"),
            Column::new("ROLES"),
            Column::new("AGE"),
            Column::wide_only_if("LAST SSO LOGIN", has_no_sso_user),
        ];
        let mut table = Table::new(columns, "No users.");
        for user in items {
            let roles = match format_grants(&user.grants) {
                roles if roles.is_empty() => "none".to_owned(),
                roles => roles,
            };
            table.row([
                Cell::new(&user.name),
                Cell::state(if user.disabled { "disabled" } else { "open" }),
                Cell::new(roles),
                Cell::age(options, user.created_ms),
                Cell::time(options, user.sso_login_ms),
            ]);
        }
        table
    }
}
