//! `runyard models add` and `update`: registers existing models, and edits descriptions and tags.

use std::collections::BTreeMap;

use runyard_client::{Client, CommandContext};
use runyard_errors::Result;
use runyard_output::{Progress, json_of};
use runyard_pipeline::ModelRef;
use runyard_proto::v1;
use serde_json::json;

use crate::commands::data::added::{AddedVersion, ChangeCounts, StoredVersion};
use crate::commands::data::source::{DataSource, SelectionArgs};

/// Arguments of `runyard models add`.
#[derive(Debug, clap::Args)]
pub(super) struct AddArgs {
    /// Model name
    name: String,
    /// A directory or file, hf://ORG/NAME@REVISION, s3://BUCKET/PREFIX or https://…
    path: String,
    /// Also move this alias to the version, e.g. champion
    #[arg(long)]
    alias: Option<String>,
    #[command(flatten)]
    notes: NoteArgs,
    #[command(flatten)]
    selection: SelectionArgs,
}

/// Arguments of `runyard models update`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("changes").required(true).multiple(true).args(["description", "tags", "remove_tags"]))]
pub(super) struct UpdateArgs {
    /// NAME@VERSION or NAME@ALIAS
    name: ModelRef,
    #[command(flatten)]
    notes: NoteArgs,
    /// Remove a tag; repeatable
    #[arg(long = "remove-tag", value_name = "KEY")]
    remove_tags: Vec<String>,
}

#[derive(Debug, clap::Args)]
struct NoteArgs {
    /// Set the version's description
    #[arg(short = 'm', long, value_name = "TEXT")]
    description: Option<String>,
    /// Set a tag; repeatable
    #[arg(long = "tag", value_name = "KEY[=VALUE]")]
    tags: Vec<String>,
}

impl NoteArgs {
    fn tags(&self) -> BTreeMap<String, String> {
        let pairs = self.tags.iter().map(|tag| tag.split_once('=').unwrap_or((tag, "")));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

pub(super) async fn add(args: AddArgs, env: &CommandContext) -> Result<()> {
    let AddArgs { name, path, alias, notes, selection } = args;
    let source = DataSource::parse(&path, /* in_place */ false, selection)?;
    let client = env.client().await?;
    let send = async |root: String, origin: &str, check_only: bool| {
        let sent = client.write_slow(|client| {
            let mut models = client.models();
            let request = v1::AddModelRequest {
                project: client.project,
                name: name.clone(),
                root: root.clone(),
                source: origin.to_owned(),
                description: notes.description.clone().unwrap_or_default(),
                tags: notes.tags(),
                alias: alias.clone().unwrap_or_default(),
                check_only,
            };
            async move { models.add_model(request).await }
        });
        sent.await
    };

    // Let the coordinator refuse the request before anything is uploaded.
    send(/* root */ String::new(), /* origin */ "", /* check_only */ true).await?;

    let progress = Progress::new(&env.printer);
    let data = source.prepare(&client, env, &progress, /* kept */ &[]).await?;
    let register = async |root| send(root, &data.origin, /* check_only */ false).await;
    let (response, upload) = data.upload_and_register(&client, env, &progress, register).await?;

    let version = response.version.unwrap_or_default();
    let changes = if response.existed {
        Ok(ChangeCounts::default())
    } else {
        count_changes(&client, &name, &version, upload.files).await
    };
    let added = AddedVersion {
        name: &name,
        number: version.version,
        existed: response.existed,
        files: upload.files,
        bytes: upload.bytes,
        in_place_location: "",
        upload: Some(&upload),
        changes: &changes,
    };
    added.print(env, json_of("ModelVersion", &version)?)?;
    if let Some(alias) = alias {
        env.printer.note(&format!("{name}@{alias} now points to version {}", version.version));
    }
    Ok(())
}

/// Compares `version`, which has `files` files, with the one that was the latest before it.
async fn count_changes(
    client: &Client,
    name: &str,
    version: &v1::ModelVersion,
    files: u64,
) -> Result<ChangeCounts> {
    fn stored(version: &v1::ModelVersion) -> StoredVersion<'_> {
        StoredVersion { number: version.version, root: &version.root, in_place_location: "" }
    }

    let older = super::fetch_page(client, name, /* selector */ "", version.version).await?.versions;
    let previous = older.iter().rfind(|older| !older.outdated).or(older.last());
    ChangeCounts::between(client, previous.map(stored), stored(version), files).await
}

pub(super) async fn update(args: UpdateArgs, env: &CommandContext) -> Result<()> {
    let client = env.client().await?;
    let name = &args.name.name;
    let updated = client.write(|client| {
        let mut models = client.models();
        let request = v1::UpdateModelRequest {
            project: client.project,
            name: name.to_string(),
            selector: super::version_selector(&args.name),
            description: args.notes.description.clone(),
            tags: args.notes.tags(),
            remove_tags: args.remove_tags.clone(),
        };
        async move { models.update_model(request).await }
    });
    let version = updated.await?;

    env.printer.note(&format!("updated {name}@{}", version.version));
    let mut document = json_of("ModelVersion", &version)?;
    document["name"] = json!(name.as_str());
    env.printer.show_if_structured(&document)
}
