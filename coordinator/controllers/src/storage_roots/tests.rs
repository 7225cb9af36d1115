//! Tests the roots that come from the archive and from backups.

mod digest_fields;

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_history::archive::rewrite::rewrite;
use runyard_history::archive::write::append;
use runyard_replication::ArchiveRecord;
use runyard_state::entity::{Archive, DeletedRuns, PipelineArchive, RetainedData, Run};
use runyard_state::{Command, STATE_VERSION, SetRetention, SetVersion, State};
use runyard_test_state::StateFixture;
use runyard_types::{Digest, DurationMs, ProjectName, TimestampMs};

use super::*;

const DAY: u64 = 86_400_000;

/// Returns a state that keeps outputs for a day, and whose only run, `p-1`, is archived.
fn archived(store: &BlobStore) -> State {
    let (mut env, project) = (StateFixture::new(), ProjectName::default_project());
    env.node("n1", &[]);
    env.ok(Command::SetVersion(SetVersion { version: STATE_VERSION, principal: "ada".into() }));
    let periods = BTreeMap::from([(RetainedData::Outputs, "1d".parse().ok())]);
    env.ok(Command::SetRetention(SetRetention { project: None, periods, principal: "ada".into() }));
    env.submit("version: 3\nname: p\nstages:\n  a: { run: x, outputs: { out: out } }\n");
    env.work("p-1/a", "n1", "out");
    let mut state = env.state;
    let run = Run {
        code_root: Some(Digest::of(b"code")),
        ..Run::clone(state.runs.first().expect("a run").1)
    };
    let tasks = state.tasks.values().cloned().map(ArchiveRecord::Task);
    let records = std::iter::once(ArchiveRecord::Run(Arc::new(run))).chain(tasks);
    let written = append(store, &project, &Archive::default(), records, 1).expect("written");
    let runs = PipelineArchive { runs: vec![(1, 1)], ..PipelineArchive::default() };
    let pipelines = BTreeMap::from([("p".parse().expect("a name"), runs)]);
    let archive = Archive {
        manifest: Some(written.manifest),
        end: written.end,
        pipelines,
        ..Archive::default()
    };
    (state.runs, state.tasks) = Default::default();
    state.archives.insert_mut(project, Arc::new(archive));
    state
}

/// Returns the keepers of the run's output.
fn keepers(
    state: &State,
    store: &BlobStore,
    backup: Option<&State>,
) -> Result<Vec<String>, RootsError> {
    let mut sources = RootSources::load(state, store)?;
    backup.into_iter().for_each(|saved| sources.backups.add("old", saved));
    let mut found = Vec::new();
    sources.visit_roots(&ProjectName::default_project(), &mut |root| {
        found.extend((root.digest == Digest::of(b"p-1/a")).then(|| root.keeper.to_string()));
    })?;
    Ok(found)
}

#[test]
fn archived_run_is_kept_by_a_backup_after_it_expires_or_is_deleted() {
    let dir = tempfile::tempdir().expect("a folder");
    let (store, project) =
        (BlobStore::open(dir.path()).expect("a store"), ProjectName::default_project());
    let saved = archived(&store);
    assert_eq!(keepers(&saved, &store, Some(&saved)).expect("roots"), ["output out of task p-1/a"]);

    let later = TimestampMs(saved.clock.wall.0 + 2 * DAY);
    let expired = saved.with_due_data_expired(&project, later, DurationMs(2 * DAY));
    let (mut deleted, mut archive) = (saved.clone(), Archive::clone(&saved.archives[&project]));
    archive.pipelines.clear();
    deleted.archives.insert_mut(project.clone(), Arc::new(archive.clone()));
    let marker = DeletedRuns { since: TimestampMs(0), at: later, runs: 1 };
    archive.manifest = rewrite(&store, &project, &archive, &marker, |_| true).expect("rewritten");
    let mut purged = saved.clone();
    purged.archives.insert_mut(project, Arc::new(archive));
    for state in [expired, deleted, purged] {
        assert_eq!(keepers(&state, &store, None).expect("roots"), [""; 0]);
        assert_eq!(keepers(&state, &store, Some(&saved)).expect("roots"), ["backup old"]);
    }
}

#[test]
fn unreadable_archive_is_an_error_unless_only_a_backup_has_it() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let [store, empty] = dirs.each_ref().map(|dir| BlobStore::open(dir.path()).expect("a store"));
    let mut state = archived(&store);
    assert!(matches!(keepers(&state, &empty, None), Err(RootsError::Archive(_))));
    assert!(keepers(&State::default(), &empty, Some(&state)).is_ok());
    let project = ProjectName::default_project();
    Arc::make_mut(state.archives.get_mut(&project).expect("an archive")).end += 1;
    assert!(keepers(&state, &store, None).is_err(), "its last record is in no segment");
}
