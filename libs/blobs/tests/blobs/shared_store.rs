//! Tests of a store shared by several coordinators: the latest writer has every write that was ever
//! acknowledged.

use std::path::{Path, PathBuf};

use crate::common::{noise, project};
use proptest::prelude::*;
use runyard_blobs::pack::{Pack, PackBuilder};
use runyard_blobs::store::PackUpload;
use runyard_blobs::{BlobStore, Chunk, StoreError};
use runyard_testkit::{case_count, wait_for};
use runyard_types::{Digest, ProjectName};
use tokio_util::sync::CancellationToken;

fn share(dir: &Path, peer: u64) -> BlobStore {
    BlobStore::open_shared(dir, peer).expect("the store opens")
}

fn chunk(seed: u64, len: usize) -> Chunk {
    Chunk::new(noise(seed, len).into())
}

fn pack_of(chunks: &[Chunk]) -> Pack {
    let mut builder = PackBuilder::new().expect("zstd has memory");
    assert!(chunks.iter().all(|chunk| builder.push(chunk)));
    builder.finish()
}

fn begin(store: &BlobStore, pack: &Pack) -> Result<PackUpload, StoreError> {
    let upload = store.upload_pack(&project(), pack.id, &pack.index, pack.size)?;
    upload.append(0, &pack.buffers.concat())?;
    Ok(upload)
}

fn assert_has<'a>(store: &BlobStore, chunks: impl IntoIterator<Item = &'a Chunk>) {
    for chunk in chunks {
        let read = store.read_chunk(&project(), &chunk.id).expect("the chunk is there");
        assert_eq!(read, chunk.data);
    }
}

