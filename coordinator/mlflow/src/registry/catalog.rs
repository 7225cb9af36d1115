//! A project's registry as MLflow clients see it: lookups by their names, and their JSON form.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_requests::grpc_status::proposal_status;
use runyard_state::State;
use runyard_state::entity::{AliasView, DraftChange, Model, ModelVersion, Run};
use runyard_tracking::TrackingSnapshot;
use runyard_types::{ModelName, ProjectName, TaskKey, escape_invisible};
use serde_json::{Value, json};

use super::details::{self, ModelDetails, VersionDetails};
use crate::artifact_path::version_uri;
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::MlflowError;
use crate::request::{RequestFields, missing_field_error};
use crate::response::key_values;

/// MLflow's stages that stand for aliases. A version that has both aliases is in the first.
pub(super) const STAGE_ALIASES: [(&str, &str); 2] =
    [("Production", "production"), ("Staging", "staging")];
pub(super) const ARCHIVED: &str = "Archived";
const NO_STAGE: &str = "None";

/// A consistent view of a project's models.
#[derive(Clone)]
pub(super) struct ModelCatalog {
    pub(super) state: Arc<State>,
    pub(super) tracking: TrackingSnapshot,
    pub(super) project: ProjectName,
    /// The changes that only the calling stage's run sees, by model and oldest first.
    drafts: BTreeMap<ModelName, Vec<DraftChange>>,
    /// When that run was submitted, which stands for the time of its drafts.
    drafted_ms: u64,
    alias_view: AliasView,
    /// The versions that lists and searches leave out.
    pub(super) hidden: Option<OwnVersions>,
}

/// The versions that one task made, through MLflow or from its outputs.
#[derive(Clone)]
pub(super) struct OwnVersions {
    pub(super) task: TaskKey,
    pub(super) registered: BTreeSet<(ModelName, u64)>,
}

impl OwnVersions {
    pub(super) fn contains(&self, model: &ModelName, version: &ModelVersion) -> bool {
        version.task.as_ref() == Some(&self.task)
            || self.registered.contains(&(model.clone(), version.number))
    }
}

/// A model that has versions, details or both.
pub(super) struct RegisteredModel<'a> {
    /// Its name in Runyard.
    pub(super) id: ModelName,
    /// What only MLflow records about it.
    pub(super) details: ModelDetails,
    /// Its entry in the replicated state, once it has a version.
    stored: Option<&'a Model>,
    pub(super) aliases: BTreeMap<String, u64>,
    /// The versions that drafts have added or changed.
    pub(super) drafted: BTreeMap<u64, (ModelVersion, VersionDetails)>,
    catalog: &'a ModelCatalog,
}

/// A version with its details.
pub(super) struct RegisteredVersion<'a> {
    pub(super) model: &'a RegisteredModel<'a>,
    pub(super) stored: &'a ModelVersion,
    pub(super) details: VersionDetails,
}

/// Returns Runyard's name for a model that MLflow calls `name`: `iris-forest` for `Iris Forest`.
pub(super) fn model_id(name: &str) -> Result<ModelName, MlflowError> {
    let words = || name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let lowercase = name.to_ascii_lowercase();
    let joined = || words().collect::<Vec<_>>().join("-").to_ascii_lowercase();
    ModelName::new(&lowercase).or_else(|_| ModelName::new(&joined())).map_err(|_| {
        MlflowError::invalid(format!(
            "invalid model name '{}': it needs an ASCII letter or digit, and at most 63 characters",
            escape_invisible(name, 80)
        ))
    })
}

/// Returns the stage that `text` names in any letter case.
pub(super) fn parse_stage(text: &str) -> Result<&'static str, MlflowError> {
    let stages = [NO_STAGE, "Staging", "Production", ARCHIVED];
    stages.into_iter().find(|stage| stage.eq_ignore_ascii_case(text)).ok_or_else(|| {
        let text = escape_invisible(text, 80);
        let valid = stages.join(", ");
        MlflowError::invalid(format!(
            "Invalid Model Version stage: {text}. Value must be one of {valid}."
        ))
    })
}

/// Returns the request's `version`. No version has the number 0.
pub(super) fn requested_number(fields: RequestFields<'_>) -> Result<u64, MlflowError> {
    let number = fields.integer("version")?.ok_or_else(|| missing_field_error("version"))?;
    Ok(u64::try_from(number).unwrap_or(0))
}

impl ModelCatalog {
    pub(super) async fn load(
        ctx: &MlflowContext,
        caller: &MlflowCaller,
    ) -> Result<Self, MlflowError> {
        let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
        let tracking = ctx.tracking.project(&caller.project).snapshot().await?;
        let stage = caller.as_pipeline_stage();
        let run = stage.map(|(_, run)| run);
        let sibling_seed = stage.and_then(|(attempt, run)| run.sibling_seed(&attempt.task));
        Ok(Self::new(Arc::clone(&view.state), tracking, &caller.project, run, sibling_seed))
    }

