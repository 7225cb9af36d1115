//! Tests that inject crashes and races between the steps of a takeover.

mod bucket;

use std::path::Path;

use fs_err as fs;
use runyard_types::{Digest, ProjectName};

use super::durable::{TEMP_PREFIX, killed_after, list, meanwhile};
use super::{BlobStore, StoreError};
use crate::chunk::Chunk;
use crate::pack::PackBuilder;

fn project() -> ProjectName {
    ProjectName::default_project()
}

fn chunk(text: &str) -> Chunk {
    Chunk::new(text.as_bytes().to_vec().into())
}

/// Fills a store with journals, packs and partial uploads from a standalone coordinator and two
/// successive leaders. Returns the acknowledged chunks.
fn fill_store_from_three_writers(dir: &Path) -> Vec<Digest> {
    let mut kept = Vec::new();
    let mut fill = |store: &BlobStore, name: &str| {
        for text in ["one", "two"] {
            let id = store.put_blob(&project(), format!("{text} of {name}")).expect("is durable");
            kept.push(id);
        }
        let mut builder = PackBuilder::new().expect("zstd has memory");
        let whole = chunk(&format!("sent to {name}"));
        builder.push(&whole);
        kept.push(whole.id);
        let pack = builder.finish();
        let upload = store.upload_pack(&project(), pack.id, &pack.index, pack.size);
        let upload = upload.expect("begins");
        upload.append(0, &pack.buffers.concat()).expect("takes it");
        upload.finish().expect("is whole");
        builder.push(&chunk(&format!("half sent to {name}")));
        let pack = builder.finish();
        let upload = store.upload_pack(&project(), pack.id, &pack.index, pack.size);
        upload.expect("begins").append(0, &pack.buffers.concat()[..20]).expect("takes it");
    };
    fill(&BlobStore::open(dir).expect("opens"), "one alone");
    for term in [1, 2] {
        let store = BlobStore::open_shared(dir, term).expect("opens");
        store.take_over_writing(term).expect("takes over");
        fill(&store, &format!("the leader of term {term}"));
    }
    kept
}

fn assert_has(store: &BlobStore, kept: &[Digest]) {
    for id in kept {
        store.read_chunk(&project(), id).expect("what was acknowledged is there");
    }
}

#[test]
fn f12_store_takeover_killed_at_any_step_loses_no_data() {
    for alone in [false, true] {
        let mut steps = 0;
        loop {
            let dir = tempfile::tempdir().expect("a folder");
            let kept = fill_store_from_three_writers(dir.path());
            let (taken, was_killed) = killed_after(steps, || match alone {
                true => BlobStore::open(dir.path()).map(drop),
                false => BlobStore::open_shared(dir.path(), 3)
                    .and_then(|store| store.take_over_writing(3)),
            });
            // Later leaders take over, and the killed one retries.
            for term in [4, 3, 5] {
                let next = BlobStore::open_shared(dir.path(), term).expect("opens");
                if next.take_over_writing(term).is_err() {
                    assert_eq!(term, 3, "killed at step {steps}");
                    continue;
                }
                assert_has(&next, &kept);
                let writers = fs::read_dir(dir.path().join("writers")).expect("lists");
                assert_eq!(writers.count(), 1, "killed at step {steps}");
            }
            let packs = fs::read_dir(dir.path().join("projects/default/packs")).expect("lists");
            for name in packs.map(|entry| entry.expect("lists").file_name()) {
                assert!(name.to_string_lossy().ends_with(".pack"), "{name:?}, step {steps}");
            }
            if !was_killed {
                taken.expect("it was left in peace");
                break;
            }
            steps += 1;
        }
        assert!(steps >= 5, "{steps} steps");
    }
}

