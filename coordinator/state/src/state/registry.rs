//! Looks up the versions and aliases of datasets and models.

use runyard_pipeline_model::{DatasetAt, DatasetRef, ModelAt, ModelRef};
use runyard_types::{AliasName, DatasetName, Digest, ModelName, ProjectName};

use super::State;
use crate::entity::{
    Alias, Ancestor, Dataset, DatasetVersion, ModelVersion, Revision, VersionRemoval,
};
use crate::error::CommandError;

impl State {
    /// Returns a dataset by name, even if all its versions were removed.
    pub fn dataset(&self, project: &ProjectName, name: &DatasetName) -> Option<&Dataset> {
        self.datasets.get(&(project.clone(), name.clone())).map(|dataset| &**dataset)
    }

    /// Resolves a reference to a version that can be used.
    ///
    /// # Errors
    /// Fails, with a remedy, if the dataset, the alias or the version is missing or was removed.
    pub fn dataset_version(
        &self,
        project: &ProjectName,
        reference: &DatasetRef,
    ) -> Result<&DatasetVersion, CommandError> {
        let name = &reference.name;
        let missing = || {
            if let Some(capture) = self.capture(project, name) {
                return CommandError::precondition(format!(
                    "dataset `{name}` has no rows, because deployment {deployment} has captured none \
                     yet; send it requests, and see `runyard deploy get {deployment}`",
                    deployment = capture.deployment
                ));
            }
            CommandError::precondition(format!(
                "dataset `{name}` not found in project {project}; add it with `runyard datasets add \
                 {name} PATH`"
            ))
        };
        let unusable = |problem: String| {
            CommandError::precondition(format!(
                "{problem}; `runyard datasets get {name}` lists its versions and aliases"
            ))
        };

        let dataset = self.dataset(project, name).ok_or_else(missing)?;
        let number = match &reference.at {
            DatasetAt::Latest => return dataset.latest().ok_or_else(missing),
            DatasetAt::Version(number) => *number,
            DatasetAt::Alias(alias) => {
                let target = dataset.aliases.get(alias);
                target
                    .ok_or_else(|| unusable(format!("dataset `{name}` has no alias `{alias}`")))?
                    .version
            }
        };

        let version = dataset.version(number);
        let version = version.ok_or_else(|| {
            let is_dropped = self.capture(project, name).is_some()
                && (1..dataset.next_version_number()).contains(&number);
            unusable(if is_dropped {
                format!(
                    "dataset version {name}@{number} has expired, or was superseded and dropped"
                )
            } else {
                format!("dataset `{name}` has no version {number}")
            })
        })?;
        match &version.removed {
            None => Ok(version),
            Some(removal) => {
                Err(unusable(format!("dataset version {name}@{number} was {removal}")))
            }
        }
    }

    /// Returns who removed a dataset or model version, and when. `None` for any other ancestor.
    pub fn removal_of(&self, project: &ProjectName, version: &Ancestor) -> Option<&VersionRemoval> {
        match version {
            Ancestor::Dataset { name, version } => {
                self.dataset(project, name)?.version(*version)?.removed.as_ref()
            }
            Ancestor::Model { name, version } => {
                Some(&self.model(project, name)?.removed.get(version)?.removal)
            }
            Ancestor::Remote { .. }
            | Ancestor::File { .. }
            | Ancestor::Reused { .. }
            | Ancestor::Checkpoint { .. }
            | Ancestor::Selection(_) => None,
        }
    }

    /// Returns whether `version` is one of a captured dataset that has expired.
    pub fn has_expired_version(&self, project: &ProjectName, version: &Ancestor) -> bool {
        self.removal_of(project, version).is_some_and(|removal| removal.expired)
    }

    /// Returns a model's alias by name.
    pub fn alias(
        &self,
        project: &ProjectName,
        model: &ModelName,
        alias: &AliasName,
    ) -> Option<&Alias> {
        self.model(project, model)?.aliases.get(alias)
    }

    pub fn model_at(&self, project: &ProjectName, reference: &ModelRef) -> Option<&ModelVersion> {
        self.model(project, &reference.name)?.version_at(&reference.at)
    }

    /// Returns the digest of a model version.
    pub fn model_root(
        &self,
        project: &ProjectName,
        model: &ModelName,
        version: u64,
    ) -> Option<Digest> {
        Some(self.model(project, model)?.version(version)?.root)
    }

    /// Returns the names of a revision's `model://` inputs, such as adapters, each with the version
    /// that it serves as `NAME@VERSION`. The digest stands for a version that was removed.
    pub fn served_inputs(
        &self,
        project: &ProjectName,
        revision: &Revision,
    ) -> Vec<(String, String)> {
        let served = revision.spec.inputs.iter().filter_map(|input| {
            let (ModelRef { name, at }, root) = input.resolved.model()?;
            let number = match at {
                ModelAt::Version(number) => Some(number),
                // The alias may have moved since.
                ModelAt::Alias(_) => self.model(project, &name).and_then(|model| {
                    let mut versions = model.versions.iter().rev();
                    Some(versions.find(|version| version.root == root)?.number)
                }),
            };
            let version = number.map_or_else(|| root.to_string(), |number| number.to_string());
            Some((input.resolved.name.clone(), format!("{name}@{version}")))
        });
        served.collect()
    }
}