    /// Returns the registry as a stage of `run` sees it, or as a user does.
    pub(super) fn new(
        state: Arc<State>,
        tracking: TrackingSnapshot,
        project: &ProjectName,
        run: Option<&Run>,
        sibling_seed: Option<u32>,
    ) -> Self {
        let mut catalog = Self {
            state: Arc::clone(&state),
            tracking,
            project: project.clone(),
            drafts: BTreeMap::new(),
            drafted_ms: run.map_or(0, |run| run.created_at.0),
            alias_view: run.map_or(AliasView::Current, |run| state.alias_view(run)),
            hidden: None,
        };
        catalog
            .add_drafts(run.into_iter().flat_map(|run| state.registry_drafts(run, sibling_seed)));
        catalog
    }

    pub(super) fn add_drafts<'d>(
        &mut self,
        drafts: impl IntoIterator<Item = &'d (ModelName, DraftChange)>,
    ) {
        for (model, change) in drafts {
            self.drafts.entry(model.clone()).or_default().push(change.clone());
        }
    }

    pub(super) fn by_id(&self, id: ModelName) -> Option<RegisteredModel<'_>> {
        let stored = self.state.model(&self.project, &id).map(|model| &**model);
        let first_version_ms =
            stored.and_then(|model| model.versions.first()).map(|version| version.created_at.0);
        let default_details =
            |created_ms| ModelDetails { name: id.to_string(), created_ms, ..Default::default() };
        let saved_details = details::read(&self.tracking, &details::model_document(&id));
        let drafts = self.drafts.get(&id);
        let mut details = match (saved_details, first_version_ms, drafts) {
            (Some(details), _, _) => details,
            (None, Some(created_ms), _) => default_details(created_ms),
            (None, None, Some(_)) => default_details(self.drafted_ms),
            (None, None, None) => return None,
        };

        let aliases = stored.into_iter().flat_map(|model| model.aliases.values());
        let move_times_ms = aliases.filter_map(|alias| Some(alias.moves.last()?.at.0));
        let newest_version_ms =
            stored.and_then(|model| model.versions.last()).map(|version| version.created_at.0);
        details.updated_ms =
            move_times_ms.chain(newest_version_ms).fold(details.updated_ms, u64::max);

        let names = stored.into_iter().flat_map(|model| model.aliases.keys());
        let aliases = names
            .filter_map(|name| Some((name.to_string(), self.alias_view.version_of(stored?, name)?)))
            .collect();
        let drafted = BTreeMap::new();
        let mut model = RegisteredModel { id, details, stored, aliases, drafted, catalog: self };
        model.apply_drafts(drafts.map_or(&[][..], Vec::as_slice), self.drafted_ms);
        Some(model)
    }

    /// Finds a model by the name that it was created with, or by its name in Runyard.
    pub(super) fn model(&self, name: &str) -> Result<RegisteredModel<'_>, MlflowError> {
        let model = model_id(name).ok().and_then(|id| self.by_id(id));
        model.filter(|model| model.has_name(name)).ok_or_else(|| {
            let name = escape_invisible(name, 250);
            MlflowError::not_found(format!("Registered Model with name={name} not found"))
        })
    }

    /// Returns all models, ordered by their names in Runyard.
    pub(super) fn models(&self) -> Vec<RegisteredModel<'_>> {
        let stored = self.state.models.keys().filter(|(project, _)| *project == self.project);
        let stored = stored.map(|(_, name)| name).chain(self.drafts.keys()).cloned();
        let ids: BTreeSet<ModelName> = stored.chain(details::model_names(&self.tracking)).collect();
        ids.into_iter().filter_map(|id| self.by_id(id)).collect()
    }
}

impl<'a> RegisteredModel<'a> {
    pub(super) fn has_name(&self, name: &str) -> bool {
        self.details.name == name || self.id.as_str() == name
    }

    /// Returns a version and its details, as the drafts leave them.
    pub(super) fn find(&self, number: u64) -> Option<(&ModelVersion, VersionDetails)> {
        if let Some((drafted, details)) = self.drafted.get(&number) {
            return Some((drafted, details.clone()));
        }

        let stored = self.stored?.version(number)?;
        let document = details::version_document(&self.id, number);
        let mut details: VersionDetails =
            details::read(&self.catalog.tracking, &document).unwrap_or_default();
        if details.source.is_empty() {
            details.source = version_uri(&self.id, number);
        }
        if details.run_id.is_empty() {
            details.run_id.clone_from(&stored.mlflow_run);
        }
        Some((stored, details))
    }