#[test]
fn f12_journal_packed_during_takeover_is_found_in_its_pack() {
    let mut was_late = false;
    for step in 0..40 {
        let dir = tempfile::tempdir().expect("a folder");
        let mut kept = fill_store_from_three_writers(dir.path());
        // Add a second journal, which is recovered first.
        let other = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(other.path()).expect("opens");
        kept.push(store.put_blob(&project(), "of term 1").expect("is durable"));
        let work_dir = dir.path().join(format!("writers/1-{:016x}/default", 1));
        fs::create_dir_all(&work_dir).expect("creates");
        let first = other.path().join("projects/default/packs/0.journal");
        fs::copy(first, work_dir.join("0.journal")).expect("copies");
        let journal = dir.path().join(format!("writers/2-{:016x}/default/0.journal", 2));
        let packs = dir.path().join("projects/default/packs");
        let mut builder = PackBuilder::new().expect("zstd has memory");
        for text in ["one", "two"] {
            builder.push(&chunk(&format!("{text} of the leader of term 2")));
        }
        let pack = builder.finish();
        let next = BlobStore::open_shared(dir.path(), 3).expect("opens");
        // The old writer finishes a conversion that it started before the fence was raised.
        let act = move || {
            fs::write(packs.join(format!("{}.pack", pack.id)), pack.buffers.concat())
                .expect("writes");
            fs::remove_file(&journal).is_ok()
        };
        let (taken, packed) = meanwhile(step, act, || next.take_over_writing(3));
        taken.expect("takes over");
        assert_has(&next, &kept);
        was_late |= packed == Some(false);
        if packed.is_none() {
            break;
        }
    }
    assert!(was_late, "the last steps come when the journal was taken up");
}

/// The first attempt recovers one project and fails on another.
#[test]
fn f12_retried_takeover_leaves_no_writer_that_outlives_the_term() {
    let names = ["first", "second"].map(|name| ProjectName::new(name).expect("a name"));
    let mut tried = 0;
    for steps in 0.. {
        let dir = tempfile::tempdir().expect("a folder");
        let alone = BlobStore::open(dir.path()).expect("opens");
        for name in &names {
            alone.put_blob(name, "one").expect("is durable");
        }
        drop(alone);
        let store = BlobStore::open_shared(dir.path(), 1).expect("opens");
        let (taken, _) = killed_after(steps, || store.take_over_writing(3));
        if taken.is_ok() {
            break;
        }
        store.take_over_writing(3).expect("takes over");
        let name = &names[0];
        store.put_blob(name, "two").expect("is durable");
        let mut builder = PackBuilder::new().expect("zstd has memory");
        builder.push(&chunk("three"));
        let pack = builder.finish();
        let upload = store.upload_pack(name, pack.id, &pack.index, pack.size).expect("begins");
        upload.append(0, &pack.buffers.concat()).expect("takes it");
        store.resign(3);
        let ended = upload.finish();
        assert!(
            matches!(ended, Err(StoreError::Fenced { .. })),
            "killed at step {steps}: {ended:?}"
        );
        tried += 1;
    }
    assert!(tried >= 5, "{tried} tries failed");
}

/// Simulates a power failure after a new project's journal is durable but before its project
/// directory is.
#[test]
fn f12_journal_is_recovered_when_project_directory_was_lost() {
    let dir = tempfile::tempdir().expect("a folder");
    let one = BlobStore::open_shared(dir.path(), 1).expect("opens");
    one.take_over_writing(1).expect("takes over");
    let id = one.put_blob(&project(), "acknowledged").expect("is durable");
    drop(one);
    fs::remove_dir_all(dir.path().join("projects")).expect("removes");
    let two = BlobStore::open_shared(dir.path(), 2).expect("opens");
    two.take_over_writing(2).expect("takes over");
    assert_has(&two, &[id]);
}

/// In containers, coordinators often have the same PID and therefore the same temporary file names.
#[test]
fn concurrent_takeovers_do_not_share_temporary_files() {
    for step in 0.. {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open_shared(dir.path(), 1).expect("opens");
        let root = dir.path().to_owned();
        let act = move || {
            let names = list(&root).expect("lists").into_iter().map(|(name, _)| name);
            names.filter(|name| name.starts_with(TEMP_PREFIX)).collect::<Vec<_>>()
        };
        let (taken, seen) = meanwhile(step, act, || store.take_over_writing(1));
        taken.expect("takes over");
        let Some(seen) = seen else {
            assert!(step >= 3, "{step} steps");
            break;
        };
        assert!(seen.is_empty(), "{seen:?} at step {step}");
    }
}

#[test]
fn only_a_held_lock_is_reported_as_in_use() {
    use nix::errno::Errno;
    let text = |errno| super::StoreError::from_lock_error("store".as_ref(), errno).to_string();
    assert!(text(Errno::EWOULDBLOCK).contains("in use"));
    let error = text(Errno::ENOLCK);
    assert!(error.contains("ENOLCK") && !error.contains("in use"), "{error}");
}