fn is_fenced<T>(answer: Result<T, impl std::borrow::Borrow<StoreError>>) -> bool {
    answer.is_err_and(|error| matches!(error.borrow(), StoreError::Fenced { .. }))
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs_err::read_dir(dir) else { return Vec::new() };
    let paths = entries.map(|entry| entry.expect("lists").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn other_coordinators_see_small_chunks_once_they_are_packed() {
    let dir = tempfile::tempdir().expect("a directory");
    let (writes, reads) = (share(dir.path(), 1), share(dir.path(), 2));
    writes.take_over_writing(1).expect("takes over");
    let (small, later) = (chunk(1, 900), chunk(2, 800));
    writes.put_chunks(&project(), vec![small.clone()]).expect("is durable");
    reads.index_new_packs().expect("looks");
    let unseen = reads.read_chunk(&project(), &small.id);
    assert!(matches!(unseen, Err(StoreError::NotFound(_))), "it waits for others: {unseen:?}");
    writes.flush_journal(&project()).expect("makes a pack of it");
    writes.flush_journal(&project()).expect("there is nothing left to do");
    reads.index_new_packs().expect("looks");
    assert_has(&reads, [&small]);
    writes.put_chunks(&project(), vec![later.clone()]).expect("is durable");
    assert_has(&writes, [&small, &later]);
    assert!(is_fenced(reads.flush_journal(&project())), "it does not write");
}

#[test]
fn f12_fenced_writer_acknowledges_nothing_and_successor_has_all_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let (old, new) = (share(dir.path(), 1), share(dir.path(), 2));
    let (small, packed, late) = (chunk(1, 900), chunk(2, 40_000), chunk(3, 500));
    assert!(is_fenced(old.put_chunks(&project(), vec![small.clone()])), "nobody leads yet");
    old.take_over_writing(3).expect("takes over");
    old.put_chunks(&project(), vec![small.clone()]).expect("is durable");
    begin(&old, &pack_of(std::slice::from_ref(&packed)))
        .and_then(|it| it.finish())
        .expect("is whole");
    old.put_stage_cache_entry(&project(), &Digest::of(b"key"), b"old").expect("puts");
    let half = pack_of(&[chunk(4, 70_000)]);
    let half_sent = begin(&old, &half).expect("takes the bytes");
    // The old writer stalls and another takes over.
    new.take_over_writing(4).expect("takes over");
    assert_has(&new, [&small, &packed]);
    assert_eq!(new.get_stage_cache_entry(&project(), &Digest::of(b"key")), Some(b"old".to_vec()));
    assert_eq!(new.pack_status(&project(), half.id).expect("answers").received_bytes, 0);
    new.put_chunks(&project(), vec![late.clone()]).expect("is durable");
    // The old writer wakes up.
    assert!(is_fenced(half_sent.finish()));
    for chunk in [&small, &packed, &chunk(5, 300)] {
        assert!(is_fenced(old.put_chunks(&project(), vec![chunk.clone()])), "new or known");
    }
    assert!(is_fenced(begin(&old, &half).and_then(|it| it.finish())));
    assert!(is_fenced(old.partial_upload_file(&project(), half.id)));
    assert!(is_fenced(old.put_stage_cache_entry(&project(), &Digest::of(b"key"), b"stale")));
    assert!(is_fenced(
        old.put_chunks(&ProjectName::new("other").expect("a name"), vec![late.clone()])
    ));
    // Uploads started in the old term are still rejected when the same coordinator leads again.
    let begun = begin(&new, &half).expect("takes the bytes");
    old.resign(3);
    old.take_over_writing(6).expect("takes over");
    assert!(is_fenced(half_sent.finish()) && is_fenced(begun.finish()));
    assert_has(&old, [&small, &packed, &late]);
    begin(&old, &half).and_then(|it| it.finish()).expect("is whole");
    drop((half_sent, begun));
    let left = files(&dir.path().join("writers"));
    assert!(left.iter().all(|path| path.to_string_lossy().contains("/writers/6-")), "{left:?}");
}

#[test]
fn follower_sees_leader_packs_and_resigned_writer_is_fenced() {
    let dir = tempfile::tempdir().expect("a directory");
    let (leader, follower) = (share(dir.path(), 1), share(dir.path(), 2));
    leader.take_over_writing(1).expect("takes over");
    for seed in 0..5 {
        let chunks = [chunk(seed, 3_000), chunk(100 + seed, 10)];
        let upload = begin(&leader, &pack_of(&chunks)).expect("takes the bytes");
        upload.finish().expect("is whole");
        follower.index_new_packs().expect("looks");
        assert_has(&follower, &chunks);
    }
    assert!(follower.find_missing(&project(), &[chunk(3, 3_000).id]).is_empty());
    leader.resign(1);
    assert!(is_fenced(leader.put_chunks(&project(), vec![chunk(9, 9)])));
    // A takeover that completes after its term has ended does not allow writes.
    leader.resign(4);
    assert!(is_fenced(leader.take_over_writing(4)));
    assert!(is_fenced(leader.put_chunks(&project(), vec![chunk(9, 9)])));
    leader.take_over_writing(5).expect("takes over");
    leader.put_chunks(&project(), vec![chunk(9, 9)]).expect("is durable");
}

#[test]
fn store_keeps_its_data_when_switching_between_standalone_and_shared() {
    let dir = tempfile::tempdir().expect("a directory");
    let (first, second, third) = (chunk(1, 900), chunk(2, 800), chunk(3, 700));
    let alone = BlobStore::open(dir.path()).expect("opens");
    alone.put_chunks(&project(), vec![first.clone()]).expect("is durable");
    // Followers can open the store regardless of the writer, even if that is an older leader that
    // locks it exclusively.
    let (one, two) = (share(dir.path(), 1), share(dir.path(), 2));
    assert!(matches!(one.take_over_writing(8), Err(StoreError::InUse(_))));
    drop(alone);
    one.take_over_writing(8).expect("takes over");
    assert!(matches!(BlobStore::open(dir.path()), Err(StoreError::InUse(_))));
    assert_has(&one, [&first]);
    one.put_chunks(&project(), vec![second.clone()]).expect("is durable");
    // The format changes, because a version without shared stores would miss that write.
    let format = fs_err::read_to_string(dir.path().join("format")).expect("reads");
    assert_eq!(format, "runyard blobs 2\n");
    drop((one, two));
    let alone = BlobStore::open(dir.path()).expect("opens");
    assert_has(&alone, [&first, &second]);
    alone.put_chunks(&project(), vec![third.clone()]).expect("is durable");
    assert!(files(&dir.path().join("writers")).is_empty());
    drop(alone);
    let one = share(dir.path(), 1);
    one.take_over_writing(9).expect("takes over");
    assert_has(&one, [&first, &second, &third]);
}

/// A standalone writer holds the lock and a leader holds the fence. A read-only view needs neither.
#[test]
fn read_only_view_opens_store_in_use_without_modifying_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut all = Vec::new();
    for term in [0, 4] {
        let writer = match term {
            0 => BlobStore::open(dir.path()).expect("opens"),
            term => share(dir.path(), 7 + term),
        };
        writer.take_over_writing(term).expect("takes over");
        let (small, packed) = (chunk(10 + term, 900), chunk(20 + term, 40_000));
        writer.put_chunks(&project(), vec![small.clone()]).expect("is durable");
        begin(&writer, &pack_of(std::slice::from_ref(&packed)))
            .and_then(|it| it.finish())
            .expect("is whole");
        all.extend([small, packed]);

        let before = files(dir.path());
        let seen = BlobStore::open_read_only(dir.path()).expect("it can be seen");
        assert_has(&seen, &all);
        assert!(is_fenced(seen.put_chunks(&project(), vec![chunk(9, 9)])));
        drop(seen);
        assert_eq!(files(dir.path()), before);
        let more = chunk(30 + term, 700);
        writer.put_chunks(&project(), vec![more.clone()]).expect("nobody took it away");
        all.push(more);
    }
    let nowhere = dir.path().join("nowhere");
    assert!(BlobStore::open_read_only(&nowhere).is_err() && !nowhere.exists());
}

