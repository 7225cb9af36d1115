//! Tells the test itself from copies of it, in data where opens are not observed.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use runyard_checks::{CopyCounter, TestColumns};
use runyard_tables::TableFormat;
use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use super::archive::archive_stem;
use crate::leaks::{LocatedFiles, is_held_out};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct TestFiles {
    /// By content. Each starts with the name of the folder that holds the whole test, or of its split.
    names: BTreeMap<Digest, Vec<PathBuf>>,
    /// The contents of the tables that name the test's other files.
    #[serde(default)]
    lists: BTreeSet<Digest>,
    pub(super) sizes: BTreeSet<u64>,
}

impl TestFiles {
    pub(super) fn of(test: &LocatedFiles, columns: &TestColumns) -> Self {
        let mut files = Self::default();
        files.add(test.keys(), columns);
        files.sizes.extend(test.values().map(|file| file.size));
        files
    }

    /// Adds the names of files, which are given by location and content.
    pub(super) fn add<'a>(
        &mut self,
        files: impl Iterator<Item = &'a (String, Digest)> + Clone,
        columns: &TestColumns,
    ) {
        // The files that a table names have a folder of their own, wherever the table is.
        let is_list = |at: &str| !columns.files.is_empty() && TableFormat::of_name(at).is_some();
        self.add_folder(files.clone().filter(|key| is_list(&key.0)));
        self.add_folder(files.clone().filter(|key| !is_list(&key.0)));

        let is_metadata = |at: &str| Path::new(at).file_stem().is_some_and(|it| it == "metadata");
        self.lists.extend(files.filter(|it| is_list(&it.0) || is_metadata(&it.0)).map(|it| it.1));
    }

    fn add_folder<'a>(&mut self, files: impl Iterator<Item = &'a (String, Digest)> + Clone) {
        let paths = || files.clone().map(|(location, _)| Path::new(location));
        let mut folders = paths().take(1).flat_map(Path::ancestors).skip(1);
        let top = folders.find(|folder| paths().all(|path| path.starts_with(folder)));
        // `images` alone does not tell `test/images` from `train/images`.
        let is_split =
            |folder: &&Path| folder.file_name().and_then(OsStr::to_str).is_some_and(is_held_out);
        let start = top.into_iter().flat_map(Path::ancestors).take(2).find(is_split).or(top);
        let outside = start.and_then(Path::parent).unwrap_or(Path::new(""));

        for (path, (_, id)) in paths().zip(files.clone()) {
            self.names
                .entry(*id)
                .or_default()
                .push(path.strip_prefix(outside).unwrap_or(path).into());
        }
    }

    /// Counts the files that the rows name without their tables, unless all files are tables.
    pub(super) fn counter(&self) -> CopyCounter<Digest> {
        let has_only_tables = self.lists.len() == self.names.len();
        let counted = self.names.iter().filter(|it| has_only_tables || !self.lists.contains(it.0));
        CopyCounter::new(counted.flat_map(|(id, names)| names.iter().map(move |_| *id)))
    }

    /// Returns whether a file has the content and the name of one of the test. An archive in `location`
    /// counts as unpacked, beside itself or into a folder of its name.
    pub(super) fn contains(&self, location: &str, id: Digest) -> bool {
        let Some(names) = self.names.get(&id) else { return false };
        let (folders, file) = location.rsplit_once('/').unwrap_or(("", location));
        [false, true].into_iter().any(|has_folder| {
            let unpacked = (folders.split('/'))
                .filter_map(|it| archive_stem(it).map_or(Some(it), |it| has_folder.then_some(it)));
            let path: PathBuf = unpacked.chain([file]).collect();
            // A bare name is a file at the top of the repository, and says nothing of other folders.
            names
                .iter()
                .any(|name| path == *name || name.iter().count() > 1 && path.ends_with(name))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_of_the_same_name_in_another_split_is_a_copy() {
        let id = Digest::of(b"image");
        let mut test = TestFiles::default();
        test.add([("data/test/images/1.jpg".to_owned(), id)].iter(), &TestColumns::default());
        assert!(!test.contains("dataset://all/train/images/1.jpg", id));
        assert!(test.contains("dataset://all/test/images/1.jpg", id));
    }

    #[test]
    fn file_of_the_same_name_in_another_folder_is_a_copy() {
        let id = Digest::of(b"rows");
        for (name, location, is_test) in [
            ("rows.csv", "train/rows.csv", false),
            ("rows.csv", "download.zip/rows.csv", true),
            ("test/rows.csv", "dataset://learn/rows.csv", false),
            ("test/rows.csv", "download.zip/all/test/rows.csv", true),
        ] {
            let names = [(id, vec![PathBuf::from(name)])].into();
            let test = TestFiles { names, ..TestFiles::default() };
            assert_eq!(test.contains(location, id), is_test, "{name}, {location}");
        }
    }
}
