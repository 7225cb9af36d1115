//! The paths of the artifact proxy. Each starts with its owner, and the store keeps the rest within that owner.
//!
//! ```text
//! EXPERIMENT/RUN/artifacts/PATH
//! EXPERIMENT/models/MODEL/artifacts/PATH
//! registered-models/NAME/VERSION/PATH      read-only
//! ```

use runyard_state::State;
use runyard_tracking::ArtifactOwner;
use runyard_types::{ModelName, ProjectName};

use super::error::MlflowError;

const SCHEME: &str = "mlflow-artifacts:/";
const VERSIONS: &str = "registered-models";

/// Returns the URI at which the client downloads a version of a registered model.
pub(crate) fn version_uri(name: &ModelName, version: u64) -> String {
    format!("{SCHEME}{VERSIONS}/{name}/{version}")
}

/// A file or directory of a run, a logged model or a model version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ArtifactLocation {
    pub(crate) owner: ArtifactOwner,
    /// The path below the owner, which the store validates. Empty for its top directory.
    pub(crate) path: String,
}

impl ArtifactLocation {
    /// Parses an `mlflow-artifacts:/…` URI.
    pub(crate) fn from_uri(
        state: &State,
        project: &ProjectName,
        uri: &str,
    ) -> Result<Self, MlflowError> {
        Self::parse(state, project, uri.strip_prefix(SCHEME).ok_or_else(|| no_owner(uri))?)
    }

    /// Parses a decoded path of the proxy. IDs are unique in a project, so the experiment is not checked.
    pub(super) fn parse(
        state: &State,
        project: &ProjectName,
        text: &str,
    ) -> Result<Self, MlflowError> {
        let names: Vec<&str> = text.split('/').collect();
        let (owner, path) = match names[..] {
            [VERSIONS, name, version, ref path @ ..] => {
                let model = name.parse().ok().and_then(|name| state.model(project, &name));
                let version = model.and_then(|model| model.version(version.parse().ok()?));
                let version = version.ok_or_else(|| {
                    MlflowError::not_found(format!("no model version has the files {text:?}"))
                })?;
                (ArtifactOwner::Tree(version.root), path)
            }
            [_, "models", id, "artifacts", ref path @ ..] => {
                (ArtifactOwner::Model(id.to_owned()), path)
            }
            [_, id, "artifacts", ref path @ ..] => (ArtifactOwner::Run(id.to_owned()), path),
            _ => return Err(no_owner(text)),
        };
        Ok(Self { owner, path: path.join("/") })
    }
}

fn no_owner(text: &str) -> MlflowError {
    MlflowError::invalid(format!(
        "the artifact path {text:?} is not below the `artifact_uri` of a run or logged model"
    ))
}
