//! Finds the files that an input adds or changes, so that `drift` can compare them on their own. Among
//! many unchanged files, one bad one stays within any tolerance.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use runyard_tables::{FileKind, split_of_name};

use crate::files::DataFile;
use crate::value::folded_name;

/// The added or changed files of one split and directory, and the reference's files that they should
/// resemble, if any.
#[derive(Debug, Default)]
pub(super) struct ChangedFiles<'a> {
    pub(super) files: Vec<&'a DataFile>,
    pub(super) peers: Vec<&'a DataFile>,
    /// Whether no file is new, so that the peers are their earlier versions.
    pub(super) are_all_changed: bool,
}

impl ChangedFiles<'_> {
    /// Returns the folded names of the columns that come from directories such as `day=3/`. A few files
    /// have only a few of their values.
    pub(super) fn partition_columns(&self) -> BTreeSet<String> {
        let directories = self.files.iter().flat_map(|file| directory(file).split('/'));
        directories.filter_map(|name| Some(folded_name(name.split_once('=')?.0))).collect()
    }
}

/// Returns the changed files by split and directory, or nothing if no file is unchanged. The
/// directories that the reference lacks count as one.
pub(super) fn changed_files<'a>([old, new]: [&'a [DataFile]; 2]) -> Vec<ChangedFiles<'a>> {
    let tables = |files: &'a [DataFile]| {
        files.iter().filter(|file| FileKind::of_path(&file.name).may_be_table())
    };
    let old_by_name: BTreeMap<&str, _> =
        tables(old).map(|file| (file.name.as_str(), file)).collect();
    let old_places: BTreeSet<_> = tables(old).map(|file| (split(file), directory(file))).collect();

    let mut by_place = BTreeMap::<(&str, Option<&str>), Vec<&DataFile>>::new();
    let mut has_unchanged = false;
    for file in tables(new) {
        let earlier = old_by_name.get(file.name.as_str());
        if earlier.is_some_and(|earlier| are_equal(&earlier.path, &file.path).unwrap_or(false)) {
            has_unchanged = true;
        } else {
            let (split, directory) = (split(file), directory(file));
            let known_directory = old_places.contains(&(split, directory)).then_some(directory);
            by_place.entry((split, known_directory)).or_default().push(file);
        }
    }
    if !has_unchanged {
        return Vec::new();
    }

    let groups = by_place.into_iter().map(|((split_name, known_directory), files)| {
        let is_near = |file: &&DataFile| {
            known_directory.is_none_or(|known| directory(file) == known)
                && split(file) == split_name
        };
        let earlier_versions: Option<Vec<_>> =
            files.iter().map(|file| old_by_name.get(file.name.as_str()).copied()).collect();

        let are_all_changed = earlier_versions.is_some();
        let peers = earlier_versions.unwrap_or_else(|| tables(old).filter(is_near).collect());
        ChangedFiles { files, peers, are_all_changed }
    });
    groups.collect()
}

fn directory(file: &DataFile) -> &str {
    file.name.rsplit_once('/').map_or("", |(directory, _)| directory)
}

fn split(file: &DataFile) -> &'static str {
    file.name.split('/').find_map(split_of_name).unwrap_or_default()
}

fn are_equal(first: &Path, second: &Path) -> io::Result<bool> {
    let (first, second) = (File::open(first)?, File::open(second)?);
    if first.metadata()?.len() != second.metadata()?.len() {
        return Ok(false);
    }

    let [mut first, mut second] =
        [first, second].map(|file| BufReader::with_capacity(1 << 18, file));
    loop {
        let (first_bytes, second_bytes) = (first.fill_buf()?, second.fill_buf()?);
        let length = first_bytes.len().min(second_bytes.len());
        if length == 0 || first_bytes[..length] != second_bytes[..length] {
            return Ok(first_bytes.is_empty() && second_bytes.is_empty());
        }
        first.consume(length);
        second.consume(length);
    }
}
