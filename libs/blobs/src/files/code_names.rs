//! Compares the names in a work tree's directory with git's, for disks that do not keep names apart.

use std::collections::{BTreeMap, BTreeSet};

use icu_normalizer::ComposingNormalizerBorrowed;

use super::name_clashes::folded;

/// The names in one directory of a work tree.
pub(super) struct DirectoryNames<'a> {
    /// As the disk lists them.
    listed: BTreeSet<&'a str>,
    /// As git's index has them.
    tracked: BTreeSet<&'a str>,
    /// The tracked names that the disk finds but does not list, by their folded form.
    aliases: BTreeMap<String, &'a str>,
    exists: &'a dyn Fn(&str) -> bool,
}

impl<'a> DirectoryNames<'a> {
    /// `exists` returns whether the disk finds an entry under a name.
    pub(super) fn new(
        listed: BTreeSet<&'a str>,
        tracked: BTreeSet<&'a str>,
        exists: &'a dyn Fn(&str) -> bool,
    ) -> Self {
        let aliases = tracked.difference(&listed).filter(|name| exists(name));
        let aliases = aliases.map(|name| (folded(name), *name)).collect();
        Self { listed, tracked, aliases, exists }
    }

    /// Returns the pairs of tracked names for which the disk has only one entry.
    pub(super) fn merged_pairs(&self) -> Vec<(&str, &str)> {
        if self.aliases.is_empty() {
            return Vec::new();
        }
        let pairs =
            self.tracked.iter().filter_map(|name| Some((*name, *self.aliases.get(&folded(name))?)));
        pairs.filter(|(name, alias)| name != alias).collect()
    }

    /// Returns the name that the entry listed as `name` has in a clone on Linux, if that is another.
    ///
    /// Git sees no change if a name's case changes on such a disk. Programs on macOS may also
    /// decompose the accents in a name, and git composes them again when it adds the file.
    pub(super) fn name_in_clone(&self, name: &str) -> Option<String> {
        if self.tracked.contains(name) {
            return None;
        }
        if let Some(alias) = self.aliases.get(&folded(name)) {
            return Some((*alias).to_owned());
        }

        let composed = ComposingNormalizerBorrowed::new_nfc().normalize(name);
        let is_alias = !self.listed.contains(&*composed) && (self.exists)(&composed);
        is_alias.then(|| composed.into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPOSED: &str = "caf\u{e9}.py";
    const DECOMPOSED: &str = "cafe\u{301}.py";

    /// Calls `check` with a directory on a disk that ignores case and Unicode form, or on one that
    /// does not.
    fn on_disk(folds: bool, listed: &[&str], tracked: &[&str], check: impl Fn(&DirectoryNames)) {
        let exists = |name: &str| {
            listed.iter().any(|entry| *entry == name || folds && folded(entry) == folded(name))
        };
        let [listed, tracked] = [listed, tracked].map(|names| names.iter().copied().collect());
        check(&DirectoryNames::new(listed, tracked, &exists));
    }

    #[test]
    fn tracked_names_that_share_an_entry_are_found() {
        let both = ["Train.py", "train.py"];
        on_disk(true, &both[1..], &both, |names| {
            assert_eq!(names.merged_pairs(), [("train.py", "Train.py")]);
        });

        // One was deleted, both exist, and one was renamed.
        on_disk(false, &both[1..], &both, |names| assert!(names.merged_pairs().is_empty()));
        on_disk(false, &both, &both, |names| assert!(names.merged_pairs().is_empty()));
        on_disk(true, &both[1..], &both[..1], |names| assert!(names.merged_pairs().is_empty()));
    }

    #[test]
    fn names_are_spelled_as_in_git_where_the_disk_takes_both_forms() {
        let cases: [(bool, &str, &[&str], Option<&str>); 8] = [
            (true, "Data", &["data"], Some("data")),
            (false, "Data", &["data"], None),
            (true, DECOMPOSED, &[COMPOSED], Some(COMPOSED)),
            (true, DECOMPOSED, &[], Some(COMPOSED)),
            (true, COMPOSED, &[DECOMPOSED], Some(DECOMPOSED)),
            (true, DECOMPOSED, &[DECOMPOSED], None),
            (true, COMPOSED, &[], None),
            (false, DECOMPOSED, &[COMPOSED], None),
        ];
        for (folds, listed, tracked, expected) in cases {
            on_disk(folds, &[listed], tracked, |names| {
                assert_eq!(names.name_in_clone(listed).as_deref(), expected, "{tracked:?}");
            });
        }
    }
}
