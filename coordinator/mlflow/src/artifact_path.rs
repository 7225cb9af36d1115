//! The paths of the artifact proxy. Each starts with its owner, and the store keeps the rest within that owner.
//!
//! ```text
//! EXPERIMENT/RUN/artifacts/PATH
//! EXPERIMENT/models/MODEL/artifacts/PATH
//! registered-models/NAME/VERSION/PATH      read-only
//! ```

use percent_encoding::percent_decode_str;
use runyard_state::State;
use runyard_tracking::ArtifactOwner;
use runyard_types::{Digest, ModelName};

use crate::caller::MlflowCaller;
use crate::error::MlflowError;

const SCHEME: &str = "mlflow-artifacts:/";
const VERSIONS_PREFIX: &str = "registered-models";
/// MLflow's limit on the levels of percent-encoding in a path.
const DECODINGS_MAX: usize = 10;

/// Returns the URI at which the client downloads a version of a registered model.
pub(crate) fn version_uri(name: &ModelName, version: u64) -> String {
    format!("{SCHEME}{VERSIONS_PREFIX}/{name}/{version}")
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
        caller: &MlflowCaller,
        uri: &str,
    ) -> Result<Self, MlflowError> {
        Self::parse(state, caller, uri.strip_prefix(SCHEME).ok_or_else(|| no_owner_error(uri))?)
    }

    /// Parses a path of the proxy. IDs are unique in a project, so the experiment is not checked.
    pub(crate) fn parse(
        state: &State,
        caller: &MlflowCaller,
        text: &str,
    ) -> Result<Self, MlflowError> {
        let text = &normalize(text)?;
        let names: Vec<&str> = text.split('/').collect();
        let (owner, path) = match names[..] {
            [VERSIONS_PREFIX, name, version, ref path @ ..] => {
                let root = version_root(state, caller, name, version).ok_or_else(|| {
                    MlflowError::not_found(format!("no model version has the files {text:?}"))
                })?;
                (ArtifactOwner::Tree(root), path)
            }
            [_, "models", id, "artifacts", ref path @ ..] => {
                (ArtifactOwner::Model(id.to_owned()), path)
            }
            [_, id, "artifacts", ref path @ ..] => (ArtifactOwner::Run(id.to_owned()), path),
            _ => return Err(no_owner_error(text)),
        };
        Ok(Self { owner, path: path.join("/") })
    }
}

/// Returns the files of a registered version, or of a draft of the calling stage's run.
fn version_root(state: &State, caller: &MlflowCaller, name: &str, number: &str) -> Option<Digest> {
    let (name, number): (ModelName, u64) = (name.parse().ok()?, number.parse().ok()?);
    if let Some(version) =
        state.model(&caller.project, &name).and_then(|model| model.version(number))
    {
        return Some(version.root);
    }

    let (attempt, run) = caller.as_pipeline_stage()?;
    let drafts = state.registry_drafts(run, run.sibling_seed(&attempt.task));
    let drafts = drafts.into_iter().filter(|(model, _)| *model == name);
    let mut versions = drafts.filter_map(|(_, change)| change.added_version());
    versions.find(|(drafted, _)| *drafted == number).map(|(_, tree)| tree.root)
}

/// Decodes a path until no escape is left, and refuses `#`. The client does both to the names in a listing, so it could not
/// download a directory in which a name differs from this form.
pub(crate) fn normalize(text: &str) -> Result<String, MlflowError> {
    let mut path = text.to_owned();
    for _ in 0..DECODINGS_MAX {
        let decoded = percent_decode_str(&path).decode_utf8_lossy().into_owned();
        if decoded == path && !path.contains('#') {
            return Ok(path);
        }
        path = decoded;
    }
    Err(MlflowError::invalid(format!(
        "the artifact path {text:?} has a `#` or too many levels of `%` escapes, which MLflow \
         clients cannot list; rename the file"
    )))
}

fn no_owner_error(text: &str) -> MlflowError {
    MlflowError::invalid(format!(
        "the artifact path {text:?} is not below the `artifact_uri` of a run or logged model"
    ))
}
