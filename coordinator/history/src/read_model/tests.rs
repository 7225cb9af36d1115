//! Tests the read model against a real state.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use runyard_state::entity::Task;
use runyard_types::{ProjectName, RunName};

use super::error::ReadModelError;
use super::keys::EVENTS;
use super::query::{EventQueryResult, RunQuery};
use super::row::RunRow;
use super::store::{self, ReadModel};
use super::testing::ReadModelFixture;
use crate::archive::read::{read_archived_run_events, run_at, segments_in};

type QueryResults = (EventQueryResult, EventQueryResult, Vec<RunRow>, Vec<RunRow>);

fn answers(model: &ReadModel, world: &ReadModelFixture) -> QueryResults {
    let all =
        |state: &str| RunQuery { state: state.to_owned(), limit: 1_000, ..RunQuery::default() };
    (
        model.events(&world.project, "", (0, 0), 10_000).expect("events"),
        model.events(&world.project, "digits-1", (0, 0), 10_000).expect("events of a run"),
        model.runs(&world.project, &all("")).expect("runs").0,
        model.runs(&world.project, &all("cancelled")).expect("cancelled runs").0,
    )
}

fn dir() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("read-model");
    (dir, path)
}

#[test]
fn read_model_matches_state_and_retains_events_state_dropped() {
    let (_keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    let model = ReadModel::open(&dir);
    let not_ready = model.events(&world.project, "", (0, 0), 1);
    assert!(matches!(not_ready, Err(ReadModelError::NotReady)), "{not_ready:?}");
    world.state.limits.events = 20;
    let mut told = Vec::new();
    for _ in 0..30 {
        let before = world.index;
        world.history(1);
        world.catch_up(&model).expect("it follows");
        told.extend(
            world.state.events.range((before + 1, 0)..).map(|(_, event)| (**event).clone()),
        );
    }
    assert!(world.state.events_floor.0 > 10, "the state forgot");
    let (events, of_run, runs, cancelled) = answers(&model, &world);
    assert_eq!(events.items, told, "nothing is missing, nothing is double");
    assert!(
        of_run
            .items
            .iter()
            .all(|event| event.kind.run().is_some_and(|run| run.to_string() == "digits-1"))
    );
    assert_eq!(
        of_run.items.len(),
        told.iter().filter(|e| e.kind.run().is_some_and(|r| r.to_string() == "digits-1")).count()
    );
    assert_eq!(runs.len(), 30);
    assert!(
        runs.windows(2).all(|pair| pair[0].created_ms > pair[1].created_ms),
        "the newest first"
    );
    for row in &runs {
        let run = world
            .state
            .run(&world.project, &row.name.parse().expect("a name"))
            .expect("it is known");
        assert_eq!(*row, RunRow::for_live_run(run));
    }
    assert_eq!(cancelled.len(), runs.iter().filter(|run| run.state == "cancelled").count());
}

#[test]
fn pagination_has_no_gaps_or_duplicates() {
    let (_keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    world.history(25);
    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it follows");
    let whole = answers(&model, &world);
    for subject in ["", "digits-1"] {
        let mut joined = Vec::new();
        let mut from = (0, 0);
        loop {
            let page = model.events(&world.project, subject, from, 7).expect("a page");
            if page.items.is_empty() {
                break;
            }
            joined.extend(page.items);
            from = page.next;
        }
        assert_eq!(
            joined,
            if subject.is_empty() { whole.0.items.clone() } else { whole.1.items.clone() }
        );
    }
    let mut joined = Vec::new();
    let mut query = RunQuery { pipeline: "digits".to_owned(), limit: 4, ..RunQuery::default() };
    loop {
        let (items, more) = model.runs(&world.project, &query).expect("a page");
        joined.extend(items);
        let Some(before) = more else { break };
        query.before = before;
    }
    let wanted: Vec<_> = whole.2.iter().filter(|row| row.pipeline == "digits").cloned().collect();
    assert_eq!(joined, wanted);
    query.before = "digits-999".to_owned();
    assert!(matches!(model.runs(&world.project, &query), Err(ReadModelError::UnknownCursor(_))));
}

#[test]
fn batches_may_end_between_the_events_of_one_entry() {
    let shifted = |shift| {
        let mut world = ReadModelFixture::new();
        (0..shift).for_each(|_| world.token());
        while world.state.events.size() <= 1_100 {
            world.history(10);
        }
        let numbers: Vec<_> = world.state.events.keys().copied().collect();
        (numbers[999].0 == numbers[1_000].0).then_some((world, numbers))
    };
    let (world, numbers) =
        (0..4).find_map(shifted).expect("one of the shifts puts the border inside an entry");

    let (_keep, dir) = dir();
    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it follows");
    let held = model.events(&world.project, "", (0, 0), 10_000).expect("events").items;
    assert_eq!(held.iter().map(|event| event.number).collect::<Vec<_>>(), numbers);
}

#[test]
fn read_model_resumes_after_restart_and_bridges_dropped_events() {
    let (_keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    world.history(10);
    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it follows");
    drop(model);
    world.history(10);
    let model = ReadModel::open(&dir);
    assert!(!world.recover(&model), "what was written before is sound");
    let fresh = ReadModel::open(&dir.with_extension("fresh"));
    world.catch_up(&fresh).expect("it follows");
    assert_eq!(answers(&model, &world), answers(&fresh, &world));
    drop(model);
    // While the read model is closed, the state drops events that were never indexed.
    world.state.limits.events = 5;
    world.history(10);
    let model = ReadModel::open(&dir);
    assert!(!world.recover(&model));
    let floor = world.state.events_floor;
    let below = model.events(&world.project, "", (1, 0), 10);
    assert!(
        matches!(below, Err(ReadModelError::Compacted { floor: told }) if told == floor),
        "{below:?}"
    );
    let runs = model
        .runs(&world.project, &RunQuery { limit: 1_000, ..RunQuery::default() })
        .expect("runs")
        .0;
    assert_eq!(runs.len(), 30, "runs come from the state, not only from events");
}

#[test]
fn read_model_discards_history_of_another_cluster() {
    let (_keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    world.history(10);
    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it follows");
    drop(model);
    let mut other = ReadModelFixture { source: ("group".to_owned(), 2), ..ReadModelFixture::new() };
    other.history(3);
    let model = ReadModel::open(&dir);
    other.catch_up(&model).expect("it follows");
    assert_eq!(answers(&model, &other).2.len(), 3);
    // Reopen for the same cluster, rolled back to an older state.
    drop(model);
    let mut older = ReadModelFixture { source: ("group".to_owned(), 2), ..ReadModelFixture::new() };
    older.history(1);
    let model = ReadModel::open(&dir);
    older.catch_up(&model).expect("it follows");
    assert_eq!(answers(&model, &older).2.len(), 1);
}

#[test]
fn f10_read_model_keeps_rows_while_state_lags_after_restart() {
    let (_keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    world.history(10);
    let before = world.state.clone();
    world.history(10);
    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it follows");
    let told = answers(&model, &world);
    drop(model);
    // Simulate a restart in a cluster that has no leader yet.
    let model = ReadModel::open(&dir);
    let behind = model.catch_up(&world.source, &before, false, &world.store);
    behind.expect("it waits");
    assert_eq!(answers(&model, &world), told, "it answers meanwhile");
    world.history(1);
    world.catch_up(&model).expect("it goes on");
    assert_eq!(answers(&model, &world).0.items[..told.0.items.len()], told.0.items);
    // Events that are missing from an up-to-date state are discarded.
    model.catch_up(&world.source, &before, true, &world.store).expect("it is rebuilt");
    assert_eq!(answers(&model, &world).2.len(), 10);
}

/// Lists the paths of sled's files recursively.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("the folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir_all(to).expect("a folder");
    for file in files(from) {
        let target = to.join(file.strip_prefix(from).expect("it is inside"));
        std::fs::create_dir_all(target.parent().expect("it has one")).expect("a folder");
        std::fs::copy(&file, target).expect("a copy");
    }
}

#[test]
fn f10_corrupt_truncated_or_deleted_read_model_is_rebuilt_identically() {
    let (keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    world.history(60);
    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it follows");
    model.flush().expect("it is written");
    let before = answers(&model, &world);
    drop(model);
    let damaged = keep.path().join("damaged");
    let (mut rebuilt, mut tried) = (0, 0);
    for file in files(&dir) {
        let name = file.strip_prefix(&dir).expect("it is inside").to_owned();
        let bytes = std::fs::read(&file).expect("the file");
        let mut versions: Vec<Option<Vec<u8>>> = vec![None, Some(Vec::new())];
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        for eighth in 0..8 {
            let at = used * eighth / 8;
            versions.push(Some(bytes[..at].to_vec()));
            if at < bytes.len() {
                let mut flipped = bytes.clone();
                flipped[at] ^= 0x55;
                versions.push(Some(flipped));
            }
        }
        for version in versions {
            copy(&dir, &damaged);
            match version {
                None => std::fs::remove_file(damaged.join(&name)).expect("it was there"),
                Some(bytes) => std::fs::write(damaged.join(&name), bytes).expect("it is written"),
            }
            let model = ReadModel::open(&damaged);
            let was_rebuilt = world.recover(&model) || quarantined_database_count(keep.path()) > 0;
            rebuilt += u32::from(was_rebuilt);
            tried += 1;
            assert_eq!(answers(&model, &world), before, "{} was damaged", name.display());
            drop(model);
            for old in std::fs::read_dir(keep.path()).expect("the folder").flatten() {
                if old.file_name().to_string_lossy().contains("broken-") {
                    std::fs::remove_dir_all(old.path()).expect("it goes");
                }
            }
        }
    }
    assert!(tried > 15 && rebuilt > 3, "{rebuilt} of {tried} were rebuilt");
}

fn quarantined_database_count(dir: &Path) -> usize {
    let entries = std::fs::read_dir(dir).expect("the folder").flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().contains("broken-")).count()
}

#[test]
fn f10_lost_read_model_rows_are_detected_and_corrupt_copies_are_bounded() {
    let (keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    world.history(5);
    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it follows");
    let before = answers(&model, &world);
    drop(model);
    for _ in 0..3 {
        let db = store::open(&dir).expect("it opens");
        let lost = db.scan_prefix(EVENTS).next().expect("a row").expect("it reads").0;
        db.remove(lost).expect("it goes");
        db.flush().expect("it is on disk");
        drop(db);
        let model = ReadModel::open(&dir);
        // Once space is available again, queries must no longer report a full disk.
        model.handle_catch_up_error(&ReadModelError::DiskFull);
        let found = world.catch_up(&model).expect_err("a row is missing");
        assert!(found.to_string().contains("event pages, expected"), "{found}");
        assert!(
            matches!(model.events(&world.project, "", (0, 0), 1), Err(ReadModelError::NotReady)),
            "no wrong answer"
        );
        assert!(world.recover(&model));
        assert_eq!(answers(&model, &world), before);
        assert_eq!(quarantined_database_count(keep.path()), 1);
    }
}

#[test]
fn f8_read_model_treats_full_disk_as_transient_not_corruption() {
    let (keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    world.history(5);
    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it follows");
    let before = answers(&model, &world);
    let no_room = sled::Error::Io(std::io::ErrorKind::StorageFull.into());
    model.handle_catch_up_error(&no_room.into());
    assert_eq!(answers(&model, &world), before, "it answers meanwhile");
    assert_eq!(
        (quarantined_database_count(keep.path()), model.rebuilt_ms()),
        (0, 0),
        "nothing was broken"
    );
    // Simulate an exhausted quota: the disk reports free space but rejects writes.
    fs_err::create_dir(dir.join(".room")).expect("made");
    let full = world.catch_up(&model).expect_err("nothing can be written");
    assert!(matches!(full, ReadModelError::DiskFull), "{full}");
    assert_eq!(answers(&model, &world), before, "it answers still");
    fs_err::remove_dir(dir.join(".room")).expect("removed");
    world.history(5);
    world.catch_up(&model).expect("there is room here");
    assert_eq!(answers(&model, &world).2.len(), 10);
    assert_eq!(
        (quarantined_database_count(keep.path()), model.rebuilt_ms()),
        (0, 0),
        "its rows were whole"
    );
}

#[test]
fn briefly_held_lock_does_not_trigger_read_model_rebuild() {
    let (keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    world.history(5);
    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it follows");
    drop(model);
    let held = store::open(&dir).expect("it opens");
    let late = std::thread::spawn(move || {
        // Real time is the input: the lock is held this long.
        std::thread::sleep(std::time::Duration::from_millis(100));
        drop(held);
    });
    let model = ReadModel::open(&dir);
    late.join().expect("it lets go");
    world.catch_up(&model).expect("the rows are whole");
    assert_eq!(
        (quarantined_database_count(keep.path()), model.rebuilt_ms()),
        (0, 0),
        "nothing was broken"
    );
}

#[test]
fn rebuilt_read_model_includes_archived_runs() {
    let (_keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    world.state.limits.events_kept = 5;
    let model = ReadModel::open(&dir);
    let mut archived = Vec::new();
    for _ in 0..3 {
        world.history(20);
        world.catch_up(&model).expect("it follows");
        archived.extend(world.archive());
    }
    world.history(3);
    assert!(archived.len() > 10 && world.state.runs.size() == 63 - archived.len());
    assert!(world.state.events_floor.0 > 100, "the state forgot");
    world.catch_up(&model).expect("it follows");
    let followed = answers(&model, &world);
    assert_eq!(followed.2.len(), 63, "each run once");
    drop(model);
    fs_err::remove_dir_all(&dir).expect("deleted");

    let model = ReadModel::open(&dir);
    world.catch_up(&model).expect("it is built anew");
    let rebuilt = answers(&model, &world);
    assert!(rebuilt.0.items.len() > 60, "{}", rebuilt.0.items.len());
    assert_eq!(rebuilt, followed);
    for name in &archived {
        let position =
            model.archive_position(&world.project, &name.to_string()).expect("an answer");
        let (offset, created_ms) = position.expect("it is archived");
        let archive = &world.state.archives[&world.project];
        let told = read_archived_run_events(
            &world.store,
            &world.project,
            archive,
            name,
            offset,
            created_ms,
        );
        let told: Vec<_> = told.expect("read").iter().map(|event| event.kind.name()).collect();
        assert!(told.starts_with(&["run.submitted"]) && told.contains(&"run.finished"), "{told:?}");
        let (run, tasks) =
            run_at(&world.store, &world.project, archive, offset).expect("it is there");
        assert_eq!((&run.name, tasks.len()), (name, 1));
        let uid = run.uid.to_string();
        let found = model.runs_by_uid(&world.project, &uid).expect("an answer");
        assert_eq!(found, [name.to_string()]);
    }
    let newest = model.newest_events(&world.project, "", 7).expect("events");
    assert_eq!(newest, rebuilt.0.items[rebuilt.0.items.len() - 7..]);
    let found = model
        .search_events(&world.project, "", 2, |event| {
            crate::event_filter::matches_search(event, "Run.Submitted")
        })
        .expect("events");
    let kinds: Vec<_> = found.iter().map(|event| event.kind.name()).collect();
    assert_eq!(kinds, ["run.submitted"; 2]);
    let archived_rows = model.archived_runs(&world.project, None, 1_000).expect("runs");
    assert!(archived_rows.iter().all(|row| row.summary().is_some_and(|run| run.name == row.name)));
    assert_eq!(archived_rows.len(), archived.len());
    // The read model is intact, so it is not rebuilt.
    assert!(!world.recover(&model));
    drop(model);
    let model = ReadModel::open(&dir);
    assert!(!world.recover(&model), "all rows are counted");
}

#[test]
fn read_model_skips_damaged_segment_and_indexes_remaining_archives() {
    let (_keep, dir) = dir();
    let mut world = ReadModelFixture::new();
    let model = ReadModel::open(&dir);
    let (default, other) = (world.project.clone(), ProjectName::new("zebra").expect("a name"));
    let mut archived = Vec::new();
    for project in [&default, &default, &other] {
        world.project = project.clone();
        for _ in 0..3 {
            let run = world.submit("digits");
            world.cancel(&run);
        }
        archived.push(world.archive());
        if archived.len() == 1 {
            // The first segment of the first archive is lost.
            world.lose_segment();
        }
    }
    let error = world.catch_up(&model).expect_err("it is told");
    assert!(matches!(error, ReadModelError::Archive(_)), "{error}");
    let is_found = |model: &ReadModel, runs: &[RunName], project: &ProjectName| {
        let found = runs.iter().map(|run| model.archive_position(project, &run.to_string()));
        found.map(|place| place.expect("an answer").is_some()).collect::<Vec<_>>()
    };
    assert_eq!(is_found(&model, &archived[0], &default), [false; 3]);
    assert_eq!(is_found(&model, &archived[1], &default), [true; 3]);
    assert_eq!(is_found(&model, &archived[2], &other), [true; 3]);
    // The lost segment is not retried on every update, and later records are still indexed.
    world.catch_up(&model).expect("no news");
    world.project = default.clone();
    let run = world.submit("digits");
    world.cancel(&run);
    archived.push(world.archive());
    world.catch_up(&model).expect("no news of what is lost");
    assert_eq!(is_found(&model, &archived[3], &default), [true]);
    // The next start retries the segment, and the read model's own rows pass the check.
    drop(model);
    for _ in 0..2 {
        let model = ReadModel::open(&dir);
        let error = world.catch_up(&model).expect_err("it is told");
        assert!(matches!(error, ReadModelError::Archive(_)), "{error}");
        assert_eq!(is_found(&model, &archived[1], &default), [true; 3]);
    }
}

#[test]
fn archived_run_has_its_metrics_even_if_its_task_is_in_the_next_segment() {
    let mut world = ReadModelFixture::new();
    for (loss, summary_bytes) in [(1.0, 5 << 20), (2.0, 5 << 20), (3.0, 0)] {
        let run = world.submit("t");
        world.cancel(&run);
        let key = runyard_test_state::task(&format!("{run}/train"));
        let mut task = Task::clone(&world.state.tasks[&key]);
        task.result.metrics.insert("loss".into(), loss);
        task.result.summary = "x".repeat(summary_bytes);
        world.state.tasks.insert_mut(key, Arc::new(task));
    }
    world.archive();
    let archive = &world.state.archives[&world.project];
    let segments = segments_in(&world.store, &world.project, archive, 0..u64::MAX);
    assert_eq!(segments.expect("readable").len(), 2);

    let dir = tempfile::tempdir().expect("a folder");
    let model = ReadModel::open(&dir.path().join("read-model"));
    world.catch_up(&model).expect("it follows");
    assert_eq!(model.archive_indexed_to(&world.project).expect("ready"), archive.end);
    let mut losses = Vec::new();
    let visited = model.visit_archived_runs(&world.project, |row| {
        losses.extend(row.into_message().metrics.remove("loss"));
        ControlFlow::Continue(())
    });
    visited.expect("ready");
    assert_eq!(losses, [3.0, 2.0, 1.0]);
}