    /// Returns the versions, newest first.
    pub(super) fn versions(&'a self) -> impl Iterator<Item = RegisteredVersion<'a>> {
        let stored = self.stored.into_iter().flat_map(|model| &model.versions);
        let numbers: BTreeSet<u64> =
            stored.map(|version| version.number).chain(self.drafted.keys().copied()).collect();

        let hidden = self.catalog.hidden.as_ref();
        let versions = numbers.into_iter().rev().filter_map(|number| self.version(number).ok());
        versions.filter(move |version| !hidden.is_some_and(|own| version.is_in(own)))
    }

    pub(super) fn version(&'a self, number: u64) -> Result<RegisteredVersion<'a>, MlflowError> {
        let (stored, details) = self.find(number).ok_or_else(|| {
            let name = &self.details.name;
            MlflowError::not_found(format!(
                "Model Version (name={name}, version={number}) not found"
            ))
        })?;
        Ok(RegisteredVersion { model: self, stored, details })
    }

    /// Returns the version that the request's `version` names.
    pub(super) fn requested_version(
        &'a self,
        fields: RequestFields<'_>,
    ) -> Result<RegisteredVersion<'a>, MlflowError> {
        self.version(requested_number(fields)?)
    }

    /// Returns the aliases with their versions.
    pub(super) fn aliases(&self) -> impl Iterator<Item = (&str, u64)> {
        self.aliases.iter().map(|(alias, number)| (alias.as_str(), *number))
    }

    pub(super) fn alias(&self, alias: &str) -> Option<u64> {
        self.aliases.get(alias).copied()
    }

    /// Returns the newest version in each MLflow stage, newest first. An outdated version, which was
    /// registered after a newer run's, counts only if it has a stage.
    pub(super) fn latest_versions(&'a self) -> Vec<RegisteredVersion<'a>> {
        let mut seen = BTreeSet::new();
        let current = self
            .versions()
            .filter(|version| !version.stored.outdated || version.stage() != NO_STAGE);
        current.filter(|version| seen.insert(version.stage())).collect()
    }

    pub(super) fn to_json(&'a self) -> Value {
        let ModelDetails { name, description, tags, created_ms, updated_ms } = &self.details;
        let alias =
            |(alias, number): (&str, u64)| json!({ "alias": alias, "version": number.to_string() });
        json!({
            "name": name,
            "creation_timestamp": created_ms,
            "last_updated_timestamp": updated_ms,
            "description": (!description.is_empty()).then_some(description),
            "latest_versions": Vec::from_iter(self.latest_versions().iter().map(RegisteredVersion::to_json)),
            "tags": key_values(tags),
            "aliases": Vec::from_iter(self.aliases().map(alias)),
        })
    }
}

impl RegisteredVersion<'_> {
    pub(super) fn is_in(&self, own: &OwnVersions) -> bool {
        own.contains(&self.model.id, self.stored)
    }

    /// Returns when its description or its stage last changed, as in MLflow.
    pub(super) fn updated_ms(&self) -> u64 {
        self.stored.described_at.unwrap_or(self.stored.created_at).0.max(self.details.staged_ms)
    }

    pub(super) fn stage(&self) -> &'static str {
        let mut stages = STAGE_ALIASES.into_iter();
        match stages.find(|(_, alias)| self.model.alias(alias) == Some(self.stored.number)) {
            Some((stage, _)) => stage,
            None if self.details.is_archived => ARCHIVED,
            None => NO_STAGE,
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let Self { model, stored, details } = self;
        let aliases = model.aliases().filter(|(_, number)| *number == stored.number);
        json!({
            "name": model.details.name,
            "version": stored.number.to_string(),
            "creation_timestamp": stored.created_at.0,
            "last_updated_timestamp": self.updated_ms(),
            "user_id": (!stored.principal.is_empty()).then_some(&stored.principal),
            "current_stage": self.stage(),
            "description": stored.description,
            "source": details.source,
            "run_id": details.run_id,
            "run_link": details.run_link,
            "status": "READY",
            "tags": key_values(&stored.tags),
            "aliases": Vec::from_iter(aliases.map(|(alias, _)| alias)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_usual_model_name_has_a_name_in_runyard() {
        for (name, id) in [
            ("digits", "digits"),
            ("prod.ml_team.Fraud", "prod.ml_team.fraud"),
            ("Iris Forest (v2)", "iris-forest-v2"),
            ("_hidden", "hidden"),
        ] {
            assert_eq!(model_id(name).map(|id| id.to_string()), Ok(id.to_owned()));
        }
        assert!(model_id("模型").is_err() && model_id(&"x".repeat(64)).is_err());
    }
}
