//! `runyard datasets add`: makes the next version of a dataset.

use std::path::Path;

use runyard_blobs::PublishedTree;
use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, Result};
use runyard_output::{Progress, count, escape_controls, json_of};
use runyard_pipeline::IncludeFilter;
use runyard_proto::v1;
use serde_json::json;

use super::append::VersionEdit;
use crate::commands::data::added::{AddedVersion, ChangeCounts, StoredVersion};
use crate::commands::data::source::{DataSource, SelectionArgs};

/// Arguments of `runyard datasets add`.
#[derive(Debug, Default, clap::Args)]
pub(super) struct AddArgs {
    /// Dataset name
    name: String,
    /// A directory or file, s3://BUCKET/PREFIX, https://… or hf://datasets/ORG/NAME@REVISION
    #[arg(required_unless_present = "remove")]
    path: Option<String>,
    /// What the version contains, or what has changed
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    /// Store only a manifest, and leave the data at s3://BUCKET/PREFIX or mount:/PATH
    #[arg(long)]
    in_place: bool,
    /// Keep the latest version's files, except those that PATH has too
    #[arg(long)]
    append: bool,
    /// Keep the latest version's files, except the matching ones; repeatable
    #[arg(long, value_name = "GLOB")]
    remove: Vec<String>,
    /// Accept files that look like pointers or error pages
    #[arg(long)]
    allow_placeholders: bool,
    #[command(flatten)]
    selection: SelectionArgs,
    #[arg(skip)]
    is_quiet: bool,
}

impl AddArgs {
    /// Returns whether the version is made from the latest one.
    fn is_edit(&self) -> bool {
        self.append || !self.remove.is_empty()
    }

    fn check_combination(&self) -> Result<()> {
        IncludeFilter::new(&self.remove).map_err(CliError::usage)?;
        let (error, help) = if self.in_place && self.is_edit() {
            (
                "--append and --remove do not apply to data that stays in place",
                "change the files there, and add that location again with --in-place alone",
            )
        } else if self.path.is_some() && self.is_edit() && !self.append {
            (
                "--remove applies to the latest version, which PATH would replace",
                "add --append to keep that version's other files, or use --exclude for files of PATH",
            )
        } else if self.path.is_none() && (self.append || !self.selection.is_empty()) {
            ("--append, --include and --exclude need a PATH", "name the files to add")
        } else {
            return Ok(());
        };
        Err(CliError::usage(error).help(help))
    }
}

/// Makes the files at `path` the next version of the dataset `name`, and prints nothing to stdout.
pub(crate) async fn add_quietly(env: &CommandContext, name: &str, path: &Path) -> Result<()> {
    let (name, path) = (name.to_owned(), Some(path.display().to_string()));
    run(AddArgs { name, path, is_quiet: true, ..AddArgs::default() }, env).await
}

