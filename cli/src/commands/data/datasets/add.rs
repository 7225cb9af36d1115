//! `runyard datasets add`: makes the next version of a dataset.

use runyard_client::CommandContext;
use runyard_errors::Result;
use runyard_output::{Progress, escape_controls, json_of};
use runyard_proto::v1;
use serde_json::json;

use crate::commands::data::added::AddedVersion;
use crate::commands::data::source::{DataSource, SelectionArgs};

/// Arguments of `runyard datasets add`.
#[derive(Debug, clap::Args)]
pub(super) struct AddArgs {
    /// Dataset name
    name: String,
    /// A directory or file, s3://BUCKET/PREFIX, https://… or hf://datasets/ORG/NAME@REVISION
    path: String,
    /// What the version contains, or what has changed
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    /// Store only a manifest, and leave the data at s3://BUCKET/PREFIX or mount:/PATH
    #[arg(long)]
    in_place: bool,
    #[command(flatten)]
    selection: SelectionArgs,
}

pub(super) async fn run(args: AddArgs, env: &CommandContext) -> Result<()> {
    let AddArgs { name, path, message, in_place, selection } = args;
    let source = DataSource::parse(&path, in_place, selection)?;
    let client = env.client().await?;
    let send = async |root: String, location: &str, check_only: bool| {
        let response = client.write_slow(|client| {
            let mut datasets = client.datasets();
            let request = v1::AddDatasetRequest {
                project: client.project,
                name: name.clone(),
                root: root.clone(),
                in_place: if in_place { location.to_owned() } else { String::new() },
                message: message.clone(),
                check_only,
            };
            async move { datasets.add(request).await }
        });
        response.await
    };

    // Let the coordinator refuse the request before anything is uploaded.
    send(/* root */ String::new(), &path, /* check_only */ true).await?;

    let progress = Progress::new(&env.printer);
    let data = source.prepare(env, &progress).await?;
    let register = async |root| send(root, &data.origin, /* check_only */ false).await;
    let (response, upload) = data.upload_and_register(&client, env, &progress, register).await?;

    let version = response.version.unwrap_or_default();
    let mut document = json_of("DatasetVersion", &version)?;
    document["triggered"] = json!(response.triggered);
    let added = AddedVersion {
        name: &name,
        number: version.version,
        existed: response.existed,
        files: version.files,
        bytes: version.bytes,
        in_place_location: &version.in_place,
        upload: &upload,
    };
    added.print(env, document)?;
    if !response.triggered.is_empty() {
        env.printer.note(&format!("it starts {}", escape_controls(&response.triggered.join(", "))));
        env.printer.suggest_command("runyard triggers ls");
    }
    Ok(())
}