#[test]
fn corrupt_pack_in_shared_store_is_kept_until_uploaded_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let (one, two) = (share(dir.path(), 1), share(dir.path(), 2));
    let chunks = [chunk(1, 3_000)];
    let pack = pack_of(&chunks);
    one.take_over_writing(1).expect("takes over");
    begin(&one, &pack).and_then(|it| it.finish()).expect("is whole");
    let path = dir.path().join(format!("projects/default/packs/{}.pack", pack.id));
    let whole = fs_err::read(&path).expect("reads");
    fs_err::write(&path, &whole[..2_000]).expect("writes");
    two.index_new_packs().expect("looks");
    two.index_new_packs().expect("looks again");
    assert_eq!(two.chunk_count(&project()), 0);
    // The writer receives the pack again while the follower still considers it corrupt.
    fs_err::write(&path, &whole).expect("writes");
    two.take_over_writing(2).expect("takes over");
    assert_has(&two, &chunks);
    fs_err::write(&path, &whole[..2_000]).expect("writes");
    one.resign(1);
    let three = share(dir.path(), 3);
    three.take_over_writing(3).expect("takes over");
    assert_eq!(three.find_missing(&project(), &[chunks[0].id]), [chunks[0].id]);
    begin(&three, &pack).and_then(|it| it.finish()).expect("is taken again");
    assert_has(&three, &chunks);
}

#[test]
fn f12_empty_mount_point_is_not_treated_as_new_shared_store() {
    let root = tempfile::tempdir().expect("a directory");
    let [dir, aside] = ["shared", "aside"].map(|name| root.path().join(name));
    let (one, two) = (share(&dir, 1), share(&dir, 2));
    one.check_reachable().expect("nobody has written yet");
    one.take_over_writing(1).expect("takes over");
    one.put_chunks(&project(), vec![chunk(1, 900)]).expect("is durable");
    for store in [&one, &two] {
        store.check_reachable().expect("it is there");
    }
    // Simulate an unmounted file system.
    fs_err::rename(&dir, &aside).expect("renames");
    fs_err::create_dir(&dir).expect("creates");
    one.resign(1);
    for store in [&one, &two] {
        store.check_reachable().expect_err("it is gone");
        store.take_over_writing(2).expect_err("nothing can be taken over");
    }
    assert!(files(&dir).is_empty(), "nothing is written there");
    fs_err::remove_dir_all(&dir).expect("removes");
    fs_err::rename(&aside, &dir).expect("renames");
    two.check_reachable().expect("it is back");
    two.take_over_writing(2).expect("takes over");
    assert_has(&two, [&chunk(1, 900)]);
}

