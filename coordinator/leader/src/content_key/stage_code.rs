//! Adds a stage's code files to the cache keys of its tasks, at a cost that grows with the sum of
//! the files and the tasks, not with their product.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;

use runyard_pipeline::Stage;
use runyard_types::{Digest, encode};

use super::{CacheKeyInputs, FILE_PREFIX, KEY_VERSION, server_values};

/// The first name that sorts after those of all files.
const AFTER_FILES: &str = "file!";

/// Keeps a stage's code files for its next task. The methods take components that have no files.
#[derive(Debug, Default)]
pub struct StageCode {
    /// The [`server_values`] for which `digests` were read.
    read_for: Option<Vec<String>>,
    /// The digest of each file, by path.
    pub digests: BTreeMap<String, String>,
    stored_form: OnceCell<CacheKeyInputs>,
    /// The last key's components before the files, the number of those after them, and its hash up to there.
    prefix: RefCell<Option<(CacheKeyInputs, usize, blake3::Hasher)>>,
}

impl StageCode {
    /// Returns the files for a task with `variables`. `read` gets its [`server_values`].
    pub fn get_or_read<E>(
        &mut self,
        stage: &Stage,
        variables: &BTreeMap<String, String>,
        read: impl FnOnce(&[String]) -> Result<BTreeMap<String, String>, E>,
    ) -> Result<&Self, E> {
        let values = server_values(stage, variables);
        if self.read_for.as_ref() != Some(&values) {
            *self = Self { digests: read(&values)?, read_for: Some(values), ..Self::default() };
        }
        Ok(self)
    }

    /// Returns `components` with one more for each file.
    pub fn add_to(&self, mut components: CacheKeyInputs) -> CacheKeyInputs {
        let files = self.digests.iter();
        components.0.extend(files.map(|(path, it)| (format!("{FILE_PREFIX}{path}"), it.clone())));
        components
    }

    /// Like [`Self::add_to`], with the files in their [stored form](CacheKeyInputs::into_stored_form).
    pub fn add_stored_form(
        &self,
        mut components: CacheKeyInputs,
        task_count: u32,
    ) -> CacheKeyInputs {
        let files = || self.add_to(CacheKeyInputs::default()).into_stored_form(task_count);
        components.0.extend(self.stored_form.get_or_init(files).0.clone());
        components
    }

    /// Returns the key of what [`Self::add_to`] returns. The components in which tasks differ sort after
    /// the files, so the hash continues from there.
    pub fn key(&self, components: &CacheKeyInputs) -> Digest {
        let mut head = components.clone();
        let tail = head.0.split_off(AFTER_FILES);
        let tail_bytes: Vec<u8> =
            tail.iter().flat_map(|(name, value)| [encode(name), encode(value)]).flatten().collect();

        let mut prefix = self.prefix.borrow_mut();
        prefix.take_if(|(last_head, count, _)| *last_head != head || *count != tail.len());
        let (_, _, hasher) = prefix.get_or_insert_with(|| {
            let bytes = encode(&(KEY_VERSION, self.add_to(components.clone()).0));
            let mut hasher = blake3::Hasher::new();
            hasher.update(&bytes[..bytes.len() - tail_bytes.len()]);
            (head, tail.len(), hasher)
        });
        Digest::from_bytes(*hasher.clone().update(&tail_bytes).finalize().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(files: usize, first_digest: &str) -> StageCode {
        let digest = |n: usize| if n == 0 { first_digest.to_owned() } else { n.to_string() };
        let digests = (0..files).map(|n| (format!("data/val/{n}.png"), digest(n))).collect();
        StageCode { digests, ..StageCode::default() }
    }

    fn components(names: &[&str], value: &str) -> CacheKeyInputs {
        CacheKeyInputs(names.iter().map(|name| ((*name).to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn key_from_a_shared_prefix_equals_the_key_of_all_components() {
        // The encoding of a map's length changes at 16.
        for code in [0, 14, 500].map(|files| code(files, "0")) {
            for (names, value) in [
                (&["input a"][..], "1"),
                (&["input a"][..], "2"),
                (&["input a", "matrix axis shard"][..], "2"),
                (&["`examples`", "input a"][..], "2"),
                (&["`examples`", "input a"][..], "3"),
                (&[][..], ""),
            ] {
                let components = components(names, value);
                assert_eq!(code.key(&components), code.add_to(components).key(), "{names:?}");
            }
        }
    }

    #[test]
    fn files_are_neither_hashed_nor_listed_again_for_the_next_task() {
        let (mut code, task) = (code(500, "0"), components(&["input a"], "2"));
        let expected = code.add_to(task.clone()).key();
        code.key(&components(&["input a"], "1"));
        code.add_stored_form(CacheKeyInputs::default(), 1_000);
        code.digests.clear();

        assert_eq!(code.key(&task), expected);
        let names: Vec<_> = code.add_stored_form(task, 1_000).0.into_keys().collect();
        assert_eq!(names, ["files in data/val", "input a"]);
    }

    #[test]
    fn listed_and_aggregated_files_compare_in_both_directions() {
        let stored =
            |digest, tasks| code(500, digest).add_stored_form(CacheKeyInputs::default(), tasks);
        for [before, now] in [[1, 1_000], [1_000, 1]] {
            assert!(stored("a", now).describe_changes_since(&stored("a", before)).is_empty());
            assert_eq!(
                stored("b", now).describe_changes_since(&stored("a", before)),
                ["files in data/val"]
            );
        }
    }
}
