//! Explains a deployment whose alias points to another model than the one that it serves.

use runyard_client::Client;
use runyard_proto::v1;
use runyard_types::states::ReleaseState;

use crate::commands::models::{registry, releases};

/// If the alias has moved to a version that is not served, returns how to move it back while that
/// release waits, or a warning if no release is going to serve it.
pub(super) async fn describe(client: &Client, deployment: &v1::Deployment) -> Option<String> {
    let v1::Deployment { name, model, alias, revisions, serving_revision, .. } = deployment;
    if alias.is_empty() || deployment.rollout.is_some() {
        return None;
    }

    let serving = revisions.iter().find(|revision| revision.number == *serving_revision)?;
    let served = serving.model_version;
    let registered =
        registry::fetch_page(client, model, alias, /* before_version */ 0).await.ok()?;
    let target = registered.aliases.iter().find(|entry| entry.name == *alias && !entry.pending)?;
    let version = registered.versions.iter().find(|version| version.version == target.version)?;
    // Equal tree digests mean the same files, whatever the version numbers.
    if version.root == serving.model_root {
        return None;
    }

    if deployment.waiting_release.is_some() {
        let reason = if target.protected { " --override-reason TEXT" } else { "" };
        return Some(format!(
            "to withdraw the waiting move: `runyard models alias {model}@{alias} {served}{reason}`"
        ));
    }

    let is_expected = releases::list_for_model(client, model).await.iter().any(|release| {
        match ReleaseState::parse(&release.state) {
            // A run that reaches only staging leaves the alias behind.
            Some(ReleaseState::Staged) => {
                release.revisions.contains(&format!("{name}@{serving_revision}"))
            }
            state => release.model_root == version.root && state.is_some_and(ReleaseState::is_open),
        }
    });
    (!is_expected).then(|| {
        format!(
            "warning: {model}@{alias} is version {}, but {name} serves version {served} and no \
             rollout is under way; see `runyard releases {model}`",
            target.version
        )
    })
}
