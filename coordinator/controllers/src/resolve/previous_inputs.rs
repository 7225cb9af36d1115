//! Stores the cache key inputs with which each task last ran, to explain cache misses.
//!
//! The tasks of a matrix differ only slightly, so several dozen share one store object that holds
//! their common inputs once.

use std::borrow::Cow;
use std::collections::BTreeMap;

use runyard_leader::content_key::CacheKeyInputs;
use runyard_types::{Digest, Parent, ProjectName, TaskKey, decode, encode};
use serde::{Deserialize, Serialize};

use crate::context::ControllerContext;

/// Number of tasks per store object.
const TASKS_PER_OBJECT: u32 = 64;

/// The cache key inputs of earlier runs. Loaded on demand and persisted by
/// [`CacheKeyHistory::store`].
#[derive(Debug, Default)]
pub(crate) struct CacheKeyHistory {
    /// The loaded store objects, each with whether it has unwritten changes.
    objects: BTreeMap<(ProjectName, Digest), (StoredKeyInputs, bool)>,
}

/// The stored cache key inputs of up to `TASKS_PER_OBJECT` tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoredKeyInputs {
    common: CacheKeyInputs,
    /// Each task's differences from `common`. `None` means that the task lacks that component.
    tasks: BTreeMap<u32, BTreeMap<String, Option<String>>>,
}

impl CacheKeyHistory {
    /// Returns the cache key inputs with which the task last ran.
    pub(crate) fn get(
        &mut self,
        ctx: &ControllerContext,
        task: &TaskKey,
    ) -> Option<CacheKeyInputs> {
        let (object, _) = self.load(ctx, task);
        let (_, index) = store_location(task);
        object.get(index)
    }

    /// Records the cache key inputs with which the task is about to run, in their stored form.
    pub(crate) fn set(&mut self, ctx: &ControllerContext, task: &TaskKey, inputs: &CacheKeyInputs) {
        let (object, is_dirty) = self.load(ctx, task);
        if !*is_dirty {
            object.rebase(inputs);
        }
        *is_dirty = true;
        let (_, index) = store_location(task);
        object.set(index, inputs);
    }

    /// Writes the changes to the store. A failure only loses the explanation of a later cache miss.
    pub(crate) fn store(self, ctx: &ControllerContext) {
        for ((project, key), (object, _)) in
            self.objects.into_iter().filter(|(_, (_, is_dirty))| *is_dirty)
        {
            if let Err(error) =
                ctx.store.put_stage_cache_entry(&project, &key, &encode_compressed(&object))
            {
                tracing::debug!(%project, %error, "failed to store cache key inputs");
            }
        }
    }

    fn load(&mut self, ctx: &ControllerContext, task: &TaskKey) -> &mut (StoredKeyInputs, bool) {
        let (object_key, _) = store_location(task);
        let key = (task.project.clone(), object_key);
        self.objects.entry(key).or_insert_with_key(|(project, key)| {
            let bytes = ctx.store.get_stage_cache_entry(project, key);
            let object = bytes.and_then(|bytes| decode_compressed(&bytes));
            (object.unwrap_or_default(), false)
        })
    }
}

impl StoredKeyInputs {
    fn get(&self, task: u32) -> Option<CacheKeyInputs> {
        let mut inputs = self.common.clone();
        for (name, value) in self.tasks.get(&task)? {
            match value {
                Some(value) => drop(inputs.0.insert(name.clone(), value.clone())),
                None => drop(inputs.0.remove(name)),
            }
        }
        Some(inputs)
    }

    fn set(&mut self, task: u32, inputs: &CacheKeyInputs) {
        let names = self.common.0.keys().chain(inputs.0.keys());
        let differences = names
            .filter(|name| self.common.0.get(*name) != inputs.0.get(*name))
            .map(|name| (name.clone(), inputs.0.get(name).cloned()));
        self.tasks.insert(task, differences.collect());
    }

    /// Makes `common` the new baseline, which usually differs least from the tasks that follow.
    fn rebase(&mut self, common: &CacheKeyInputs) {
        let before = self.clone();
        self.common = common.clone();
        for task in before.tasks.keys() {
            if let Some(inputs) = before.get(*task) {
                self.set(*task, &inputs);
            }
        }
    }
}

/// Encodes and compresses an object. Long file lists would exceed the size limit uncompressed.
fn encode_compressed(object: &StoredKeyInputs) -> Vec<u8> {
    let plain = encode(object);
    zstd::encode_all(plain.as_slice(), zstd::DEFAULT_COMPRESSION_LEVEL).unwrap_or(plain)
}

/// Decodes what [`encode_compressed`] wrote, or the uncompressed format of earlier versions.
fn decode_compressed(bytes: &[u8]) -> Option<StoredKeyInputs> {
    let plain = if bytes.starts_with(&zstd::zstd_safe::MAGICNUMBER.to_le_bytes()) {
        Cow::Owned(zstd::decode_all(bytes).ok()?)
    } else {
        Cow::Borrowed(bytes)
    };
    decode("the previous cache key inputs", &plain).ok()
}

