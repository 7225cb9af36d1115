//! Finds out whether a coordinator is using a store, before another cluster takes it over.
//!
//! Only evidence counts, and none of it compares clocks:
//!
//! * A current or former writer holds a lock on a directory.
//! * Every coordinator reads the file `roll-call`, and copies new contents to `roll-call-answer`. An
//!   idle cluster therefore writes nothing for this.
//! * Release 0.2 does not answer, but it writes a short-lived probe to a bucket every minute.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fs_err::File;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::backend::PROBE_DIR;
use super::pack_name::random_number;
use super::{StoreError, StoreFiles};

/// The names of the roll call's files in the store's top directory.
pub const ROLL_CALL_FILES: [&str; 2] = [CALL_FILE, ANSWER_FILE];
const CALL_FILE: &str = "roll-call";
const ANSWER_FILE: &str = "roll-call-answer";

/// How often a coordinator must call [`RollCallResponder::answer`].
pub const ROLL_CALL_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A probe exists only for the duration of six requests.
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The evidence that a coordinator is using a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StoreUse {
    #[error("a coordinator holds its lock")]
    Locked,
    #[error("a coordinator has just answered through it")]
    Answered,
    #[error("a coordinator has just written to it")]
    Probed,
}

/// How long to look for a store's users.
#[derive(Debug, Clone, Copy)]
pub struct RollCall {
    pub timeout: Duration,
    /// Whether to watch a bucket for probes too, which takes many requests.
    pub watches_probes: bool,
}

impl RollCall {
    /// Returns the first evidence that the store is in use, or `None` after the timeout. Blocks.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or the call cannot be written.
    pub fn run(self, files: &StoreFiles) -> Result<Option<StoreUse>, StoreError> {
        if files.location().folder().map(is_locked).transpose()? == Some(true) {
            return Ok(Some(StoreUse::Locked));
        }
        // Only the lock shows a standalone coordinator.
        if files.last_writer_term()? == 0 {
            return Ok(None);
        }

        let call = Bytes::from(format!("{:016x}\n", random_number()));
        match files.put(CALL_FILE, call.clone()) {
            // A cluster must be able to start on a full disk, in order to free it.
            Err(error) if error.is_full() && !files.is_bucket() => return Ok(None),
            written => written?,
        }

        let watches_probes = self.watches_probes && files.is_bucket();
        let list_probes = || match watches_probes {
            true => files.backend.names(PROBE_DIR),
            false => Ok(Vec::new()),
        };
        // A coordinator that was killed may have left a probe.
        let old_probes = list_probes()?;

        let deadline = Instant::now() + self.timeout;
        loop {
            let is_last_look = Instant::now() >= deadline;
            if read_current(files, ANSWER_FILE)?.as_ref() == Some(&call) {
                return Ok(Some(StoreUse::Answered));
            } else if is_last_look {
                return Ok(None);
            }

            let next_look = Instant::now() + ANSWER_POLL_INTERVAL;
            while watches_probes && Instant::now() < next_look {
                if list_probes()?.iter().any(|probe| !old_probes.contains(probe)) {
                    return Ok(Some(StoreUse::Probed));
                }
                std::thread::sleep(PROBE_POLL_INTERVAL);
            }
            std::thread::sleep(next_look.saturating_duration_since(Instant::now()));
        }
    }
}

/// Answers roll calls for one coordinator.
#[derive(Debug)]
pub struct RollCallResponder {
    files: StoreFiles,
    answered_call: Option<Bytes>,
}

impl RollCallResponder {
    pub fn new(files: StoreFiles) -> Self {
        Self { files, answered_call: None }
    }

    /// Answers the current call, if there is a new one. Blocks.
    pub fn answer(&mut self) -> Result<(), StoreError> {
        let call = read_current(&self.files, CALL_FILE)?;
        if let Some(call) = call.filter(|call| self.answered_call.as_ref() != Some(call)) {
            self.files.put(ANSWER_FILE, call.clone())?;
            self.answered_call = Some(call);
        }
        Ok(())
    }
}

/// Reads a file in the top directory that another host may just have created or replaced.
fn read_current(files: &StoreFiles, name: &str) -> Result<Option<Bytes>, StoreError> {
    // NFS caches lookups until the directory is opened.
    if !files.is_bucket() {
        files.backend.names("")?;
    }
    files.get(name)
}

/// Returns whether a process holds the lock of the store in `dir`.
fn is_locked(dir: &Path) -> Result<bool, StoreError> {
    let path = dir.join("lock");
    let file = match File::options().read(true).write(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        opened => opened.map_err(StoreError::io("open", &path))?.into_file(),
    };

    // Any other error means that the file system has no locks.
    let attempt = Flock::lock(file, FlockArg::LockExclusiveNonblock);
    Ok(matches!(attempt, Err((_, Errno::EWOULDBLOCK))))
}

