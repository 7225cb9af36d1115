//! Finds the recorded releases and reads their files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use runyard_testkit::case_step;
use serde::de::DeserializeOwned;

const RECORDINGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases");

/// The oldest release whose programs must keep working.
pub(crate) const OLDEST_PROGRAMS: &str = "0.6.0";

/// The folder that `record.py` wrote for one release.
#[derive(Debug, Clone)]
pub(crate) struct Release {
    pub(crate) version: String,
    dir: PathBuf,
}

impl Release {
    /// Returns every folder of `tests/releases` whose name is a version.
    pub(crate) fn all() -> Vec<Self> {
        let releases: Vec<Self> = fs_err::read_dir(RECORDINGS)
            .expect("the folder of releases")
            .map(|entry| entry.expect("an entry"))
            .map(|entry| Self {
                version: entry.file_name().display().to_string(),
                dir: entry.path(),
            })
            .filter(|release| release.version.starts_with(|first: char| first.is_ascii_digit()))
            .collect();
        assert!(releases.iter().any(|release| release.version == "0.1.0"), "{releases:?}");
        releases
    }

    /// Returns the recording whose log has no snapshot. It began under 0.1.0, and 0.6.0 answered.
    pub(crate) fn whole_log() -> Self {
        Self { version: "0.6.0".to_owned(), dir: Path::new(RECORDINGS).join("log-since-0.1.0") }
    }

    /// Returns the release `first` and all later ones.
    pub(crate) fn since(first: &str) -> Vec<Self> {
        let mut releases = Self::all();
        releases.retain(|release| release.is_since(first));
        assert!(releases.iter().any(|release| release.version == first), "{releases:?}");
        releases
    }

    /// Like `since`, but the default tier takes only `first` and the newest release.
    pub(crate) fn sampled_since(first: &str) -> Vec<Self> {
        let mut releases = Self::since(first);
        releases.sort_by_key(|release| numbers(&release.version));
        let step = case_step((releases.len() - 1).max(1));
        releases.into_iter().step_by(step).collect()
    }

    pub(crate) fn is_since(&self, first: &str) -> bool {
        numbers(&self.version) >= numbers(first)
    }

    pub(crate) fn is_sampled_since(&self, first: &str) -> bool {
        Self::sampled_since(first).iter().any(|release| release.version == self.version)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub(crate) fn json<T: DeserializeOwned>(&self, name: &str) -> T {
        let bytes = fs_err::read(self.path(name)).expect("a recorded file");
        serde_json::from_slice(&bytes).expect("recorded JSON")
    }

    /// Fails with the list of differences, unless it is empty.
    #[track_caller]
    pub(crate) fn assert_no_differences(&self, differences: &[String]) {
        let (version, list) = (&self.version, differences.join("\n"));
        assert!(differences.is_empty(), "differences from release {version}:\n{list}");
    }
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map(|part| part.parse().expect("a version number")).collect()
}

/// Returns the content of every file below `dir`, by its relative path.
pub(crate) fn read_tree(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs_err::read_dir(dir).expect("a folder") {
        let entry = entry.expect("an entry");
        let name = entry.file_name().display().to_string();
        if entry.path().is_dir() {
            let below = read_tree(&entry.path()).into_iter();
            files.extend(below.map(|(path, bytes)| (format!("{name}/{path}"), bytes)));
        } else {
            files.insert(name, fs_err::read(entry.path()).expect("a file"));
        }
    }
    files
}
