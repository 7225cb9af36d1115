//! `runyard models`: adds, shows, downloads and removes registered models, and manages their aliases.

mod remove;
mod versions;

use runyard_client::{Client, CommandContext};
use runyard_errors::RefusalKind;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table};
use runyard_pipeline::{ModelAt, ModelRef};
use runyard_proto::v1;

use super::{deploy, pin};
use crate::commands::data::pull::{PullArgs, PulledVersion, pull};
use crate::commands::inspect::describe::{ModelVersionView, ModelView, pending_alias_suffix};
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
    /// Show a model's versions and aliases, or one version
    Get {
        /// NAME, NAME@VERSION or NAME@ALIAS
        name: String,
    },
    /// Register an existing model as the next version
    Add(versions::AddArgs),
    /// Download a version; repeating an interrupted command resumes it
    Pull {
        /// NAME@VERSION or NAME@ALIAS
        name: ModelRef,
        #[command(flatten)]
        flags: PullArgs,
    },
    /// Change a version's description and tags
    Update(versions::UpdateArgs),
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
    /// Permanently remove a version that no alias names and no deployment can serve
    ///
    /// Also removes its copies on nodes, and shows what was derived from it and which of its bytes
    /// remain.
    Rm {
        /// NAME@VERSION
        name: ModelRef,
    },
}

/// Runs a `runyard models` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    match args.verb {
        ModelsCommand::Ls => env.printer.show(&list(&env.read_only_client().await?).await?)?,
        ModelsCommand::Get { name } => {
            env.printer.show(&*fetch_view(&env.read_only_client().await?, &name).await?)?
        }
        ModelsCommand::Add(args) => versions::add(args, env).await?,
        ModelsCommand::Pull { name, flags } => {
            let client = env.read_only_client().await?;
            let model = get_version(&client, &name).await?;
            let v1::ModelVersion { version, root, .. } = &model.versions[0];
            let version =
                PulledVersion { name: &model.name, number: *version, root, in_place_location: "" };
            pull(&client, env, version, flags).await?;
        }
        ModelsCommand::Update(args) => versions::update(args, env).await?,
        ModelsCommand::Rm { name } => remove::run(&name, env).await?,
        ModelsCommand::Alias { name, version, remove, override_reason, if_revision } => {
            let client = env.client().await?;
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
            // The move has succeeded, even if the pins cannot be listed.
            let pins = pin::list(&client, &client.project).await.unwrap_or_default();
            if pins.items.iter().any(|pin| pin.name == name) {
                env.printer.note(&format!(
                    "{name} is pinned: no run moves it until an operator approves a release or runs \
                     `runyard unpin {name}`"
                ));
            }
            if env.printer.is_structured_format() {
                env.printer.show(&ModelView(moved))?;
            }

            if version.is_some() && is_followed(&client, model, alias).await {
                env.printer.note("a deployment follows this alias, after approval if it needs one");
                env.printer.suggest_command(&format!("runyard releases {model}"));
            } else {
                env.printer.suggest_command(&format!("runyard models get {model}"));
            }
        }
    }
    Ok(ExitOutcome::OK)
}

async fn is_followed(client: &Client, model: &str, alias: &str) -> bool {
    let follows =
        |deployment: &v1::Deployment| deployment.model == model && deployment.alias == alias;
    deploy::list(client).await.is_ok_and(|deployments| deployments.items.iter().any(follows))
}

async fn set_alias(client: &Client, request: v1::SetAliasRequest) -> Result<v1::Model> {
    let moved = client.write(|client| {
        let (mut models, request) = (client.models(), request.clone());
        async move { models.set_alias(request).await }
    });
    let is_protected_alias = |error: &CliError| error.is_refusal(RefusalKind::ProtectedAlias);
    moved.await.map_err(|error| {
        if is_protected_alias(&error) && request.override_reason.is_empty() {
            error.help("use --override-reason TEXT to bypass the gate; the reason is recorded")
        } else {
            error
        }
    })
}

