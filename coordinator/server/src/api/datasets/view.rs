//! Converts datasets and data triggers to response messages.
//!
//! A *firing* is one change of a trigger's watched data, which is to start one run.

use runyard_proto::v1;
use runyard_state::entity::{DataTrigger, Dataset, DatasetVersion, TriggerOwner, WatchedData};
use runyard_state::{FiringWait, State};
use runyard_support::truncate_with_ellipsis;
use runyard_types::states::FiringState;
use runyard_types::{DatasetName, ProjectName};

use crate::api::version_pages::PAGE_BYTES;
use crate::api::version_pages::page;

/// Maximum length of a message and of a location in a list, which has up to a thousand datasets.
const LISTED_TEXT_BYTES_MAX: usize = 300;
const EXPIRED_LISTED_MAX: usize = 20;
const POSTPONED_LISTED_MAX: usize = 1_000;

pub(super) fn version(version: &DatasetVersion) -> v1::DatasetVersion {
    let task = version.task.as_ref();
    v1::DatasetVersion {
        version: version.number,
        root: version.root.to_string(),
        // The bucket or mount of data that was not copied into the blob store.
        in_place: version.in_place.clone().unwrap_or_default(),
        bytes: version.bytes,
        files: version.files,
        // Whether a newer run had already registered a version.
        outdated: version.outdated,
        message: version.message.clone(),
        created_ms: version.created_at.0,
        principal: version.principal.clone(),
        run: task.and_then(|task| task.run()).map(ToString::to_string).unwrap_or_default(),
        task: task.map(ToString::to_string).unwrap_or_default(),
        made_from: version.made_from.iter().map(ToString::to_string).collect(),
        captured: version.captured.as_ref().map(|captured| v1::CapturedRows {
            rows: captured.current.rows,
            labelled_rows: captured.current.labelled,
            oldest_row_ms: captured.current.oldest.map_or(0, |time| time.0),
            newest_row_ms: captured.current.newest.map_or(0, |time| time.0),
        }),
    }
}

/// Returns the pipelines that a new version of the dataset starts.
pub(super) fn triggered_pipelines(
    state: &State,
    project: &ProjectName,
    name: &DatasetName,
) -> Vec<String> {
    let data = WatchedData::Dataset(name.clone());
    let declarations = state.data_triggers_of(project).map(|(_, trigger)| &trigger.declaration);
    declarations
        .filter(|declaration| declaration.watched.contains(&data))
        .map(|declaration| declaration.pipeline.to_string())
        .collect()
}

/// Converts a dataset without its versions.
pub(super) fn summary(state: &State, dataset: &Dataset) -> v1::Dataset {
    let aliases = dataset.aliases.iter().map(|(name, alias)| v1::DatasetAlias {
        name: name.to_string(),
        version: alias.version,
        moved_ms: alias.moved_at.0,
        principal: alias.principal.clone(),
    });
    let capture = state.capture(&dataset.project, &dataset.name);
    v1::Dataset {
        project: dataset.project.to_string(),
        name: dataset.name.to_string(),
        versions: Vec::new(),
        aliases: aliases.collect(),
        versions_total: dataset.live_versions().count() as u64,
        latest: dataset.latest().map_or(0, |latest| latest.number),
        // The `before` of the next page, or 0 if there is none.
        next_before: 0,
        triggers: triggered_pipelines(state, &dataset.project, &dataset.name),
        captured_from: capture.map(|capture| capture.deployment.to_string()).unwrap_or_default(),
        is_recording: capture.is_some_and(|capture| capture.is_recording),
        expiry: None,
    }
}

/// Describes how a captured dataset expires. `None` for any other.
pub(super) fn expiry(state: &State, dataset: &Dataset) -> Option<v1::DatasetExpiry> {
    let keep_ms = state.capture(&dataset.project, &dataset.name)?.settings.keep.0;
    let expired = dataset.versions.iter().filter(|version| version.is_expired());
    let mut expired: Vec<u64> = expired.map(|version| version.number).collect();
    expired.drain(..expired.len().saturating_sub(EXPIRED_LISTED_MAX));

    let postponed = state.postponed_expiries(dataset).into_iter().take(POSTPONED_LISTED_MAX);
    let postponed = postponed.map(|(version, kept_by)| v1::PostponedExpiry { version, kept_by });
    Some(v1::DatasetExpiry { keep_ms, expired, postponed: postponed.collect() })
}

