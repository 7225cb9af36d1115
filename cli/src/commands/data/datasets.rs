//! `runyard datasets`: adds, lists, downloads, compares and removes dataset versions.

mod add;
mod append;
mod diff;
mod diff_view;
mod view;

pub(crate) use add::add_quietly;
pub(crate) use diff_view::column_ranking;
pub(crate) use view::DatasetView;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::count;
use runyard_pipeline::{DatasetAt, DatasetRef};
use runyard_proto::v1;
use serde_json::json;

use super::pull::{PullArgs, PulledVersion, download_all, pull};
use crate::commands::admin::storage::removal::{Removal, clean_up};
use crate::commands::list::IndexedList;

/// Arguments of `runyard datasets`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: DatasetsCommand,
}

#[derive(Debug, clap::Subcommand)]
enum DatasetsCommand {
    /// Make a directory, a file or a bucket the next version
    ///
    /// Only new content is uploaded, so repeating an interrupted command resumes it. Content that
    /// equals the latest version makes no new version. The version's name goes to stdout.
    ///
    /// `.git`, `.dvc/`, `.runyard/` and `.cache/huggingface/` are left out; `--exclude '!.git'` takes
    /// one in. A symbolic link becomes a copy, and must stay within the directory or its Hugging Face
    /// cache. Up to 20,000 files are checked for LFS, git-annex and DVC pointers and for saved error
    /// pages. A download stays in `~/.cache/runyard/downloads` until the version has been added.
    ///
    /// Exit code 6: a file changed during the upload, so no version was added.
    Add(add::AddArgs),
    /// List datasets
    Ls,
    /// Show a dataset's versions and aliases, or one version
    Get {
        /// NAME, NAME@VERSION or NAME@ALIAS
        name: String,
    },
    /// Download a version; repeating an interrupted command resumes it
    ///
    /// Files are verified, and move into place once all are complete. If a local file differs and
    /// --force is not given, nothing changes and the exit code is 6.
    ///
    /// An in-place version is copied with your own credentials. It is not compared with local files,
    /// so a second pull needs --force, and an interrupted one starts over.
    Pull {
        /// NAME@VERSION, NAME@ALIAS, or NAME for the latest version
        name: DatasetRef,
        #[command(flatten)]
        flags: PullArgs,
    },
    /// Show the files that differ between two versions, and the rows and columns of changed tables
    ///
    /// Tables are downloaded to `$TMPDIR`. Stored versions, buckets and mounts have different
    /// checksums, so between them a file of equal size is `unknown`. The exit code is 0 whether or
    /// not files differ.
    Diff(diff::DiffArgs),
    /// Move an alias to a version
    Alias {
        /// DATASET@ALIAS, e.g. reviews@train
        name: String,
        /// Version that the alias should point to: a number, `latest` or another alias
        #[arg(required_unless_present = "remove", conflicts_with = "remove")]
        version: Option<String>,
        /// Remove the alias
        #[arg(long)]
        remove: bool,
    },
    /// Permanently remove a version, or a dataset with all its versions
    Rm {
        /// NAME@VERSION, or NAME with --all
        name: String,
        /// Remove all versions
        #[arg(long)]
        all: bool,
        /// Erase it even if models or datasets were made from it or judged on it, remove the copies on
        /// nodes, and show what remains; needs the admin role
        #[arg(long)]
        force: bool,
    },
}

/// Runs a `runyard datasets` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    match args.verb {
        DatasetsCommand::Add(args) => add::run(args, env).await?,
        DatasetsCommand::Ls => {
            let client = env.read_only_client().await?;
            let response =
                client.read(|client| {
                    let mut datasets = client.datasets();
                    async move {
                        datasets.list(v1::ListDatasetsRequest { project: client.project }).await
                    }
                });
            let v1::ListDatasetsResponse { index, items } = response.await?;
            env.printer.show(&IndexedList { raft_index: index, items })?;
        }
        DatasetsCommand::Get { name } => {
            env.printer.show(&get(&env.read_only_client().await?, &name).await?)?
        }
        DatasetsCommand::Pull { name, flags } => {
            let client = env.read_only_client().await?;
            let version = resolve_version(&client, &name).await?;
            pull(&client, env, pulled_version(&name, &version), flags).await?;
        }
        DatasetsCommand::Diff(args) => diff::run(args, env).await?,
        DatasetsCommand::Alias { name, version, .. } => set_alias(env, &name, version).await?,
        DatasetsCommand::Rm { name, all, force } => remove(env, &name, all, force).await?,
    }
    Ok(ExitOutcome::OK)
}

fn pulled_version<'a>(name: &'a DatasetRef, found: &'a v1::DatasetVersion) -> PulledVersion<'a> {
    // `in_place` is the location of data that was not copied to the blob store, or empty.
    let v1::DatasetVersion { version, root, in_place, .. } = found;
    PulledVersion { name: name.name.as_str(), number: *version, root, in_place_location: in_place }
}