#[test]
fn f12_leader_creates_no_project_in_unmounted_store_directory() {
    let root = tempfile::tempdir().expect("a directory");
    let [dir, aside] = ["shared", "aside"].map(|name| root.path().join(name));
    let store = share(&dir, 1);
    store.take_over_writing(1).expect("takes over");
    store.put_chunks(&project(), vec![chunk(1, 900)]).expect("is durable");
    fs_err::rename(&dir, &aside).expect("renames");
    fs_err::create_dir(&dir).expect("creates");
    let (new, small, packed) =
        (ProjectName::new("new").expect("a name"), chunk(2, 900), pack_of(&[chunk(3, 40_000)]));
    assert!(is_fenced(store.put_chunks(&new, vec![small.clone()])));
    assert!(is_fenced(store.partial_upload_file(&new, packed.id)));
    assert!(is_fenced(store.put_stage_cache_entry(&new, &Digest::of(b"key"), b"value")));
    // Not even a directory is created, which would make the next attempt consider itself the
    // writer.
    assert_eq!(fs_err::read_dir(&dir).expect("lists").count(), 0);
    fs_err::remove_dir(&dir).expect("removes");
    fs_err::rename(&aside, &dir).expect("renames");
    store.put_chunks(&new, vec![small.clone()]).expect("it is back");
    let next = share(&dir, 2);
    next.take_over_writing(2).expect("takes over");
    assert_eq!(next.read_chunk(&new, &small.id).expect("is there"), small.data);
}

#[derive(Debug, Clone)]
enum Act {
    Put(usize),
    /// Uploads a pack. If the flag is `false`, a later `Finish` completes it.
    Upload(usize, bool),
    Finish(usize),
    TakeOver(usize),
    Look(usize),
    /// The process crashes and restarts.
    Restart(usize),
}

fn act() -> impl Strategy<Value = Act> {
    let who = 0..3_usize;
    prop_oneof![
        6 => who.clone().prop_map(Act::Put),
        3 => (who.clone(), any::<bool>()).prop_map(|(who, whole)| Act::Upload(who, whole)),
        2 => who.clone().prop_map(Act::Finish),
        3 => who.clone().prop_map(Act::TakeOver),
        1 => who.clone().prop_map(Act::Look),
        1 => who.prop_map(Act::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: case_count(10, 32), ..ProptestConfig::default() })]

    /// Fenced writers are never notified, and keep trying to write.
    #[test]
    fn f12_newest_writer_has_every_acknowledged_chunk(acts in prop::collection::vec(act(), 1..40)) {
        let dir = tempfile::tempdir().expect("a directory");
        let mut stores: Vec<BlobStore> = (0..3).map(|peer| share(dir.path(), peer)).collect();
        let mut sending: Vec<Vec<(PackUpload, Chunk)>> = (0..3).map(|_| Vec::new()).collect();
        let (mut acknowledged, mut term, mut newest) = (Vec::new(), 0, None);
        for (n, act) in acts.into_iter().enumerate() {
            let fresh = chunk(n as u64, 100 + n * 7);
            let (who, answer) = match act {
                Act::Put(who) => {
                    let answer = stores[who].put_chunks(&project(), vec![fresh.clone()]);
                    (who, answer.map_err(|error| error.to_string()).map(|()| fresh))
                }
                Act::Upload(who, whole) => {
                    let pack = pack_of(std::slice::from_ref(&fresh));
                    let begun = begin(&stores[who], &pack);
                    match begun {
                        Ok(upload) if !whole => {
                            sending[who].push((upload, fresh));
                            continue;
                        }
                        begun => {
                            let answer = begun.and_then(|upload| upload.finish());
                            (who, answer.map_err(|error| error.to_string()).map(|_| fresh))
                        }
                    }
                }
                Act::Finish(who) => {
                    let Some((upload, chunk)) = sending[who].pop() else { continue };
                    // The upload's term may have ended even if the same coordinator leads now.
                    if let Ok(1) = upload.finish() {
                        prop_assert_eq!(newest, Some(who));
                        acknowledged.push(chunk);
                    }
                    continue;
                }
                Act::TakeOver(who) => {
                    term += 1;
                    stores[who].take_over_writing(term).expect("takes over");
                    newest = Some(who);
                    assert_has(&stores[who], &acknowledged);
                    continue;
                }
                Act::Look(who) => {
                    stores[who].index_new_packs().expect("looks");
                    continue;
                }
                Act::Restart(who) => {
                    sending[who].clear();
                    stores[who] = share(dir.path(), who as u64);
                    newest = newest.filter(|newest| *newest != who);
                    continue;
                }
            };
            prop_assert_eq!(answer.is_ok(), newest == Some(who), "{:?}", answer);
            acknowledged.extend(answer.ok());
        }
        let last = share(dir.path(), 9);
        last.take_over_writing(term + 1).expect("takes over");
        assert_has(&last, &acknowledged);
    }
}

