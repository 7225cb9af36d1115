//! Treats what a stage reads from the registry as its input: records an answer, and later decides
//! whether the registry would still give it.
//!
//! What the task did itself must not count as a change, or it would never be restored.

use std::sync::Arc;

use runyard_state::entity::{RegistryRead, RegistryUse, Run};
use runyard_state::{RegistryAction, State};
use runyard_tracking::TrackingSnapshot;
use runyard_types::{AttemptKey, Digest, ModelName, TaskKey};
use serde_json::Value;

use super::catalog::{ModelCatalog, OwnVersions, model_id};
use super::query::RegistryQuery;
use super::stage_use::use_so_far;

/// A longer list of versions is recorded as its hash.
const LISTED_VERSIONS_MAX: usize = 4;
/// Stands for the hash of a model that the task has changed. It equals no answer's hash.
const CHANGED_MODEL_HASH: &str = "changed";

/// The parts of an answer that are compared. A lookup that found nothing has the default.
#[derive(Debug, Default)]
struct AnswerSummary {
    versions: Vec<(ModelName, u64)>,
    found: Vec<String>,
    hash: String,
}

impl AnswerSummary {
    fn of(query: &RegistryQuery, answer: Option<&Value>) -> Self {
        let Some(answer) = answer else { return Self::default() };
        let models: Vec<&Value> =
            one_or_many(answer, "registered_model", "registered_models").collect();
        let latest = models.iter().flat_map(|model| list(&model["latest_versions"]));
        let versions = one_or_many(answer, "model_version", "model_versions").chain(latest);
        let version_key = |version: &Value| {
            Some((
                model_id(version["name"].as_str()?).ok()?,
                version["version"].as_str()?.parse().ok()?,
            ))
        };
        let mut versions: Vec<(ModelName, u64)> = versions.filter_map(version_key).collect();
        match query {
            RegistryQuery::Files { name, number } => {
                versions.extend(model_id(name).ok().map(|model| (model, *number)));
            }
            RegistryQuery::Latest { .. } if versions.is_empty() => return Self::default(),
            _ => {}
        }

        let mut found =
            Vec::from_iter(versions.iter().map(|(model, number)| format!("{model}@{number}")));
        if found.len() > LISTED_VERSIONS_MAX {
            found = vec![format!("{} versions, {}", found.len(), hash(&found.join(" ")))];
        }
        let aliases = list(&answer["registered_model"]["aliases"]);
        found.extend(aliases.filter_map(|alias| {
            Some(describe_alias(alias["alias"].as_str()?, alias["version"].as_str()?.parse().ok()?))
        }));

        let mut timeless = answer.clone();
        remove_timestamps(&mut timeless);
        Self { versions, found, hash: hash(&timeless.to_string()) }
    }
}

fn one_or_many<'a>(
    answer: &'a Value,
    one: &str,
    many: &str,
) -> impl Iterator<Item = &'a Value> + use<'a> {
    answer.get(one).into_iter().chain(list(&answer[many]))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn hash(text: &str) -> String {
    Digest::of(text.as_bytes()).short()
}

fn describe_alias(alias: &str, number: u64) -> String {
    format!("{alias}={number}")
}

/// Returns the version's number in an item of `found`, which is `MODEL@NUMBER` or `ALIAS=NUMBER`.
fn number_in(item: &str) -> Option<u64> {
    item.rsplit_once(['@', '='])?.1.parse().ok()
}

fn remove_timestamps(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.retain(|name, field| {
            remove_timestamps(field);
            !name.ends_with("_timestamp")
        }),
        Value::Array(items) => items.iter_mut().for_each(remove_timestamps),
        _ => {}
    }
}

/// Returns what must be recorded when `attempt` gets `answer`, which is `None` for an error.
pub(super) fn action_for(
    catalog: &ModelCatalog,
    attempt: &AttemptKey,
    query: &RegistryQuery,
    answer: Option<&Value>,
) -> Option<RegistryAction> {
    let unused = RegistryUse::default();
    let so_far = use_so_far(&catalog.state, attempt).unwrap_or(&unused);
    let own = OwnVersions { task: attempt.task.clone(), registered: so_far.registered.clone() };
    let is_own = |(model, number): &(ModelName, u64)| {
        let model = catalog.by_id(model.clone());
        model.is_some_and(|model| model.version(*number).is_ok_and(|version| version.is_in(&own)))
    };

    let AnswerSummary { versions, mut found, mut hash } = AnswerSummary::of(query, answer);
    // The client gets the model before nearly every change to it, to check that it is no prompt.
    // Without the task's own work, these answers are equal and count as one read.
    if let RegistryQuery::Model { name } = query
        && let Ok(model) = model_id(name)
        && so_far.changed_models.contains(&model)
    {
        found.retain(|item| !number_in(item).is_some_and(|it| is_own(&(model.clone(), it))));
        hash = CHANGED_MODEL_HASH.to_owned();
    }

    let version = match query {
        RegistryQuery::Model { .. } | RegistryQuery::Models(_) => None,
        _ if !versions.is_empty() && versions.iter().all(is_own) => return None,
        _ => versions.first().filter(|_| versions.len() == 1).cloned(),
    };

    let query = serde_json::to_string(query).unwrap_or_default();
    so_far.action_for_read(RegistryRead { query, found, answer_hash: hash, version })
}