/// Returns the task's store key, which is the same for every run of its pipeline, and its index
/// within that object.
fn store_location(task: &TaskKey) -> (Digest, u32) {
    let index = task.index.unwrap_or(0);
    let name = match &task.parent {
        Parent::Stage { run, stage } => {
            format!("latest components {} {stage} {}", run.pipeline, index / TASKS_PER_OBJECT)
        }
        Parent::Revision { .. } => format!("latest components {task}"),
    };
    (Digest::of(name.as_bytes()), index % TASKS_PER_OBJECT)
}

#[cfg(test)]
mod tests {
    use runyard_blobs::BlobStore;

    use super::*;

    /// Returns the cache key inputs of a repository with `files` files, in packages of a hundred.
    fn repository(files: usize) -> CacheKeyInputs {
        let file = |n: usize| {
            let hash = Digest::of(&n.to_le_bytes()).to_string();
            (format!("file src/package{}/module{n}.py", n / 100), hash)
        };
        CacheKeyInputs((0..files).map(file).collect())
    }

    #[test]
    fn cache_key_inputs_of_large_repository_are_stored_and_diffed() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let (project, key) = (ProjectName::default_project(), Digest::of(b"key"));
        for (files, told) in
            [(15_000, "file src/package7/module700.py"), (60_000, "files in src/package7")]
        {
            let before = repository(files);
            let mut stored_inputs = StoredKeyInputs::default();
            let stored_form = before.clone().into_stored_form(1);
            stored_inputs.rebase(&stored_form);
            stored_inputs.set(0, &stored_form);
            store
                .put_stage_cache_entry(&project, &key, &encode_compressed(&stored_inputs))
                .expect("it is not too large");
            let read = decode_compressed(
                &store.get_stage_cache_entry(&project, &key).expect("it is there"),
            );
            let read = read.expect("it reads").get(0).expect("the task ran");
            assert_eq!(before.describe_changes_since(&read), Vec::<String>::new());
            let mut now = before.clone();
            now.0.insert("file src/package7/module700.py".to_owned(), "another".to_owned());
            assert_eq!(now.describe_changes_since(&read), [told]);
        }
    }

    #[test]
    fn legacy_uncompressed_key_inputs_are_readable() {
        let mut stored_inputs = StoredKeyInputs::default();
        stored_inputs.rebase(&repository(3));
        assert_eq!(decode_compressed(&encode(&stored_inputs)), Some(stored_inputs));
    }

    fn components(pairs: &[(&str, &str)]) -> CacheKeyInputs {
        CacheKeyInputs(pairs.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect())
    }

    #[test]
    fn key_inputs_shared_by_tasks_are_stored_once_and_round_trip() {
        let code = "x".repeat(10_000);
        let of = |seed: &str| components(&[("code", &code), ("seed", seed)]);
        let mut stored_inputs = StoredKeyInputs::default();
        stored_inputs.rebase(&of("0"));
        for seed in 0..TASKS_PER_OBJECT {
            stored_inputs.set(seed, &of(&seed.to_string()));
        }
        stored_inputs.set(7, &components(&[("seed", "7"), ("file", "new")]));
        assert!(encode(&stored_inputs).len() < 20_000, "{}", encode(&stored_inputs).len());
        let read: StoredKeyInputs = decode("it", &encode(&stored_inputs)).expect("readable");
        assert_eq!(read.get(3), Some(of("3")));
        assert_eq!(read.get(7), Some(components(&[("seed", "7"), ("file", "new")])));
        assert_eq!(read.get(TASKS_PER_OBJECT), None);
        // The code changes and one task runs again. The others' inputs are unaffected.
        let mut next = read;
        next.rebase(&components(&[("code", "y"), ("seed", "5")]));
        next.set(5, &components(&[("code", "y"), ("seed", "5")]));
        assert_eq!(next.get(3), Some(of("3")));
        assert_eq!(next.get(5), Some(components(&[("code", "y"), ("seed", "5")])));
    }

    #[test]
    fn key_inputs_slot_is_shared_across_runs_but_distinct_per_task() {
        let project = ProjectName::default_project();
        let of = |text: &str| store_location(&TaskKey::parse(&project, text).expect("a key"));
        assert_eq!(of("d-1/train[3]"), of("d-2/train[3]"));
        assert_eq!(of("d-1/train[3]").0, of("d-1/train[4]").0);
        assert_ne!(of("d-1/train[3]"), of("d-1/train[4]"));
        assert_ne!(of("d-1/train[3]").0, of("d-1/train[67]").0);
        assert_ne!(of("d-1/train").0, of("d-1/eval").0);
    }
}
