//! Queries against the read model.
//!
//! An event's project is `None` if the event is cluster-wide.

use std::ops::ControlFlow;
use std::sync::Arc;

use runyard_state::{Event, EventNumber};
use runyard_types::{ProjectName, Uid, decode};

use super::error::ReadModelError;
use super::event_pages;
use super::keys::{self, META};
use super::progress::ReadModelMeta;
use super::row::RunRow;
use crate::event_filter::is_about;
use crate::search::SearchRow;

/// Maximum number of rows or events scanned per query. At the limit, the query returns early with a
/// cursor to resume from.
const SCANNED_MAX: usize = 100_000;
/// Sorts after the creation time (8 bytes) and unique ID (16 bytes) with which a run's key ends.
const AFTER_ALL_RUNS: [u8; 24] = [0xff; 24];

/// One page of an event query's results, in order.
#[derive(Debug, PartialEq)]
pub struct EventQueryResult {
    pub items: Vec<Event>,
    /// The cursor to resume from. It may be past events that the filter skipped.
    pub next: EventNumber,
}

/// A filter for listing runs. An empty string matches anything.
#[derive(Debug, Clone, Default)]
pub struct RunQuery {
    pub pipeline: String,
    pub state: String,
    /// Only runs older than the run with this name.
    pub before: String,
    pub limit: usize,
}

pub(super) fn meta(db: &sled::Db) -> Result<ReadModelMeta, ReadModelError> {
    let bytes = db.get(META)?.ok_or(ReadModelError::NotReady)?;
    Ok(decode("the read model's metadata", &bytes)?)
}

/// Returns project and cluster-wide events starting at `from`. A non-empty `subject` restricts them
/// to that subject and its parts, such as a run and its tasks.
pub(super) fn events(
    db: &sled::Db,
    project: &ProjectName,
    subject: &str,
    from: EventNumber,
    limit: usize,
) -> Result<EventQueryResult, ReadModelError> {
    let meta = meta(db)?;
    // Event number (0, 0) asks for the oldest events that are still stored.
    if from != (0, 0) && from <= meta.last_dropped_event {
        return Err(ReadModelError::Compacted { floor: meta.last_dropped_event });
    }

    let mut items = Vec::new();
    let mut next = meta.next_event;
    for project in [Some(project), None] {
        let mut scanned_count = 0;
        let earlier_items = items.len();
        'pages: for page in event_pages::pages_about(db, project, subject, from)? {
            for event in page?.into_iter().filter(|event| event.number >= from) {
                if items.len() - earlier_items > limit || scanned_count == SCANNED_MAX {
                    next = next.min(event.number);
                    break 'pages;
                }
                scanned_count += 1;
                if is_about(&event, subject) {
                    items.push(event);
                }
            }
        }
    }

    items.sort_unstable_by_key(|event| event.number);
    next = items.get(limit).map_or(next, |event| next.min(event.number));
    let items = items.into_iter().take_while(|event| event.number < next);
    Ok(EventQueryResult { items: items.map(Arc::unwrap_or_clone).collect(), next })
}

/// Returns a project's runs, newest first. If there are more, also returns the cursor to pass as
/// `before`.
pub(super) fn runs(
    db: &sled::Db,
    project: &ProjectName,
    query: &RunQuery,
) -> Result<(Vec<RunRow>, Option<String>), ReadModelError> {
    let start = keys::runs_prefix(project);
    let mut end = start.clone();
    end.extend_from_slice(&AFTER_ALL_RUNS);
    if !query.before.is_empty() {
        let key = db.get(keys::run_name(project, &query.before))?;
        end = key.ok_or_else(|| ReadModelError::UnknownCursor(query.before.clone()))?.to_vec();
    }

    let mut items: Vec<RunRow> = Vec::new();
    let mut cursor = None;
    for (scanned_count, row) in db.range(start..end).rev().enumerate() {
        let (_, value) = row?;
        let row: RunRow = decode("a run in the read model", &value)?;
        if items.len() == query.limit || scanned_count == SCANNED_MAX {
            return Ok((items, cursor));
        }

        cursor = Some(row.name.clone());
        let matches_filter = |filter: &str, value: &str| filter.is_empty() || filter == value;
        if matches_filter(&query.pipeline, &row.pipeline)
            && matches_filter(&query.state, &row.state)
        {
            items.push(row);
        }
    }
    Ok((items, None))
}