/// Describes an answer that the task `producer` got and that a stage of `run` would not get now.
/// Returns `None` if all answers in `registry_use` still hold.
pub fn describe_changed_read(
    state: &State,
    tracking: TrackingSnapshot,
    run: &Run,
    sibling_seed: Option<u32>,
    producer: &TaskKey,
    registry_use: &RegistryUse,
) -> Option<String> {
    // The task may have asked before or after it made its own versions.
    let own = OwnVersions { task: producer.clone(), registered: registry_use.registered.clone() };
    let state = Arc::new(state.clone());
    let mut after = ModelCatalog::new(state, tracking, &run.project, Some(run), sibling_seed);
    let mut before = after.clone();
    before.hidden = Some(own.clone());
    after.add_drafts(&registry_use.drafts);

    registry_use.reads.iter().find_map(|read| {
        let Ok(query) = serde_json::from_str::<RegistryQuery>(&read.query) else {
            return Some("a lookup in the model registry".to_owned());
        };
        let check = ReadCheck { query: &query, read, own: &own, registry_use };
        let found_now = check.changed_answer(&after)?;
        check.changed_answer(&before)?;
        Some(describe_change(&query, &read.found, &found_now))
    })
}

/// A recorded read, with what its task did to the registry.
struct ReadCheck<'a> {
    query: &'a RegistryQuery,
    read: &'a RegistryRead,
    own: &'a OwnVersions,
    registry_use: &'a RegistryUse,
}

impl ReadCheck<'_> {
    /// Returns what the query finds in `catalog`, unless its answer counts as unchanged.
    fn changed_answer(&self, catalog: &ModelCatalog) -> Option<Vec<String>> {
        let now = AnswerSummary::of(self.query, self.query.answer(catalog).as_ref().ok());
        // The task may itself have changed the tags, descriptions and stages of these versions.
        let has_same_versions_that_it_changes = now.found == self.read.found
            && !now.versions.is_empty()
            && now
                .versions
                .iter()
                .all(|(model, _)| self.registry_use.changed_models.contains(model));

        let holds = now.hash == self.read.answer_hash
            || has_same_versions_that_it_changes
            || self.is_own_model_with_same_aliases(catalog, &now.found);
        (!holds).then_some(now.found)
    }

    /// Returns whether the query gets a model that the task changes, and each alias is where the task
    /// saw it or on one of its own versions. What led it to another task's version must not differ at all.
    fn is_own_model_with_same_aliases(&self, catalog: &ModelCatalog, found_now: &[String]) -> bool {
        let RegistryQuery::Model { name } = self.query else { return false };
        let Ok(model) = catalog.model(name) else { return false };
        let is_own = |number| model.version(number).is_ok_and(|version| version.is_in(self.own));
        let may_be_gone = |item: &String| {
            let Some(number) = number_in(item) else { return false };
            let is_removed_alias =
                item.split_once('=').is_some_and(|(alias, _)| model.alias(alias).is_none());
            is_own(number) || !is_removed_alias && !self.has_asked_for(&model.id, number)
        };

        let is_changed = self.registry_use.changed_models.contains(&model.id)
            || model.versions().any(|version| version.is_in(self.own));
        is_changed
            && self.read.found.iter().filter(|item| !found_now.contains(item)).all(may_be_gone)
            && model.aliases().all(|(alias, number)| {
                is_own(number) || self.read.found.contains(&describe_alias(alias, number))
            })
    }

    /// Returns whether the task asked for a version by its number, as the client does to load it.
    fn has_asked_for(&self, model: &ModelName, number: u64) -> bool {
        let version = Some((model.clone(), number));
        self.registry_use.reads.iter().filter(|read| read.version == version).any(|read| {
            matches!(
                serde_json::from_str::<RegistryQuery>(&read.query),
                Ok(RegistryQuery::Version { .. } | RegistryQuery::Files { .. })
            )
        })
    }
}

fn describe_change(query: &RegistryQuery, found_then: &[String], found_now: &[String]) -> String {
    let id = |name: &str| model_id(name).map_or_else(|_| "a model".to_owned(), |id| id.to_string());
    let subject = match query {
        RegistryQuery::Model { name } => id(name),
        RegistryQuery::Latest { name, .. } => format!("the latest versions of {}", id(name)),
        RegistryQuery::Alias { name, alias } => format!("{}@{alias}", id(name)),
        RegistryQuery::Version { name, number } | RegistryQuery::Files { name, number } => {
            format!("{}@{number}", id(name))
        }
        RegistryQuery::Models(_) | RegistryQuery::Versions(_) => {
            "the result of a search".to_owned()
        }
    };

    let only_in = |found: &[String], other: &[String]| {
        let items = found.iter().filter(|item| !other.contains(item)).take(LISTED_VERSIONS_MAX);
        let items: Vec<&str> = items.map(String::as_str).collect();
        if items.is_empty() { "nothing".to_owned() } else { items.join(", ") }
    };
    let difference = if found_then == found_now {
        "tags, aliases or descriptions".to_owned()
    } else {
        format!("{} → {}", only_in(found_then, found_now), only_in(found_now, found_then))
    };
    format!("{subject} in the model registry ({difference})")
}