async fn list(client: &Client) -> Result<IndexedList<v1::Model>> {
    let response = client
        .read(|client| {
            let mut models = client.models();
            let request = v1::ListModelsRequest { project: client.project };
            async move { models.list_models(request).await }
        })
        .await?;
    Ok(IndexedList { raft_index: response.index, items: response.items })
}

/// Fetches `NAME` with all its versions, or `NAME@VERSION` with that one.
pub(crate) async fn fetch_view(client: &Client, text: &str) -> Result<Box<dyn Printable>> {
    if text.contains('@') {
        let reference =
            text.parse::<ModelRef>().map_err(|error| CliError::usage(error.to_string()))?;
        let model = get_version(client, &reference).await?;
        return Ok(Box::new(ModelVersionView(ModelView(model))));
    }

    let name = text.strip_prefix("model://").unwrap_or(text);
    let mut model = fetch_page(client, name, "", 0).await?;
    while model.next_before > 0 {
        let mut older = fetch_page(client, name, "", model.next_before).await?;
        older.versions.append(&mut model.versions);
        (model.versions, model.next_before) = (older.versions, older.next_before);
    }
    Ok(Box::new(ModelView(model)))
}

/// Fetches a model with exactly the one version that `reference` selects.
async fn get_version(client: &Client, reference: &ModelRef) -> Result<v1::Model> {
    let (name, selector) = (reference.name.as_str(), version_selector(reference));
    fetch_page(client, name, &selector, 0).await
}

fn version_selector(reference: &ModelRef) -> String {
    match &reference.at {
        ModelAt::Version(number) => number.to_string(),
        ModelAt::Alias(alias) => alias.to_string(),
    }
}

/// Fetches a model with the version that `selector` names or, if it is empty, with a page of the
/// versions below `before_version`. A `before_version` of 0 starts at the newest.
async fn fetch_page(
    client: &Client,
    name: &str,
    selector: &str,
    before_version: u64,
) -> Result<v1::Model> {
    client
        .read(|client| {
            let mut models = client.models();
            let (project, name, selector) = (client.project, name.to_owned(), selector.to_owned());
            async move {
                models
                    .get_model(v1::GetModelRequest {
                        project,
                        name,
                        selector,
                        before: before_version,
                    })
                    .await
            }
        })
        .await
}

impl ListItem for v1::Model {
    const MESSAGE: &'static str = "Model";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn table(items: &[Self], options: &RenderOptions) -> Table {
        let columns = [
            Column::new("NAME"),
            Column::new("VERSIONS"),
            Column::new("LATEST"),
            Column::new("ALIASES"),
            Column::new("AGE"),
        ];

        let mut table = Table::new(
            columns,
            "No models yet; a gate's `promote` or `runyard models add` registers them.",
        );
        for model in items {
            // A version is outdated if a newer run had already registered one.
            let current = model.versions.iter().rfind(|version| !version.outdated);
            let latest = current.or(model.versions.last());
            let aliases: Vec<String> = model
                .aliases
                .iter()
                .map(|alias| {
                    format!("{}={}{}", alias.name, alias.version, pending_alias_suffix(alias))
                })
                .collect();
            let raw_aliases =
                model.aliases.iter().map(|alias| format!("{}={}", alias.name, alias.version));
            table.row([
                Cell::new(&model.name),
                Cell::new(model.versions_total),
                Cell::new(latest.map(|version| version.version.to_string()).unwrap_or_default()),
                Cell::with_csv(aliases.join(" "), Vec::from_iter(raw_aliases).join(" ")),
                Cell::age(options, latest.map_or(0, |version| version.created_ms)),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_version_is_marked_and_is_not_the_latest() {
        let version =
            |version, outdated| v1::ModelVersion { version, outdated, ..Default::default() };
        let versions = vec![version(1, false), version(2, true)];
        let model =
            v1::Model { name: "churn".into(), versions, versions_total: 2, ..Default::default() };
        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };

        let list = v1::Model::table(std::slice::from_ref(&model), &options).csv();
        assert!(list.contains("\nchurn,2,1,"), "{list}");
        let details = ModelView(model).table(&options);
        assert!(details.render(&options).contains("2 (outdated)"));
        assert!(!details.csv().contains("outdated"));
    }
}
