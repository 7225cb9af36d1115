//! Observes which models a command loads from its Hugging Face cache, so that `init` can pin them.
//!
//! Stages of one project share that cache, so a model that another one loads meanwhile counts too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_types::TaskReads;

use crate::open_watch::OpenWatch;
use crate::worker::file_walk::walk;

const ENTRIES_MAX: usize = 10_000;
const MODELS_MAX: usize = 16;
const EXTENSIONS_MAX: usize = 64;
const MODEL_PREFIX: &str = "models--";
/// The variables that locate the cache, by precedence, each with the cache's path below its value.
/// With its final `/`, that path may be a symlink.
const VARIABLES: [(&str, &str); 5] = [
    ("HF_HUB_CACHE", ""),
    ("HUGGINGFACE_HUB_CACHE", ""),
    ("HF_HOME", "hub/"),
    ("XDG_CACHE_HOME", "huggingface/hub/"),
    ("HOME", ".cache/huggingface/hub/"),
];

/// A watch on the files of the cached models. Its methods block.
#[derive(Debug)]
pub(in crate::worker) struct HubWatch {
    cache: PathBuf,
    files: Vec<RelPath>,
    /// Without it, only downloads are noticed.
    watch: Option<OpenWatch>,
}

impl HubWatch {
    /// Watches the cache that the command's variables lead to. It need not exist yet.
    pub(in crate::worker) fn start(variable: impl Fn(&str) -> Option<PathBuf>) -> Option<Self> {
        let cache = VARIABLES.iter().find_map(|(name, below)| Some(variable(name)?.join(below)))?;
        let files = model_files(&cache);
        let paths = files.iter().map(|file| cache.join(file.as_str()));
        let watch = if files.is_empty() { None } else { OpenWatch::start(paths).ok() };
        Some(Self { cache, files, watch })
    }

    /// Returns the commit of each model with a new or opened file. Commits share their unchanged
    /// files, so the one with the most counts, and of equals the one that `main` leads to.
    pub(in crate::worker) fn finish(self) -> TaskReads {
        let Self { cache, files, watch } = self;
        let mut opened = watch.map(OpenWatch::finish).unwrap_or_default().into_iter();
        let unused = BTreeSet::from_iter(files.into_iter().filter(|_| opened.next() != Some(true)));

        let mut counts = BTreeMap::<(String, String), usize>::new();
        let mut extensions = BTreeSet::new();
        for file in model_files(&cache).iter().filter(|file| !unused.contains(*file)) {
            if let [folder, _, commit, _, ..] = Vec::from_iter(file.as_str().split('/'))[..] {
                *counts.entry((folder.to_owned(), commit.to_owned())).or_default() += 1;
                let extension = Path::new(file.as_str()).extension();
                extensions.extend(extension.map(|it| it.to_string_lossy().into_owned()));
            }
        }
        let mut snapshots = Vec::from_iter(counts);
        snapshots.sort_by_cached_key(|((folder, commit), count)| {
            let main = crate::stage_files::read(&cache, &format!("{folder}/refs/main"), 64);
            (*count, main.is_ok_and(|main| main == commit.as_bytes()))
        });

        let mut models = BTreeMap::new();
        for ((folder, commit), _) in snapshots {
            models.insert(folder.trim_start_matches(MODEL_PREFIX).replace("--", "/"), commit);
        }
        TaskReads {
            hub_models: models.into_iter().take(MODELS_MAX).collect(),
            hub_extensions: extensions.into_iter().take(EXTENSIONS_MAX).collect(),
            ..TaskReads::default()
        }
    }
}

/// Lists the files at `models--OWNER--NAME/snapshots/COMMIT/…`, which are links to the contents.
fn model_files(cache: &Path) -> Vec<RelPath> {
    let Ok(root) = RootDir::open(cache) else { return Vec::new() };
    let mut files = Vec::new();
    walk(&root, &RelPath::default(), ENTRIES_MAX, |found| {
        match Vec::from_iter(found.path.as_str().split('/'))[..] {
            [folder] => folder.starts_with(MODEL_PREFIX),
            [_, name] => name == "snapshots",
            [_, _, commit] => commit.len() == 40,
            _ => {
                files.extend(found.entry.path().is_file().then(|| found.path.clone()));
                true
            }
        }
    });
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opened_and_downloaded_models_count_with_their_commits() {
        // A child that another test is starting would close the files later.
        if runyard_testkit::delegate_to_own_process() {
            return;
        }

        let home = tempfile::tempdir().expect("a folder");
        let file = |model: &str, commit: &str| {
            home.path()
                .join(format!("hub/models--org--{model}/snapshots/{}/w.{model}", commit.repeat(40)))
        };
        let download = |model: &str, commit: &str| {
            fs_err::create_dir_all(file(model, commit).parent().expect("a parent")).expect("made");
            fs_err::write(file(model, commit), "x").expect("written");
        };
        for (model, commit) in [("warm", "a"), ("warm", "b"), ("idle", "c")] {
            download(model, commit);
        }

        let watch = HubWatch::start(|name| (name == "HF_HOME").then(|| home.path().to_owned()));
        fs_err::read(file("warm", "a")).expect("read");
        download("cold", "d");
        let expected = [("org/cold", "d"), ("org/warm", "a")];
        let expected = expected.map(|(model, commit)| (model.to_owned(), commit.repeat(40)));
        let reads = watch.expect("has a cache").finish();
        assert_eq!(reads.hub_models, BTreeMap::from(expected));
        assert_eq!(Vec::from_iter(reads.hub_extensions), ["cold", "warm"]);
    }
}