pub(super) fn newest_events(
    db: &sled::Db,
    project: &ProjectName,
    subject: &str,
    limit: usize,
    is_wanted: impl Fn(&Event) -> bool,
) -> Result<Vec<Event>, ReadModelError> {
    let mut items = Vec::new();
    for project in [Some(project), None] {
        let mut scanned_count = 0;
        let earlier_items = items.len();
        for page in event_pages::pages_about(db, project, subject, (0, 0))?.rev() {
            let page = page?;
            scanned_count += page.len();
            let about = page.into_iter().rev().filter(|event| is_about(event, subject));
            items.extend(about.filter(|event| is_wanted(event)));
            if items.len() - earlier_items >= limit || scanned_count >= SCANNED_MAX {
                break;
            }
        }
    }

    items.sort_unstable_by_key(|event| event.number);
    let newest = items.split_off(items.len().saturating_sub(limit));
    Ok(newest.into_iter().map(Arc::unwrap_or_clone).collect())
}

pub(super) fn archived_runs(
    db: &sled::Db,
    project: &ProjectName,
    before: Option<(u64, Uid)>,
    limit: usize,
) -> Result<Vec<RunRow>, ReadModelError> {
    // Fails if the read model is not ready.
    meta(db)?;
    let start = keys::runs_prefix(project);
    let end = match before {
        Some((created_ms, uid)) => keys::run(project, created_ms, uid),
        None => [start.as_slice(), &AFTER_ALL_RUNS].concat(),
    };

    let mut items = Vec::new();
    for row in db.range(start..end).rev() {
        let (_, value) = row?;
        let row: RunRow = decode("a run in the read model", &value)?;
        if row.archived.is_some() {
            items.push(row);
        }
        if items.len() >= limit {
            break;
        }
    }
    Ok(items)
}

pub(super) fn visit_archived_runs(
    db: &sled::Db,
    project: &ProjectName,
    mut visit: impl FnMut(SearchRow) -> ControlFlow<()>,
) -> Result<(), ReadModelError> {
    for row in db.scan_prefix(keys::runs_prefix(project)).rev() {
        let (_, value) = row?;
        let row: RunRow = decode("a run in the read model", &value)?;
        if row.into_search_row().is_some_and(|row| visit(row).is_break()) {
            break;
        }
    }
    Ok(())
}

/// Returns a run's archive offset and creation time, if it is indexed as archived.
pub(super) fn archive_position(
    db: &sled::Db,
    project: &ProjectName,
    run: &str,
) -> Result<Option<(u64, u64)>, ReadModelError> {
    let Some(row) = run_by_name(db, project, run)? else { return Ok(None) };
    Ok(row.archived.map(|archived| (archived.offset, row.created_ms)))
}

pub(super) fn run_by_name(
    db: &sled::Db,
    project: &ProjectName,
    run: &str,
) -> Result<Option<RunRow>, ReadModelError> {
    let Some(key) = db.get(keys::run_name(project, run))? else { return Ok(None) };
    let Some(bytes) = db.get(&key)? else { return Ok(None) };
    Ok(Some(decode("a run in the read model", &bytes)?))
}

/// Returns the names of runs whose unique ID starts with `prefix`. Two suffice to show ambiguity.
pub(super) fn runs_by_uid(
    db: &sled::Db,
    project: &ProjectName,
    prefix: &str,
) -> Result<Vec<String>, ReadModelError> {
    let mut names = Vec::new();
    for row in db.scan_prefix(keys::runs_prefix(project)) {
        let (key, value) = row?;
        if keys::creation_time_and_uid(&key)
            .is_some_and(|(_, uid)| uid.to_string().starts_with(prefix))
        {
            let row: RunRow = decode("a run in the read model", &value)?;
            names.push(row.name);
        }
        if names.len() == 2 {
            break;
        }
    }
    Ok(names)
}