/// Converts a dataset with a short form of its latest version. `None` if all were removed.
pub(super) fn list_item(state: &State, dataset: &Dataset) -> Option<v1::Dataset> {
    let mut latest = version(dataset.latest()?);
    latest.message = truncate_with_ellipsis(&latest.message, LISTED_TEXT_BYTES_MAX);
    latest.in_place = truncate_with_ellipsis(&latest.in_place, LISTED_TEXT_BYTES_MAX);
    latest.made_from.clear();
    Some(v1::Dataset { versions: vec![latest], ..summary(state, dataset) })
}

/// Converts a dataset with up to `limit` of its versions numbered below `before`. For both, 0 means
/// no bound.
pub(super) fn with_version_page(
    state: &State,
    dataset: &Dataset,
    before: u64,
    limit: u32,
) -> v1::Dataset {
    let older = dataset.live_versions().rev().filter(|entry| before == 0 || entry.number < before);
    let count = if limit == 0 { usize::MAX } else { limit as usize };
    let (versions, next_before) =
        page(older.map(|entry| (entry.number, version(entry))), count, PAGE_BYTES);
    v1::Dataset { versions, next_before, expiry: expiry(state, dataset), ..summary(state, dataset) }
}

/// Returns the pipelines that each new version of the dataset starts, without conditions.
pub(super) fn started_pipelines(
    state: &State,
    project: &ProjectName,
    name: &DatasetName,
) -> Vec<String> {
    let mut pipelines = triggered_pipelines(state, project, name);
    for (_, DataTrigger { declaration, .. }) in state.data_triggers_of(project) {
        if declaration.conditions.contains_key(name) {
            pipelines.retain(|pipeline| pipeline != declaration.pipeline.as_str());
        }
    }
    pipelines
}

/// Converts a trigger. Of the firings that wait for no condition, the oldest waits because of
/// `wait_reason`. Blocks, to parse a submitted file.
pub(in crate::api) fn trigger(
    (state, project): (&State, &ProjectName),
    owner: &TriggerOwner,
    trigger: &DataTrigger,
    wait_reason: &str,
) -> v1::DataTrigger {
    let ended = trigger.recent.iter().map(|record| v1::DataFiring {
        cause: record.firing.to_string(),
        state: if record.outcome.is_ok() { FiringState::Started } else { FiringState::Refused }
            .into(),
        run: record.outcome.as_ref().map(ToString::to_string).unwrap_or_default(),
        reason: record.outcome.clone().err().unwrap_or_default(),
        at_ms: record.at.0,
    });
    let now = runyard_types::TimestampMs(runyard_support::wall_ms());
    let mut wait_reason = wait_reason.to_owned();
    let pending = trigger.pending.iter().map(|firing| v1::DataFiring {
        cause: firing.to_string(),
        state: FiringState::Pending.into(),
        reason: match state.firing_wait(project, trigger, firing, now) {
            Some(FiringWait::Uncounted) => "counting its new rows".to_owned(),
            Some(FiringWait::Conditions(reason)) => reason,
            None => std::mem::take(&mut wait_reason),
        },
        ..Default::default()
    });

    let mut view = v1::DataTrigger {
        pipeline: trigger.declaration.pipeline.to_string(),
        watched: trigger.declaration.watched.iter().map(ToString::to_string).collect(),
        firings: ended.chain(pending).collect(),
        problem: trigger
            .blocked_reason
            .clone()
            .or(trigger.delay_reason.clone())
            .unwrap_or_default(),
        ..Default::default()
    };
    if let TriggerOwner::Repository { repository, file } = owner {
        view.repository = repository.to_string();
        view.file = file.clone();
    }
    // The submitted run that each firing repeats.
    if let Some(template) = &trigger.template {
        view.run = template.run.to_string();
        view.principal = template.principal.clone();
        view.file.clone_from(&template.file.name);
        // The state learns of a refused file only at the next firing.
        if let Some(refusal) = runyard_ci::template_refusal(template) {
            view.problem = refusal;
        }
    }
    view
}