#[cfg(test)]
mod tests {
    use runyard_testkit::scaled_timeout;
    use runyard_types::ProjectName;

    use super::*;
    use crate::store::test_bucket::TestBucket;
    use crate::store::{BlobStore, WriteBan, reset_fence};

    const BRIEF: RollCall = RollCall { timeout: Duration::ZERO, watches_probes: true };

    /// Runs a patient roll call, and calls `act` until it ends.
    fn run_while(files: StoreFiles, mut act: impl FnMut()) -> Option<StoreUse> {
        let patient = RollCall { timeout: scaled_timeout(Duration::from_secs(60)), ..BRIEF };
        let caller = std::thread::spawn(move || patient.run(&files).expect("asked"));
        while !caller.is_finished() {
            act();
            std::thread::sleep(Duration::from_millis(5));
        }
        caller.join().expect("it ends")
    }

    #[test]
    fn directory_is_in_use_while_a_writer_has_it_open() {
        let dir = tempfile::tempdir().expect("a folder");
        let files = StoreFiles::folder(dir.path());
        assert_eq!(BRIEF.run(&files).expect("asked"), None);

        let store = BlobStore::open_shared(dir.path(), 1).expect("opened");
        store.take_over_writing(1).expect("takes over");
        assert_eq!(BRIEF.run(&files).expect("asked"), Some(StoreUse::Locked));

        drop(store);
        assert_eq!(BRIEF.run(&files).expect("asked"), None);
    }

    #[test]
    fn bucket_is_in_use_only_while_a_coordinator_answers_or_probes() {
        let bucket = TestBucket::new();
        bucket.open(1).take_over_writing(1).expect("takes over");
        let mut responder = RollCallResponder::new(bucket.files());
        let answer = || responder.answer().expect("answered");
        assert_eq!(run_while(bucket.files(), answer), Some(StoreUse::Answered));

        let (files, mut probes) = (bucket.files(), 0);
        let probe = || {
            probes += 1;
            files.put(&format!("{PROBE_DIR}/{probes}"), "data").expect("written");
        };
        assert_eq!(run_while(bucket.files(), probe), Some(StoreUse::Probed));

        assert_eq!(BRIEF.run(&files).expect("asked"), None, "old answers and probes do not count");
    }

    #[test]
    fn banned_store_reads_but_neither_writes_nor_fences_the_writer() {
        let (bucket, dir) = (TestBucket::new(), tempfile::tempdir().expect("a folder"));
        let project = ProjectName::default_project();
        let in_folder = BlobStore::open_shared(dir.path(), 1).expect("opened");
        for (live, files) in
            [(bucket.open(1), bucket.files()), (in_folder, StoreFiles::folder(dir.path()))]
        {
            live.take_over_writing(1).expect("takes over");
            let id = live.put_blob(&project, "before").expect("stored");

            files.ban_writes(WriteBan::Rehearsal);
            let copy = BlobStore::open_read_only_at(files.clone()).expect("opened");
            copy.take_over_writing(1_000).expect("only indexes");
            copy.read_chunk(&project, &id).expect("readable");

            let refused = copy.put_blob(&project, "new").expect_err("read-only");
            assert!(refused.to_string().contains("rehearsal"), "{refused}");
            assert!(copy.put_stage_cache_entry(&project, &id, b"entry").is_err());
            assert!(files.put("backups/new", "new").is_err() && files.delete("format").is_err());
            assert!(reset_fence(&files).is_err());
            live.put_blob(&project, "after").expect("it is still the writer");
        }
    }

    #[test]
    fn reset_fence_lets_a_lower_term_in_and_loses_no_write() {
        let (bucket, dir) = (TestBucket::new(), tempfile::tempdir().expect("a folder"));
        let project = ProjectName::default_project();
        let in_bucket = |peer| bucket.open(peer);
        let in_folder = |peer| BlobStore::open_shared(dir.path(), peer).expect("opened");
        for open in [&in_bucket as &dyn Fn(u64) -> BlobStore, &in_folder] {
            let write = |peer, term, text: &'static str| {
                let store = open(peer);
                store.take_over_writing(term).expect("takes over");
                store.put_blob(&project, text).expect("stored")
            };
            let ids = [write(1, 3, "of the cluster"), write(2, 1_000, "of its copy")];

            let store = open(1);
            assert!(store.take_over_writing(4).is_err());
            assert_eq!(store.raw_files().highest_seen_term(), 1_000);
            reset_fence(store.raw_files()).expect("reset");
            store.take_over_writing(5).expect("takes over");
            for id in ids {
                store.read_chunk(&project, &id).expect("readable");
            }
        }
    }
}
