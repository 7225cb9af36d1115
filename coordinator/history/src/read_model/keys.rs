//! The read model's key layout. Every key starts with the layout version, so that an older layout
//! is detected and rebuilt.
//!
//! Names are terminated by a zero byte, which they never contain. Numbers are big-endian, so that
//! keys sort numerically.

use runyard_state::EventNumber;
use runyard_types::{ProjectName, Uid};

use super::error::ReadModelError;

/// The layout version. Increment it with every change to keys or values; a database with another
/// version is rebuilt.
pub(super) const LAYOUT: u8 = 11;

/// Key of the single row that records the read model's progress.
pub(super) const META: [u8; 2] = [LAYOUT, b'm'];
/// Prefix of event pages, keyed by project and first event number.
pub(super) const EVENTS: [u8; 2] = [LAYOUT, b'e'];
/// Prefix of each page's subject hashes, keyed by the page's project and first event number. A
/// subject names what an event is about, such as a run. A search skips the pages that lack its hash.
pub(super) const SUBJECTS: [u8; 2] = [LAYOUT, b's'];
/// Prefix of runs, keyed by project and creation time.
pub(super) const RUNS: [u8; 2] = [LAYOUT, b'r'];
/// Prefix of the index from run names to run keys.
pub(super) const NAMES: [u8; 2] = [LAYOUT, b'n'];

/// Returns the key prefix of a project's event pages. Cluster-wide events have no project.
pub(super) fn events_prefix(project: Option<&ProjectName>) -> Vec<u8> {
    project_prefix(EVENTS, project.map(ProjectName::as_str).unwrap_or_default())
}

/// Returns the key prefix of the subject hashes of a project's event pages.
pub(super) fn subjects_prefix(project: Option<&ProjectName>) -> Vec<u8> {
    project_prefix(SUBJECTS, project.map(ProjectName::as_str).unwrap_or_default())
}

pub(super) fn with_event_number(mut key: Vec<u8>, (index, position): EventNumber) -> Vec<u8> {
    key.extend_from_slice(&index.to_be_bytes());
    key.extend_from_slice(&position.to_be_bytes());
    key
}

/// Extracts the event number from the end of a key.
pub(super) fn event_number(key: &[u8]) -> Result<EventNumber, ReadModelError> {
    let number = || {
        let (rest, position) = key.split_last_chunk()?;
        let (_, index) = rest.split_last_chunk()?;
        Some((u64::from_be_bytes(*index), u32::from_be_bytes(*position)))
    };
    number().ok_or_else(|| ReadModelError::Damaged("a key has no event number".to_owned()))
}

/// Extracts the creation time and UID from the end of a run's key.
pub(super) fn creation_time_and_uid(key: &[u8]) -> Option<(u64, Uid)> {
    let (rest, uid) = key.split_last_chunk()?;
    let (_, created) = rest.split_last_chunk()?;
    Some((u64::from_be_bytes(*created), Uid(u128::from_be_bytes(*uid).into())))
}

/// Returns the key prefix of a project's runs.
pub(super) fn runs_prefix(project: &ProjectName) -> Vec<u8> {
    project_prefix(RUNS, project.as_str())
}

pub(super) fn run(project: &ProjectName, created_ms: u64, uid: Uid) -> Vec<u8> {
    let mut key = runs_prefix(project);
    key.extend_from_slice(&created_ms.to_be_bytes());
    key.extend_from_slice(&uid.0.0.to_be_bytes());
    key
}

pub(super) fn run_name(project: &ProjectName, run: &str) -> Vec<u8> {
    let mut key = project_prefix(NAMES, project.as_str());
    key.extend_from_slice(run.as_bytes());
    key
}

fn project_prefix(kind: [u8; 2], project: &str) -> Vec<u8> {
    let mut key = kind.to_vec();
    key.extend_from_slice(project.as_bytes());
    key.push(0);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_model_keys_sort_by_number_and_round_trip() {
        let project = ProjectName::default_project();
        let prefix = events_prefix(Some(&project));
        let numbers = [(0, 0), (1, 2), (1, 300), (256, 0), (u64::MAX, u32::MAX)];
        let keys: Vec<_> = numbers.map(|n| with_event_number(prefix.clone(), n)).to_vec();
        assert!(keys.is_sorted(), "{keys:?}");
        assert_eq!(
            keys.iter().filter_map(|key| event_number(key).ok()).collect::<Vec<_>>(),
            numbers
        );
    }

    #[test]
    fn project_key_prefix_does_not_match_longer_project_name() {
        let (short, long) =
            (ProjectName::new("a").expect("a name"), ProjectName::new("ab").expect("a name"));
        assert!(!runs_prefix(&long).starts_with(&runs_prefix(&short)));
    }
}
