//! Stores each project's events in pages, with an index of the subjects in each page. With one row
//! per event or per subject, events would account for most of a busy coordinator's writes.
//!
//! A *subject* names what an event is about, such as a run, one of its tasks, or a node.
//!
//! Invariant: a page's range of event numbers ends where the project's next page begins.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use runyard_state::{Event, EventKind, EventNumber};
use runyard_types::{ProjectName, RunName, decode, encode};
use zstd::bulk::Compressor;

use super::error::ReadModelError;
use super::keys;

/// Number of events after which a new page starts. Each batch rewrites the newest page.
const PAGE_EVENTS: usize = 64;
/// The zstd compression level, chosen for speed.
const ZSTD_LEVEL: i32 = 1;
/// Sorts after every event number.
const END: EventNumber = (u64::MAX, u32::MAX);

/// The pages that a batch changes.
#[derive(Debug)]
pub(super) struct EventPages<'a> {
    db: &'a sled::Db,
    loaded_pages: BTreeMap<Vec<u8>, EventPage>,
}

#[derive(Debug)]
struct EventPage {
    project: Option<ProjectName>,
    events: Vec<Arc<Event>>,
    /// The key of the next page.
    next_page_key: Vec<u8>,
    /// Whether the page already has rows in the database.
    is_stored: bool,
    is_changed: bool,
}

impl<'a> EventPages<'a> {
    pub(super) fn new(db: &'a sled::Db) -> Self {
        Self { db, loaded_pages: BTreeMap::new() }
    }

    /// Inserts an event. Does nothing if it is already present.
    pub(super) fn insert(&mut self, event: &Arc<Event>) -> Result<(), ReadModelError> {
        let prefix = keys::events_prefix(event.project.as_ref());
        let key = keys::with_event_number(prefix.clone(), event.number);

        if let Some(page) = self.page_of(&prefix, &key)? {
            let position = page.events.binary_search_by_key(&event.number, |event| event.number);
            let Err(position) = position else { return Ok(()) };
            if position < page.events.len() || position < PAGE_EVENTS {
                page.events.insert(position, Arc::clone(event));
                page.is_changed = true;
                return Ok(());
            }
            page.next_page_key.clone_from(&key);
        }

        let page = EventPage {
            project: event.project.clone(),
            events: vec![Arc::clone(event)],
            next_page_key: self.next_page_key(&prefix, &key)?,
            is_stored: false,
            is_changed: true,
        };
        self.loaded_pages.insert(key, page);
        Ok(())
    }

    /// Removes the events of `runs`.
    pub(super) fn remove_runs(
        &mut self,
        project: &ProjectName,
        runs: &BTreeSet<RunName>,
    ) -> Result<(), ReadModelError> {
        let prefix = keys::events_prefix(Some(project));
        let hashes: BTreeSet<SubjectHash> =
            runs.iter().map(|run| subject_hash(&run.to_string())).collect();

        for row in self.db.scan_prefix(keys::subjects_prefix(Some(project))) {
            let (key, subjects) = row?;
            if !contains_hash(&subjects, |hash| hashes.contains(hash)) {
                continue;
            }

            let key = keys::with_event_number(prefix.clone(), keys::event_number(&key)?);
            if let Some(page) = self.page_of(&prefix, &key)? {
                let old_count = page.events.len();
                page.events.retain(|event| event.kind.run().is_none_or(|run| !runs.contains(run)));
                page.is_changed |= page.events.len() < old_count;
            }
        }
        Ok(())
    }

    /// Returns the page that contains or would contain the event with `key`, or `None` if `key`
    /// precedes the first page.
    fn page_of(
        &mut self,
        prefix: &[u8],
        key: &[u8],
    ) -> Result<Option<&mut EventPage>, ReadModelError> {
        let keys_up_to_event = (Bound::Included(prefix), Bound::Included(key));
        let loaded_page = self.loaded_pages.range::<[u8], _>(keys_up_to_event).next_back();
        let page_key = match loaded_page.filter(|(_, page)| key < page.next_page_key.as_slice()) {
            Some((page_key, _)) => page_key.clone(),
            None => {
                let Some(row) = self.db.range::<&[u8], _>(keys_up_to_event).next_back() else {
                    return Ok(None);
                };
                let (page_key, bytes) = row?;
                if !self.loaded_pages.contains_key(page_key.as_ref()) {
                    let page = self.load(prefix, &page_key, &bytes)?;
                    self.loaded_pages.insert(page_key.to_vec(), page);
                }
                page_key.to_vec()
            }
        };
        Ok(self.loaded_pages.get_mut(&page_key))
    }

    fn load(&self, prefix: &[u8], key: &[u8], bytes: &[u8]) -> Result<EventPage, ReadModelError> {
        let events = decode_page(bytes)?;
        let project = events.first().and_then(|event| event.project.clone());
        let next_page_key = self.next_page_key(prefix, key)?;
        Ok(EventPage { project, events, next_page_key, is_stored: true, is_changed: false })
    }

