//! Experiments, and what a repository records in order to recognize them.
//!
//! An *experiment* is a run by hand that would release what a connected repository releases, with
//! other code than the head of a release ref.

use std::collections::BTreeSet;

use runyard_pipeline_model::{Experiments, ModelRef, Pipeline};
use runyard_types::DeploymentName;
use serde::{Deserialize, Serialize};

use super::promoted_alias;

/// Marks a run as an experiment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Experiment {
    /// Describes the code, such as "uncommitted changes on branch idea".
    pub code: String,
    /// Whether the user passed `--release`.
    pub is_release_requested: bool,
}

/// What a pipeline file releases, as the repository's release ref has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseScope {
    /// The commit that was read last. If the file is invalid there, the targets are from an earlier one.
    pub commit: String,
    pub aliases: BTreeSet<ModelRef>,
    pub deployments: BTreeSet<DeploymentName>,
    pub experiments: Experiments,
}

impl ReleaseScope {
    /// Returns the scope of `pipeline`, which is a file of `commit`.
    pub fn of(pipeline: &Pipeline, commit: &str) -> Self {
        let deploys = pipeline.stages.iter().filter_map(|stage| stage.deploy());
        Self {
            commit: commit.to_owned(),
            aliases: pipeline.stages.iter().filter_map(promoted_alias).collect(),
            deployments: deploys.map(|deploy| deploy.name.clone()).collect(),
            experiments: pipeline.experiments,
        }
    }

    /// Names the first alias, or else deployment, of this scope that `pipeline` releases too.
    pub fn shared_target(&self, pipeline: &Pipeline) -> Option<String> {
        let other = Self::of(pipeline, "");
        let alias = self.aliases.intersection(&other.aliases).next();
        let deployment = self.deployments.intersection(&other.deployments).next();
        alias.map(ToString::to_string).or(deployment.map(|name| format!("deployment {name}")))
    }
}
