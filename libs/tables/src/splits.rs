//! Recognizes the splits of a dataset by the names of its files and folders.

use std::collections::{BTreeMap, BTreeSet};

/// The words that name a split, each with the split's usual name. The first that a name has counts.
const SPLITS: [(&str, &str); 11] = [
    ("train", "train"),
    ("training", "train"),
    ("test", "test"),
    ("testing", "test"),
    ("holdout", "holdout"),
    ("val", "validation"),
    ("valid", "validation"),
    ("validation", "validation"),
    ("dev", "validation"),
    ("eval", "validation"),
    ("evaluation", "validation"),
];

/// Returns the usual name of the split that a word in the name of a file or folder stands for.
pub fn split_of_name(name: &str) -> Option<&'static str> {
    let words = || name.split(|character: char| !character.is_ascii_alphabetic());
    let found = SPLITS.iter().find(|(known, _)| words().any(|word| is_form_of(word, known)));
    found.map(|(_, split)| *split)
}

/// Returns whether a word of ASCII letters is `known`, alone or as in `testset`, `testdata` and `testA`.
fn is_form_of(word: &str, known: &str) -> bool {
    let Some((start, ending)) = word.split_at_checked(known.len()) else { return false };
    let is_variant =
        matches!(ending.as_bytes(), [b'A'..=b'Z']) && start.ends_with(char::is_lowercase);
    let is_noun = |noun: &&str| ending.eq_ignore_ascii_case(noun);
    start.eq_ignore_ascii_case(known)
        && (is_variant || ["", "set", "data", "dataset"].iter().any(is_noun))
}

/// The splits of a folder that has several. A partition such as `split=test/` is a column instead.
#[derive(Debug)]
pub struct Splits<'a> {
    /// The split of each file or subfolder that is named after one.
    parts: BTreeMap<&'a str, &'static str>,
    path_count: usize,
}

impl<'a> Splits<'a> {
    /// Returns the splits of the tables at these relative paths, if there are several.
    pub fn of_tables(paths: &[&'a str]) -> Option<Self> {
        let first = paths.first()?;
        let mut folders = first.rmatch_indices('/').map(|(end, _)| &first[..=end]);
        let shared = folders.find(|folder| paths.iter().all(|path| path.starts_with(folder)));
        let shared_bytes = shared.map_or(0, str::len);

        let part_of = |path: &'a str| {
            let ends = path.match_indices('/').map(|(end, _)| end).chain([path.len()]);
            ends.filter(|end| *end >= shared_bytes).find_map(|end| {
                let name = path[..end].rsplit('/').next().filter(|name| !name.contains('='))?;
                Some((&path[..end], split_of_name(name)?))
            })
        };
        let found: Vec<_> = paths.iter().copied().filter_map(part_of).collect();
        let splits = Self { path_count: found.len(), parts: found.into_iter().collect() };
        let split_count = BTreeSet::from_iter(splits.parts.values()).len();
        (split_count > 1).then_some(splits)
    }

    /// Returns the splits of files that are one example each, if there are several. Only folders count,
    /// and they must hold most files or be most folders, because `bullet_train` and `test_tube` can be two
    /// of many classes.
    pub fn of_files(paths: &[&'a str]) -> Option<Self> {
        let folder = |path: &'a str| path.rsplit_once('/').map_or("", |(folder, _)| folder);
        let folders: Vec<&str> = paths.iter().copied().map(folder).collect();
        let of_most = |all: &[&'a str]| {
            Self::of_tables(all).filter(|splits| 2 * splits.path_count > all.len())
        };
        let distinct: BTreeSet<&str> = folders.iter().copied().collect();
        of_most(&folders).or_else(|| of_most(&Vec::from_iter(distinct)))
    }

    /// Returns whether the splits of these files are laid out as classes: no folder has subfolders, and
    /// at least two folders have other names.
    pub fn may_be_classes(&self, paths: &[&str]) -> bool {
        let others = paths.iter().filter(|path| self.split_of(path).is_none());
        let others: BTreeSet<&str> = others.filter_map(|path| path.split('/').next()).collect();
        others.len() > 1 && paths.iter().all(|path| path.matches('/').count() == 1)
    }

    /// Returns the split of one of the paths.
    pub fn split_of(&self, path: &str) -> Option<&'static str> {
        let mut ends = path.match_indices('/').map(|(end, _)| end).chain([path.len()]);
        ends.find_map(|end| self.parts.get(&path[..end]).copied())
    }

    /// Returns the files and subfolders that are not named as training data.
    pub fn held_out(&self) -> Vec<&'a str> {
        self.parts.iter().filter(|(_, split)| **split != "train").map(|(part, _)| *part).collect()
    }

    /// Returns the split that is plainly the test, with its parts: `test`, or else the only one besides
    /// training. Several parts may differ only in their numbers.
    pub fn plain_test(&self) -> Option<(&'static str, Vec<&'a str>)> {
        let mut parts = self.held_out();
        let is_test = |part: &&str| self.split_of(part) == Some("test");
        if parts.iter().any(is_test) {
            parts.retain(is_test);
        }

        // The Hub may append a hash to `test-00000-of-00002`.
        let pattern = |part: &&str| {
            let start = part.split_once("-of-").map_or(*part, |(start, _)| start);
            start.replace(|character: char| character.is_ascii_digit(), "")
        };
        let split = self.split_of(parts.first()?)?;
        (BTreeSet::from_iter(parts.iter().map(pattern)).len() == 1).then_some((split, parts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_test_is_named_test_or_is_the_only_split_besides_training() {
        for (paths, expected) in [
            ("train.csv dev.csv test.csv other.csv", "test.csv"),
            ("a_train/0.arrow a_val/0.arrow", "a_val"),
            ("train_test/train.csv train_test/test.csv", "train_test/test.csv"),
            ("train-0-of-1 test-0-of-2-ab test-1-of-2-c", "test-0-of-2-ab test-1-of-2-c"),
            ("train.csv test_a.csv test_b.csv", ""),
            ("train.csv dev.csv holdout.csv", ""),
        ] {
            let splits = Splits::of_tables(&Vec::from_iter(paths.split(' '))).expect(paths);
            assert_eq!(splits.plain_test().map(|it| it.1.join(" ")).unwrap_or_default(), expected);
        }
    }

    #[test]
    fn classes_partitions_and_names_of_examples_are_no_splits() {
        assert!(Splits::of_tables(&["split=train/0.csv", "split=test/0.csv"]).is_none());
        assert!(Splits::of_tables(&["test-0.csv", "test-1.csv", "contrain.csv"]).is_none());
        assert!(Splits::of_files(&["cat/train_1.jpg", "cat/test_1.jpg"]).is_none());
        assert!(Splits::of_files(&["bullet_train/1", "test_tube/1", "cat/1", "dog/1"]).is_none());
        assert!(Splits::of_files(&["train2017/1.jpg", "val2017/1.jpg"]).is_some());
    }

    #[test]
    fn split_may_be_joined_to_a_noun_or_a_capital() {
        for name in ["testset.csv", "TestSet", "testdata", "testA"] {
            assert_eq!(split_of_name(name), Some("test"), "{name}");
        }
        for name in ["trainer", "contest", "testament", "valve", "tests", "TESTS"] {
            assert_eq!(split_of_name(name), None, "{name}");
        }
    }

    #[test]
    fn large_third_folder_hides_no_splits() {
        let paths = ["train/1", "val/1", "unlabeled/1", "unlabeled/2", "unlabeled/3"];
        assert!(Splits::of_files(&paths).is_some_and(|splits| !splits.may_be_classes(&paths)));
    }
}
