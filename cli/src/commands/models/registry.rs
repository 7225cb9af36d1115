//! `runyard models`: shows registered models and manages their aliases.

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table};
use runyard_proto::v1;

use crate::commands::inspect::describe::ModelView;
use crate::commands::list::{IndexedList, ListItem};

/// Arguments of `runyard models`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: ModelsCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ModelsCommand {
    /// List models
    Ls,
    /// Show a model's versions and aliases
    Get {
        /// Model name
        name: String,
    },
    /// Move an alias to a version
    Alias {
        /// MODEL@ALIAS, e.g. digits@champion
        name: String,
        /// Version that the alias should point to
        #[arg(required_unless_present = "remove", conflicts_with = "remove")]
        version: Option<u64>,
        /// Remove the alias
        #[arg(long)]
        remove: bool,
        /// Move a protected alias without passing its gate, or allow a model that was rolled back; the
        /// reason is recorded
        #[arg(long, value_name = "REASON", default_value = "", hide_default_value = true)]
        override_reason: String,
        /// Proceed only if the alias is at this revision, from `models get -o json`; 0 means that
        /// it must not exist
        #[arg(long, value_name = "REVISION")]
        if_revision: Option<u64>,
    },
}

/// Runs a `runyard models` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = match &args.verb {
        ModelsCommand::Ls | ModelsCommand::Get { .. } => env.reader().await?,
        _ => env.client().await?,
    };
    match args.verb {
        ModelsCommand::Ls => env.printer.show(&list(&client).await?)?,
        ModelsCommand::Get { name } => env.printer.show(&ModelView(get(&client, &name).await?))?,
        ModelsCommand::Alias { name, version, remove, override_reason, if_revision } => {
            let (model, alias) = name.split_once('@').ok_or_else(|| {
                CliError::usage(format!("`{name}` does not specify an alias"))
                    .help("use MODEL@ALIAS")
            })?;
            let request = v1::SetAliasRequest {
                project: client.project.clone(),
                model: model.to_owned(),
                alias: alias.to_owned(),
                version: version.unwrap_or(0),
                remove,
                override_reason,
                expected_revision: if_revision,
            };
            let moved = set_alias(&client, request).await?;
            env.printer.note(&match version {
                Some(version) => format!("{model}@{alias} now points to version {version}"),
                None => format!("removed {model}@{alias}"),
            });
            if env.printer.is_structured_format() {
                env.printer.show(&ModelView(moved))?;
            }
            env.printer.next(&format!("runyard models get {model}"));
        }
    }
    Ok(ExitOutcome::OK)
}

async fn set_alias(client: &Client, request: v1::SetAliasRequest) -> Result<v1::Model> {
    let moved = client.write(|client| {
        let (mut models, request) = (client.models(), request.clone());
        async move { models.set_alias(request).await }
    });
    let protected = |error: &CliError| error.message().contains("is protected");
    moved.await.map_err(|error| match protected(&error) && request.override_reason.is_empty() {
        true => error.help("use --override-reason TEXT to bypass the gate; the reason is recorded"),
        false => error,
    })
}

async fn list(client: &Client) -> Result<IndexedList<v1::Model>> {
    let answer = client
        .read(|client| {
            let mut models = client.models();
            let request = v1::ListModelsRequest { project: client.project };
            async move { models.list_models(request).await }
        })
        .await?;
    Ok(IndexedList { index: answer.index, items: answer.items })
}

/// Fetches a model by name.
pub(crate) async fn get(client: &Client, name: &str) -> Result<v1::Model> {
    client
        .read(|client| {
            let mut models = client.models();
            let request = v1::GetModelRequest { project: client.project, name: name.to_owned() };
            async move { models.get_model(request).await }
        })
        .await
}

impl ListItem for v1::Model {
    const MESSAGE: &'static str = "Model";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn table(items: &[Self], look: &RenderOptions) -> Table {
        let columns = [
            Column::new("NAME"),
            Column::new("VERSIONS"),
            Column::new("LATEST"),
            Column::new("ALIASES"),
            Column::new("AGE"),
        ];
        let mut table = Table::new(columns, "No models yet; a gate's `promote` registers them.");
        for model in items {
            let latest = model.versions.iter().max_by_key(|version| version.version);
            let aliases: Vec<String> = model
                .aliases
                .iter()
                .map(|alias| format!("{}={}", alias.name, alias.version))
                .collect();
            table.row([
                Cell::new(&model.name),
                Cell::new(model.versions.len()),
                Cell::new(latest.map(|v| v.version.to_string()).unwrap_or_default()),
                Cell::new(aliases.join(" ")),
                Cell::age(look, latest.map_or(0, |v| v.created_ms)),
            ]);
        }
        table
    }
}
