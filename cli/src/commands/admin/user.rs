//! `runyard user`: who may do what.

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table};
use runyard_proto::v1;
use serde_json::json;

use crate::commands::list::{IndexedList, ListItem};

/// Flags of `user`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: UserCommand,
}

#[derive(Debug, clap::Subcommand)]
enum UserCommand {
    /// List users and their roles; with --project those of one project
    Ls,
    /// Make a user known, or change what one may do
    Set {
        /// The user's name
        name: String,
        /// The role, in the project of --project or in all of them; `none` takes it away
        #[arg(long, value_enum)]
        role: Option<RoleArg>,
        /// The role is for all projects, those to come included
        #[arg(long, requires = "role")]
        all_projects: bool,
        /// The user's tokens open nothing from now on
        #[arg(long, conflicts_with = "enable")]
        disable: bool,
        /// They open again what they did
        #[arg(long)]
        enable: bool,
    },
    /// Forget a user; all tokens of it are worthless at once
    Rm {
        /// The user's name
        name: String,
    },
}

/// What somebody may do. Each role may do all that those before it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum RoleArg {
    /// Reads
    Viewer,
    /// Submits, cancels and retries runs
    Submitter,
    /// Approves, deploys, rolls back; looks after nodes
    Operator,
    /// Manages users and tokens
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

/// The project that was named by the flag. A setting of a folder or the environment gives nobody a role.
pub(super) fn named_project(env: &CommandContext) -> String {
    env.settings().0.project.clone().unwrap_or_default()
}

/// Roles in words: `admin in all projects, viewer in vision`.
pub(crate) fn roles(grants: &[v1::Grant]) -> String {
    let all = grants.iter().map(|grant| match grant.project.as_str() {
        "" => format!("{} in all projects", grant.role),
        project => format!("{} in {project}", grant.role),
    });
    all.collect::<Vec<_>>().join(", ")
}

/// Does what the verb says.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let project = named_project(env);
    match args.verb {
        UserCommand::Ls => {
            let client = env.reader().await?;
            let read = client.read(|client| {
                let (mut fleet, project) = (client.fleet(), project.clone());
                async move { fleet.list_users(v1::ListUsersRequest { project }).await }
            });
            let answer = read.await?;
            env.printer.show(&IndexedList { index: answer.index, items: answer.items })?;
        }
        UserCommand::Set { name, role, all_projects, disable, enable } => {
            if role.is_some() && all_projects != project.is_empty() {
                return Err(CliError::usage("say where the role holds").help(
                    "--project NAME, or --all-projects for every one, those to come included",
                ));
            }
            let request = v1::SetUserRequest {
                project,
                name,
                role: role.map_or("", RoleArg::as_str).to_owned(),
                disabled: (disable || enable).then_some(disable),
            };
            let client = env.client().await?;
            let user = client
                .write(|client| {
                    let (mut fleet, request) = (client.fleet(), request.clone());
                    async move { fleet.set_user(request).await }
                })
                .await?;
            let next = format!("runyard token create user {}", user.name);
            let opens_something = !user.disabled && !user.grants.is_empty();
            env.printer.show(&IndexedList { index: 0, items: vec![user] })?;
            if opens_something {
                env.printer.next(&next);
            }
        }
        UserCommand::Rm { name } => {
            env.confirm(&format!("forget user {name}, and make all its tokens worthless?"))?;
            let client = env.client().await?;
            client
                .write(|client| {
                    let (mut fleet, name) = (client.fleet(), name.clone());
                    async move { fleet.remove_user(v1::RemoveUserRequest { name }).await }
                })
                .await?;
            env.printer.note(&format!("{name} is gone, and so is what its tokens opened"));
            env.printer.answer(&json!({ "name": name, "removed": true }))?;
        }
    }
    Ok(ExitOutcome::OK)
}

impl ListItem for v1::User {
    const MESSAGE: &'static str = "User";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn table(items: &[Self], look: &RenderOptions) -> Table {
        let columns =
            [Column::new("NAME"), Column::new("STATE"), Column::new("ROLES"), Column::new("AGE")];
        let mut table = Table::new(columns, "No users.");
        for user in items {
            let roles = match roles(&user.grants) {
                none if none.is_empty() => "none".to_owned(),
                roles => roles,
            };
            table.row([
                Cell::new(&user.name),
                Cell::state(if user.disabled { "disabled" } else { "open" }),
                Cell::new(roles),
                Cell::age(look, user.created_ms),
            ]);
        }
        table
    }
}