/// Large puts keep converting journals to packs, and new projects keep being created, including
/// during takeovers by another or the same coordinator.
#[test]
fn f12_writer_takeovers_under_load_lose_no_data() {
    const LEN: usize = 3 << 20;
    let terms = u64::from(case_count(4, 8));
    let dir = tempfile::tempdir().expect("a directory");
    let stores = [share(dir.path(), 0), share(dir.path(), 1)];
    // Each coordinator leads two terms in a row.
    let leader = |term: u64| &stores[(term / 2 % 2) as usize];
    let (is_over, base) = (CancellationToken::new(), noise(1, LEN));
    let write = |store: &BlobStore, who: u64| {
        let (mut data, mut kept) = (base.clone(), Vec::new());
        for n in 0_u64.. {
            if is_over.is_cancelled() {
                break;
            }
            data[..8].copy_from_slice(&(n * 2 + who).to_le_bytes());
            let fresh = ProjectName::new(&format!("p{who}-{}", kept.len() / 8)).expect("a name");
            for (project, len) in [(project(), LEN), (fresh, 100)] {
                let chunk = Chunk::new(data[..len].to_vec().into());
                let id = chunk.id;
                match store.put_chunks(&project, vec![chunk]) {
                    Ok(()) => kept.push((project, id)),
                    Err(error) => assert!(is_fenced::<()>(Err(error))),
                }
            }
        }
        kept
    };
    let acknowledged: Vec<(ProjectName, Digest)> = std::thread::scope(|scope| {
        let (write, stop_writers) = (&write, is_over.clone().drop_guard());
        let writers = [(&stores[0], 0), (&stores[1], 1)];
        let writers = writers.map(|(store, who)| scope.spawn(move || write(store, who)));
        for term in 1..=terms {
            let store = leader(term);
            store.take_over_writing(term).expect("takes over");
            // Write several journals' worth, and stop in the middle of one.
            let enough = store.chunk_count(&project()) + 5 + term as usize % 4;
            wait_for("more puts", std::time::Duration::from_secs(60), || {
                let count = store.chunk_count(&project());
                (count >= enough).then_some(()).ok_or_else(|| format!("{count} of {enough}"))
            });
        }
        drop(stop_writers);
        writers.into_iter().flat_map(|writer| writer.join().expect("it ends")).collect()
    });
    assert!(acknowledged.len() >= terms as usize * 5);
    for (project, id) in &acknowledged {
        let newest = leader(terms);
        newest.read_chunk(project, id).expect("is there");
        newest.put_blob(project, "more").expect("each project is written to");
    }
    let last = share(dir.path(), 9);
    last.take_over_writing(terms + 1).expect("takes over");
    for (project, id) in &acknowledged {
        last.read_chunk(project, id).expect("is there");
    }
}