pub(super) async fn run(args: AddArgs, env: &CommandContext) -> Result<()> {
    args.check_combination()?;
    let (is_edit, is_quiet) = (args.is_edit(), args.is_quiet);
    let AddArgs { name, path, message, in_place, remove, allow_placeholders, selection, .. } = args;
    let source = path.as_deref().map(|path| DataSource::parse(path, in_place, selection));
    let source = source.transpose()?;
    let client = env.client().await?;
    let send = async |root: String, location: &str, base_version: Option<u64>| {
        let response = client.write_slow(|client| {
            let mut datasets = client.datasets();
            let request = v1::AddDatasetRequest {
                project: client.project,
                name: name.clone(),
                root: root.clone(),
                in_place: if in_place { location.to_owned() } else { String::new() },
                message: message.clone(),
                check_only: root.is_empty(),
                base_version,
            };
            async move { datasets.add(request).await }
        });
        response.await
    };

    // Let the coordinator refuse the request before anything is uploaded.
    let location = path.unwrap_or_default();
    send(/* root */ String::new(), &location, /* base_version */ None).await?;
    let mut edit = VersionEdit { client: &client, name: &name, remove: &remove, first_base: None };
    if is_edit {
        client.require_supported_cluster().await?;
        if let Some(base) = edit.base().await? {
            edit.first_base = Some(client.tree_listing(&base.root).await?);
        }
    }

    if is_edit && let Some(warning) = lost_partition_warning(&location) {
        env.printer.warn(&warning);
    }

    let send_edit = async |root: String, base: u64| send(root, /* location */ "", Some(base)).await;
    let (response, upload) = match source {
        None => (edit.apply(env, /* appended_root */ None, &send_edit).await?, None),
        Some(source) => {
            let progress = Progress::new(&env.printer);
            let mut data = source.prepare(&client, env, &progress, &edit.kept_files()?).await?;
            data.refuses_placeholders = !allow_placeholders;
            let register = async |root: String| {
                if is_edit {
                    edit.apply(env, Some(&root), &send_edit).await
                } else {
                    send(root, &data.origin, /* base_version */ None).await
                }
            };
            let (response, upload) =
                data.upload_and_register(&client, env, &progress, register).await?;
            (response, Some(upload))
        }
    };
    if is_quiet {
        return Ok(());
    }
    report(&client, env, &name, response, upload.as_ref(), is_edit).await
}

/// Returns a warning if `path` is a partition's directory, such as `country=DE`. Its name would not
/// be part of the appended paths, where loaders read it as a column.
fn lost_partition_warning(path: &str) -> Option<String> {
    let name = Path::new(path).file_name()?.to_str()?;
    let is_directory = Path::new(path).is_dir() || path.ends_with('/');
    (is_directory && name.contains('=')).then(|| {
        escape_controls(&format!(
            "warning: the files of `{name}` go to the top of the version, without that partition; to \
             keep it, append a directory that holds `{name}`"
        ))
    })
}

async fn report(
    client: &Client,
    env: &CommandContext,
    name: &str,
    response: v1::AddDatasetResponse,
    upload: Option<&PublishedTree>,
    is_edit: bool,
) -> Result<()> {
    let version = response.version.unwrap_or_default();
    let changes = if response.existed {
        Ok(ChangeCounts::default())
    } else {
        count_changes(client, name, &version).await
    };

    let mut document = json_of("DatasetVersion", &version)?;
    document["triggered"] = json!(response.triggered);
    let added = AddedVersion {
        name,
        number: version.version,
        existed: response.existed,
        files: version.files,
        bytes: version.bytes,
        in_place_location: &version.in_place,
        upload,
        changes: &changes,
    };
    added.print(env, document)?;

    if let Ok(ChangeCounts { previous: Some(previous), dropped, first_dropped: Some(path), .. }) =
        &changes
        && !is_edit
    {
        let hint = if version.in_place.is_empty() { "; --append keeps such files" } else { "" };
        env.printer.warn(&format!(
            "warning: {name}@{} drops {} of {name}@{previous}, such as `{}`{hint}",
            version.version,
            count(*dropped, "file"),
            escape_controls(path)
        ));
    }
    if !response.triggered.is_empty() {
        env.printer.note(&format!("it starts {}", escape_controls(&response.triggered.join(", "))));
        env.printer.suggest_command("runyard triggers ls");
    }
    Ok(())
}

/// Compares `version` with the one that was the latest before it.
async fn count_changes(
    client: &Client,
    name: &str,
    version: &v1::DatasetVersion,
) -> Result<ChangeCounts> {
    fn stored(version: &v1::DatasetVersion) -> StoredVersion<'_> {
        let v1::DatasetVersion { version, root, in_place, .. } = version;
        StoredVersion { number: *version, root, in_place_location: in_place }
    }

    let older = super::fetch_page(client, name, /* selector */ "", version.version).await?.versions;
    let previous = older.iter().rfind(|older| !older.outdated).or(older.last());
    ChangeCounts::between(client, previous.map(stored), stored(version), version.files).await
}
