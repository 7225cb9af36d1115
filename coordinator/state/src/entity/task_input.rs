//! The inputs of a task, resolved to their sources.

use runyard_pipeline_model::without_credentials;
use runyard_types::{Arch, Digest, ImageRef};
use serde::{Deserialize, Serialize};

/// An input of a task, resolved to its actual source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedInput {
    pub name: String,
    /// The source as written in the pipeline file, for example `train.model` or
    /// `file:data/rows.csv`.
    #[serde(rename = "from")]
    pub declared_source: String,
    pub source: ResolvedSource,
    /// The path in the workspace at which the input appears, if the stage names one.
    #[serde(rename = "at")]
    pub workspace_path: Option<String>,
    /// The directory that the stage's variable points to, if the outputs of a matrix share one.
    #[serde(rename = "folder", default)]
    pub matrix_dir: Option<String>,
    /// For an image given by tag, the architecture of the node that resolved it. The image may not
    /// support any other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arch: Option<Arch>,
    /// Names the input's `include` patterns that match none of its files, or says that it holds the
    /// training data of the model that the task tests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl ResolvedInput {
    /// Creates the input for a task's container image. `reference` is the reference as written in the
    /// pipeline file.
    pub fn image(image: ImageRef, reference: &ImageRef) -> Self {
        Self {
            // This name cannot collide with an input in a pipeline file.
            name: "container image".to_owned(),
            declared_source: reference.to_string(),
            source: ResolvedSource::Image(image),
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        }
    }

    /// Creates the input for the git requirement `URL@REF` of a task's Python environment.
    pub fn git(requirement: String, commit: String) -> Self {
        Self {
            name: "git requirement".to_owned(),
            declared_source: without_credentials(&requirement),
            source: ResolvedSource::Git { requirement, commit },
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        }
    }
}

/// Where the content of an input comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResolvedSource {
    Tree(Digest),
    /// A host path.
    Mount {
        path: String,
        /// Whether the mount is fingerprinted by its content rather than by a directory listing.
        digest: bool,
        /// The fingerprint when the task was resolved, or `None` if it was unavailable or not
        /// needed.
        #[serde(rename = "found", default)]
        fingerprint: Option<Digest>,
        /// The tree with the manifest of the dataset version that the mount holds. Other files are then
        /// hidden from the task, and are not in the fingerprint.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        listing: Option<Digest>,
    },
    /// The stage's container image, pinned to the digest that its tag had when the run resolved it.
    Image(ImageRef),
    /// A Python requirement on a git branch or tag, given as `URL@REF`, and the commit that the run
    /// resolved it to.
    Git {
        requirement: String,
        commit: String,
    },
}

#[cfg(test)]
mod tests {
    use runyard_types::{decode, encode};

    use super::*;

    #[test]
    fn legacy_mount_source_without_fingerprint_decodes() {
        #[derive(Serialize)]
        enum LegacySource {
            Mount { path: String, digest: bool },
        }
        let before = encode(&LegacySource::Mount { path: "/data".into(), digest: false });
        let now: ResolvedSource = decode("a source", &before).expect("it is read");
        let path = "/data".to_owned();
        assert_eq!(
            now,
            ResolvedSource::Mount { path, digest: false, fingerprint: None, listing: None }
        );
    }
}
