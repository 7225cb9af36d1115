//! `runyard models rm`: removes a model version.

use runyard_client::CommandContext;
use runyard_errors::{CliError, Result};
use runyard_pipeline::{ModelAt, ModelRef};
use runyard_proto::v1;

use crate::commands::admin::storage::removal::{Removal, clean_up};

pub(super) async fn run(reference: &ModelRef, env: &CommandContext) -> Result<()> {
    let name = reference.name.as_str();
    let ModelAt::Version(version) = reference.at else {
        return Err(CliError::usage(format!("`{reference}` does not say exactly what to remove"))
            .help(format!(
                "use {name}@NUMBER for a version, or `runyard models alias {reference} --remove` for \
                 the alias"
            )));
    };

    env.confirm(&format!("permanently remove {name}@{version}?"))?;
    let client = env.client().await?;
    let response = client.write(|client| {
        let mut models = client.models();
        let request =
            v1::RemoveModelRequest { project: client.project, name: name.to_owned(), version };
        async move { models.remove_model(request).await }
    });
    let removed = response.await?.removed;

    env.printer.note(&match removed {
        0 => format!("{name}@{version} was already removed"),
        _ => format!("removed {name}@{version}"),
    });
    clean_up(&client, env, Removal { scheme: "model", name, version: Some(version), removed }).await
}