/// Downloads the version `NAME[@VERSION]` into the new directory `into`.
pub(crate) async fn download(
    env: &CommandContext,
    reference: &str,
    into: &std::path::Path,
) -> Result<()> {
    let (name, client) = (parse(reference)?, env.read_only_client().await?);
    let version = resolve_version(&client, &name).await?;
    download_all(&client, env, &pulled_version(&name, &version), into).await
}

fn parse(text: &str) -> Result<DatasetRef> {
    text.parse::<DatasetRef>().map_err(|error| CliError::usage(error.to_string()))
}

/// Fetches a dataset with the version that `selector` names or, if it is empty, with a page of the
/// versions below `before_version`. A `before_version` of 0 starts at the newest.
pub(crate) async fn fetch_page(
    client: &Client,
    name: &str,
    selector: &str,
    before_version: u64,
) -> Result<v1::Dataset> {
    client
        .read(|client| {
            let mut datasets = client.datasets();
            let (project, name, selector) = (client.project, name.to_owned(), selector.to_owned());
            async move {
                datasets
                    .get(v1::GetDatasetRequest {
                        project,
                        name,
                        selector,
                        before: before_version,
                        // As many as fit in a response.
                        limit: 0,
                    })
                    .await
            }
        })
        .await
}

/// Fetches `NAME` with all its versions, or `NAME@VERSION` with that one.
pub(crate) async fn get(client: &Client, text: &str) -> Result<DatasetView> {
    let DatasetRef { name, at } = parse(text)?;
    let is_one_version = text.contains('@');
    let selector = if is_one_version { at.to_string() } else { String::new() };

    let mut dataset = fetch_page(client, name.as_str(), &selector, 0).await?;
    while dataset.next_before > 0 {
        let mut older = fetch_page(client, name.as_str(), "", dataset.next_before).await?;
        older.versions.append(&mut dataset.versions);
        (dataset.versions, dataset.next_before) = (older.versions, older.next_before);
    }
    Ok(DatasetView { dataset, is_one_version })
}

async fn resolve_version(client: &Client, reference: &DatasetRef) -> Result<v1::DatasetVersion> {
    let mut dataset =
        fetch_page(client, reference.name.as_str(), &reference.at.to_string(), 0).await?;
    let missing =
        || CliError::new(CliErrorKind::Internal, format!("the response lacks {reference}"));
    dataset.versions.pop().ok_or_else(missing)
}

async fn set_alias(env: &CommandContext, text: &str, target: Option<String>) -> Result<()> {
    let DatasetRef { name, at: DatasetAt::Alias(alias) } = parse(text)? else {
        return Err(CliError::usage(format!("`{text}` does not specify an alias"))
            .help("use DATASET@ALIAS; an alias is neither a number nor `latest`"));
    };

    let client = env.client().await?;
    let version = match target {
        Some(target) => {
            Some(resolve_version(&client, &parse(&format!("{name}@{target}"))?).await?.version)
        }
        None => None,
    };

    let moved = client.write(|client| {
        let mut datasets = client.datasets();
        let request = v1::SetDatasetAliasRequest {
            project: client.project,
            dataset: name.to_string(),
            alias: alias.to_string(),
            version: version.unwrap_or(0),
            remove: version.is_none(),
        };
        async move { datasets.set_alias(request).await }
    });
    let dataset = moved.await?;

    env.printer.note(&match version {
        Some(version) => format!("{name}@{alias} now points to version {version}"),
        None => format!("removed {name}@{alias}"),
    });
    if env.printer.is_structured_format() {
        env.printer.show(&DatasetView { dataset, is_one_version: false })?;
    }
    Ok(())
}

async fn remove(env: &CommandContext, text: &str, all: bool, force: bool) -> Result<()> {
    let DatasetRef { name, at } = parse(text)?;
    let (version, description) = match at {
        DatasetAt::Version(number) if !all => (Some(number), format!("{name}@{number}")),
        _ if all && !text.contains('@') => (None, format!("all versions of {name}")),
        _ => {
            return Err(CliError::usage(format!("`{text}` does not say exactly what to remove"))
                .help(format!(
                    "use {name}@NUMBER for one version, or `{name} --all` for all of them"
                )));
        }
    };

    env.confirm(&if force {
        format!("permanently erase {description}? What was made from it cannot be reproduced then.")
    } else {
        format!("permanently remove {description}?")
    })?;
    let client = env.client().await?;
    let removed = client.write(|client| {
        let mut datasets = client.datasets();
        let (project, name) = (client.project, name.to_string());
        let request = v1::RemoveDatasetRequest { project, name, version, force };
        async move { datasets.remove(request).await }
    });
    let removed = removed.await?.removed;

    let verb = if force { "erased" } else { "removed" };
    env.printer.note(&match version {
        Some(_) if removed == 0 => format!("{description} was already {verb}"),
        Some(_) => format!("{verb} {description}"),
        None => format!("{verb} {} of {name}", count(removed, "version")),
    });
    if force {
        let removal = Removal { scheme: "dataset", name: name.as_str(), version, removed };
        return clean_up(&client, env, removal).await;
    }
    env.printer.show_if_structured(
        &json!({ "name": name.as_str(), "version": version, "removed": removed }),
    )
}