    /// Returns the key of the first page after `key`.
    fn next_page_key(&self, prefix: &[u8], key: &[u8]) -> Result<Vec<u8>, ReadModelError> {
        let end = keys::with_event_number(prefix.to_vec(), END);
        let later_keys = (Bound::Excluded(key), Bound::Excluded(end.as_slice()));
        let stored_page = self.db.range::<&[u8], _>(later_keys).next().transpose()?;
        let stored_key = stored_page.map_or_else(|| end.clone(), |(key, _)| key.to_vec());
        let loaded_page = self.loaded_pages.range::<[u8], _>(later_keys).next();
        Ok(loaded_page.map_or(&stored_key, |(key, _)| key.min(&stored_key)).clone())
    }

    /// Adds the rows of all changed pages to `rows`. Returns the net change in the number of pages.
    pub(super) fn write(self, rows: &mut sled::Batch) -> Result<i64, ReadModelError> {
        // Reuse one compressor: creating it takes longer than compressing a page.
        let mut zstd = Compressor::new(ZSTD_LEVEL).map_err(ReadModelError::Zstd)?;

        let mut added_pages = 0;
        for (key, page) in self.loaded_pages.into_iter().filter(|(_, page)| page.is_changed) {
            let subjects_key = keys::subjects_prefix(page.project.as_ref());
            let subjects_key = keys::with_event_number(subjects_key, keys::event_number(&key)?);
            added_pages += i64::from(!page.events.is_empty()) - i64::from(page.is_stored);
            if page.events.is_empty() {
                rows.remove(subjects_key);
                rows.remove(key);
            } else {
                rows.insert(subjects_key, subject_hashes(&page.events));
                rows.insert(key, encode_page(&mut zstd, &page.events)?);
            }
        }
        Ok(added_pages)
    }
}

/// Returns the pages that may contain events about `subject`, starting at event `from`. A `project`
/// of `None` selects cluster-wide events, and an empty `subject` selects all pages.
pub(super) fn pages_about<'a>(
    db: &'a sled::Db,
    project: Option<&ProjectName>,
    subject: &'a str,
    from: EventNumber,
) -> Result<
    impl DoubleEndedIterator<Item = Result<Vec<Arc<Event>>, ReadModelError>> + 'a,
    ReadModelError,
> {
    let page_prefix = keys::events_prefix(project);
    let scan_prefix = match subject {
        "" => page_prefix.clone(),
        _ => keys::subjects_prefix(project),
    };
    let wanted_hash = subject_hash(subject);

    let from = keys::with_event_number(scan_prefix.clone(), from);
    // The number may be in the middle of a page.
    let first_key = db.range(scan_prefix.clone()..=from.clone()).next_back().transpose()?;
    let first_key = first_key.map_or(from, |(key, _)| key.to_vec());

    Ok(db.range(first_key..keys::with_event_number(scan_prefix, END)).map(move |row| {
        let (key, value) = row?;
        if subject.is_empty() {
            return decode_page(&value);
        }
        if !contains_hash(&value, |hash| *hash == wanted_hash) {
            return Ok(Vec::new());
        }

        let number = keys::event_number(&key)?;
        match db.get(keys::with_event_number(page_prefix.clone(), number))? {
            Some(value) => decode_page(&value),
            // The run was archived concurrently, which removed both rows.
            None if !db.contains_key(&key)? => Ok(Vec::new()),
            None => {
                let (index, position) = number;
                Err(ReadModelError::Damaged(format!(
                    "the events starting at {index}.{position} are missing"
                )))
            }
        }
    }))
}

/// Encodes a page for storage. Pages are compressed because sled keeps written data in memory well
/// beyond its cache size, and a page's events are very similar.
fn encode_page(
    zstd: &mut Compressor<'_>,
    events: &[Arc<Event>],
) -> Result<Vec<u8>, ReadModelError> {
    zstd.compress(&encode(&events)).map_err(ReadModelError::Zstd)
}

fn decode_page(row: &[u8]) -> Result<Vec<Arc<Event>>, ReadModelError> {
    let decompressed = zstd::decode_all(row).map_err(ReadModelError::Zstd)?;
    Ok(decode("an event page in the read model", &decompressed)?)
}

/// A hash that identifies a subject together with all of its parts.
type SubjectHash = [u8; 4];

/// Hashes the head of `subject`. A collision only costs a query an unnecessary page read.
fn subject_hash(subject: &str) -> SubjectHash {
    crc32c::crc32c(head(subject).as_bytes()).to_be_bytes()
}

/// Returns the concatenated hashes of all subjects of `events`.
fn subject_hashes(events: &[Arc<Event>]) -> Vec<u8> {
    let mut hashes = BTreeSet::new();
    for kind in events.iter().map(|event| &event.kind) {
        let run = kind.run().map(ToString::to_string);
        hashes.extend(
            [run, non_run_subject(kind)].iter().flatten().map(|subject| subject_hash(subject)),
        );
    }
    hashes.into_iter().flatten().collect()
}

fn contains_hash(hashes: &[u8], is_wanted: impl Fn(&SubjectHash) -> bool) -> bool {
    hashes.as_chunks().0.iter().any(is_wanted)
}

