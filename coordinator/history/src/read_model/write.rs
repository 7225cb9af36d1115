//! Applies events to the read model in atomic batches that also record its progress.
//!
//! An event's number is its log index and its position in that entry. (0, 0) stands for none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_state::{Event, EventKind, EventNumber, State};
use runyard_types::{ProjectName, RunName, decode, encode};

use super::error::ReadModelError;
use super::event_pages::EventPages;
use super::keys::{self, META};
use super::progress::ReadModelMeta;
use super::row::RunRow;

/// Maximum number of events per batch.
pub(super) const BATCH_EVENTS: usize = 1_000;

/// Indexes one batch of the state's events. Returns `true` once `db` has caught up.
pub(super) fn index_next_batch(
    db: &sled::Db,
    meta: &mut ReadModelMeta,
    state: &State,
) -> Result<bool, ReadModelError> {
    if is_behind(meta.next_event, state.events_floor) {
        return skip_dropped_events(db, meta, state).map(|()| false);
    }

    let events: Vec<_> =
        state.events.range(meta.next_event..).take(BATCH_EVENTS).map(|(_, event)| event).collect();
    let Some(last) = events.last() else { return Ok(true) };

    let mut batch = ReadModelBatch::new(db, meta.clone());
    let mut runs = BTreeSet::new();
    for event in &events {
        batch.add_event(state, event)?;
        if let (Some(project), Some(run)) = (&event.project, event.kind.run()) {
            runs.insert((project, run));
        }
    }

    for (project, run) in runs {
        match state.run(project, run) {
            Some(live_run) => batch.put_run(
                project,
                &RunRow::for_live_run(live_run),
                keys::run(project, live_run.created_at.0, live_run.uid),
            )?,
            // The run has since been archived, so take its final state from its events.
            None if state.is_archived(project, run) => {
                batch.update_final_state(project, run, &events)?
            }
            // The run was deleted.
            None => {}
        }
    }

    batch.meta.next_event = next_event_number(last.number);
    let is_batch_full = events.len() == BATCH_EVENTS;
    *meta = batch.write()?;
    Ok(!is_batch_full)
}

/// Returns whether the state has dropped events that are not indexed yet. `floor` is the newest
/// event that it has dropped.
fn is_behind(next: EventNumber, floor: EventNumber) -> bool {
    floor != (0, 0) && next <= floor
}

fn next_event_number((index, position): EventNumber) -> EventNumber {
    (index, position + 1)
}

/// Skips the events that the state has dropped by indexing all of its runs directly. The progress
/// advances only after the last row.
fn skip_dropped_events(
    db: &sled::Db,
    meta: &mut ReadModelMeta,
    state: &State,
) -> Result<(), ReadModelError> {
    // Dropped events are in the archive, and thus already imported, unless the state had to discard
    // them unarchived.
    let is_lost = state.newest_lost_event != (0, 0) && meta.next_event <= state.newest_lost_event;
    if is_lost && meta.next_event > (0, 0) {
        tracing::warn!(
            from = ?meta.next_event, to = ?state.newest_lost_event,
            "events were dropped from the state before the read model indexed them"
        );
    }

    let runs: Vec<_> = state.runs.values().collect();
    for chunk in runs.chunks(BATCH_EVENTS) {
        let mut batch = ReadModelBatch::new(db, meta.clone());
        for run in chunk {
            let key = keys::run(&run.project, run.created_at.0, run.uid);
            batch.put_run(&run.project, &RunRow::for_live_run(run), key)?;
        }
        *meta = batch.write()?;
    }

    let mut batch = ReadModelBatch::new(db, meta.clone());
    if is_lost {
        batch.meta.last_dropped_event = state.newest_lost_event;
    }
    batch.meta.next_event = next_event_number(state.events_floor);
    *meta = batch.write()?;
    Ok(())
}

pub(super) struct ReadModelBatch<'a> {
    db: &'a sled::Db,
    rows: sled::Batch,
    pages: EventPages<'a>,
    /// Runs whose events are to be removed.
    removed_runs: BTreeMap<ProjectName, BTreeSet<RunName>>,
    pub(super) meta: ReadModelMeta,
}

impl<'a> ReadModelBatch<'a> {
    pub(super) fn new(db: &'a sled::Db, meta: ReadModelMeta) -> Self {
        Self {
            db,
            rows: sled::Batch::default(),
            pages: EventPages::new(db),
            removed_runs: BTreeMap::new(),
            meta,
        }
    }

    /// Adds an event. Duplicates are ignored, since the newest events are in both the state and the
    /// archive.
    ///
    /// Events of archived runs are kept only in the archive, because they would dominate the read
    /// model's size and thus its memory use. Events of deleted runs are not kept at all.
    pub(super) fn add_event(
        &mut self,
        state: &State,
        event: &Arc<Event>,
    ) -> Result<(), ReadModelError> {
        let run = event.project.as_ref().zip(event.kind.run());
        if run.is_some_and(|(project, run)| state.run(project, run).is_none()) {
            return Ok(());
        }

        if let (Some(project), EventKind::RunDeleted { run, .. }) = (&event.project, &event.kind) {
            self.remove_deleted_run(project, run)?;
        }
        self.pages.insert(event)
    }

    /// Removes a deleted run and its events.
    fn remove_deleted_run(
        &mut self,
        project: &ProjectName,
        run: &RunName,
    ) -> Result<(), ReadModelError> {
        self.remove_run_events(project, run);
        let name_key = keys::run_name(project, &run.to_string());
        if let Some(key) = self.db.get(&name_key)? {
            self.rows.remove(name_key);
            self.rows.remove(key);
            self.meta.runs = self.meta.runs.saturating_sub(1);
        }
        Ok(())
    }

    /// Removes the events of an archived or deleted run.
    pub(super) fn remove_run_events(&mut self, project: &ProjectName, run: &RunName) {
        self.removed_runs.entry(project.clone()).or_default().insert(run.clone());
    }

    pub(super) fn put_run(
        &mut self,
        project: &ProjectName,
        row: &RunRow,
        key: Vec<u8>,
    ) -> Result<(), ReadModelError> {
        let name_key = keys::run_name(project, &row.name);
        if self.db.get(&name_key)?.is_none() {
            self.meta.runs += 1;
            self.rows.insert(name_key, key.as_slice());
        }

        // Skip the write if the row is unchanged, as it is for most of a run's events.
        let row = encode(row);
        if self.db.get(&key)?.is_none_or(|stored_row| stored_row != row) {
            self.rows.insert(key, row);
        }
        Ok(())
    }

    fn update_final_state(
        &mut self,
        project: &ProjectName,
        run: &RunName,
        events: &[&Arc<Event>],
    ) -> Result<(), ReadModelError> {
        let Some(key) = self.db.get(keys::run_name(project, &run.to_string()))? else {
            return Ok(());
        };
        let Some(bytes) = self.db.get(&key)? else { return Ok(()) };
        let mut row: RunRow = decode("a run in the read model", &bytes)?;

        for event in events.iter().filter(|event| event.project.as_ref() == Some(project)) {
            if let EventKind::RunFinished { run: finished_run, state, .. } = &event.kind
                && finished_run == run
            {
                row.state.clone_from(state);
            }
        }
        self.rows.insert(key, encode(&row));
        Ok(())
    }

    pub(super) fn write(mut self) -> Result<ReadModelMeta, ReadModelError> {
        for (project, runs) in &self.removed_runs {
            self.pages.remove_runs(project, runs)?;
        }
        let added_pages = self.pages.write(&mut self.rows)?;
        self.meta.pages = self.meta.pages.saturating_add_signed(added_pages);

        self.rows.insert(&META, encode(&self.meta));
        self.db.apply_batch(self.rows)?;
        Ok(self.meta)
    }
}