/// Returns an event's subject, unless that is a part of the event's run.
fn non_run_subject(kind: &EventKind) -> Option<String> {
    let is_of_run = kind.run().is_some() && !matches!(kind, EventKind::VersionRegistered { .. });
    (!is_of_run).then(|| kind.subject())
}

/// Returns the top-level part of a subject, such as `digits-42` for `digits-42/train[3].2`. Events
/// are indexed by it.
fn head(subject: &str) -> &str {
    let end =
        subject.match_indices(['/', '@', '[', '.', ':', ' ']).find(|(position, _)| *position > 0);
    end.map_or(subject, |(position, _)| &subject[..position])
}

#[cfg(test)]
mod tests {
    use runyard_types::TimestampMs;

    use super::*;
    use crate::event_filter::is_about;
    use crate::read_model::keys::{EVENTS, SUBJECTS};
    use crate::read_model::store;

    /// Creates an event that is either cluster-wide or about one of 20 runs in two projects.
    fn event(index: u64) -> Arc<Event> {
        let (project, run) = (["a", "b"][index as usize % 2], index / 2 % 20 + 1);
        let project = ProjectName::new(project).expect("a name");
        let (project, kind) = match index % 7 {
            0 => (None, EventKind::PeerJoined { peer: index % 3 }),
            _ => {
                let name = format!("digits-{run}/train[{index}]");
                let task = runyard_types::TaskKey::parse(&project, &name).expect("a key");
                let attempt = format!("{name}.1");
                (Some(project), EventKind::AttemptStarted { attempt, task })
            }
        };
        Arc::new(Event { number: (index, 0), at: TimestampMs(index), project, kind })
    }

    fn found(db: &sled::Db, project: Option<&ProjectName>, subject: &str, from: u64) -> Vec<u64> {
        let pages = pages_about(db, project, subject, (from, 0)).expect("it opens");
        let events = pages.flat_map(|page| page.expect("a page"));
        let events = events.filter(|event| event.number.0 >= from && is_about(event, subject));
        events.map(|event| event.number.0).collect()
    }

    #[test]
    fn event_page_is_compressed_and_garbled_page_is_corruption() {
        let page: Vec<_> = (0..PAGE_EVENTS as u64).map(event).collect();
        let stored = encode_page(&mut Compressor::new(ZSTD_LEVEL).expect("made"), &page)
            .expect("it is compressed");
        assert!(stored.len() * 4 < encode(&page).len(), "{} bytes", stored.len());
        assert_eq!(decode_page(&stored).expect("it reads"), page);
        for garbled in [&stored[..stored.len() - 1], &encode(&page), &[]] {
            assert!(decode_page(garbled).expect_err("it is none").is_damage());
        }
    }

    #[test]
    fn unordered_events_are_indexed_once_under_each_subject() {
        let folder = tempfile::tempdir().expect("a folder");
        let db = store::open(folder.path()).expect("it opens");
        let (mut held, mut counted) = (BTreeMap::new(), 0);
        // 1,009 is prime, so every number occurs once before some repeat.
        let mut commit = |pages: EventPages| {
            let mut rows = sled::Batch::default();
            counted += pages.write(&mut rows).expect("it reads");
            db.apply_batch(rows).expect("it is written");
        };
        for step in 0..30_u64 {
            let mut pages = EventPages::new(&db);
            for n in step * 50..step * 50 + 50 {
                let event = event(n * 389 % 1_009);
                pages.insert(&event).expect("it reads");
                held.insert(event.number.0, event);
            }
            commit(pages);
            if step % 9 == 8 {
                let project = ProjectName::new("a").expect("a name");
                let run: RunName = "digits-3".parse().expect("a name");
                let mut pages = EventPages::new(&db);
                pages.remove_runs(&project, &[run.clone()].into()).expect("it reads");
                commit(pages);
                held.retain(|_, event| {
                    event.project.as_ref() != Some(&project) || event.kind.run() != Some(&run)
                });
            }
        }
        let rows = |kind: [u8; 2]| db.scan_prefix(kind).count() as i64;
        assert_eq!((counted, counted), (rows(EVENTS), rows(SUBJECTS)));
        assert!(counted < 100, "{counted}");
        let projects = ["a", "b"].map(|name| Some(ProjectName::new(name).expect("a name")));
        for project in projects.iter().chain([&None]) {
            let subjects =
                ["", "digits-3", "digits-4/train", "digits-4/train[6]", "digits-4/train[6].1"];
            for (subject, from) in subjects.into_iter().flat_map(|s| [(s, 0), (s, 500)]) {
                let wanted = held
                    .range(from..)
                    .filter(|(_, event)| event.project == *project && is_about(event, subject));
                let wanted: Vec<u64> = wanted.map(|(number, _)| *number).collect();
                assert_eq!(found(&db, project.as_ref(), subject, from), wanted, "{subject}");
            }
        }
        assert_eq!(found(&db, projects[0].as_ref(), "digits-4/train[6].1", 0), [6]);
    }
}
