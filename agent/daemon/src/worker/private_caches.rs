//! Gives a worker its own copy of each library cache whose entries are named after a local path.
//!
//! An input has the same path in every version, so such an entry would give a stage the data of an
//! earlier one. A key made of the inputs' digests would not do: a stage can also load a directory
//! that it has written itself. Entries that are named after a download stay shared, through links.

use std::collections::{BTreeSet, VecDeque};
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};

use runyard_proto::agent::WorkerSpec;
use runyard_runtime::Account;

use super::library_setup::LibrarySetup;

const HF_HOME: &str = "HF_HOME";
const HF_DATASETS_CACHE: &str = "HF_DATASETS_CACHE";
const HF_MODULES_CACHE: &str = "HF_MODULES_CACHE";
const TORCH_HOME: &str = "TORCH_HOME";
/// Hugging Face's private caches, each with its directory in the worker's `tmp`.
const HF_CACHES: [(&str, &str); 3] = [
    (HF_DATASETS_CACHE, DATASETS_DIR),
    (HF_MODULES_CACHE, MODULES_DIR),
    ("HF_METRICS_CACHE", ".huggingface/metrics"),
];
const DATASETS_DIR: &str = ".huggingface/datasets";
const MODULES_DIR: &str = ".huggingface/modules";
/// The parts of `HF_MODULES_CACHE` that keep each script under the hash of its content.
const HASHED_MODULES: [&str; 2] = ["evaluate_modules", "datasets_modules"];
const TORCH_DIR: &str = ".torch";
/// The settings that would move a part of `HF_DATASETS_CACHE` back into a shared directory.
const DATASETS_SUBDIRECTORIES: [&str; 2] =
    ["HF_DATASETS_DOWNLOADED_DATASETS_PATH", "HF_DATASETS_EXTRACTED_DATASETS_PATH"];
/// The extensions of the files that `torch.hub` loads.
const WEIGHTS_EXTENSIONS: [&str; 3] = ["pth", "pt", "ckpt"];
/// Maximum number of entries that are searched for weights in one input, nearest to the top first.
const SEARCHED_ENTRIES_MAX: usize = 2_000;
/// Maximum number of links to the files of prepared datasets.
const LINKS_MAX: usize = 20_000;

/// A link's path in the worker's `tmp`, and its target.
type Link = (PathBuf, PathBuf);

/// Where a worker's files are.
#[derive(Debug)]
pub(super) struct WorkerPaths<'a> {
    /// A directory that is deleted with the worker.
    pub(super) tmp: PathBuf,
    /// The working directory, the inputs and a served model.
    pub(super) data: Vec<PathBuf>,
    /// The home of a host process.
    pub(super) home: Option<PathBuf>,
    /// The `XDG_CACHE_HOME` that a host process inherits.
    pub(super) xdg_cache: Option<PathBuf>,
    /// The user who reads the shared caches; `None` for the agent's own.
    pub(super) user: Option<&'a Account>,
}

impl WorkerPaths<'_> {
    /// Returns where a host process's `library` has its cache if no variable of its own moves it.
    fn default_cache(&self, library: &str) -> Option<PathBuf> {
        let in_home = || Some(self.home.as_ref()?.join(".cache"));
        Some(self.xdg_cache.clone().or_else(in_home)?.join(library))
    }
}

/// Points the variables in `setup` at private caches, and links the shared downloads into them. A
/// cache that the stage's `env` names itself, or that its image has, stays as it is. Blocks.
pub(super) fn make_private(
    setup: &mut LibrarySetup,
    spec: &WorkerSpec,
    paths: &WorkerPaths<'_>,
) -> io::Result<()> {
    setup.variables.retain(|(name, _)| !DATASETS_SUBDIRECTORIES.contains(&name.as_str()));
    // A fork's worker shares no cache, and a built-in stage loads no library.
    if !spec.cache_scope.is_empty() || !spec.preparation.is_empty() {
        return Ok(());
    }

    let chosen_cache = spec.env.get(HF_DATASETS_CACHE);
    if chosen_cache.is_some_and(|dir| outlives_worker(spec, dir)) && !spec.inputs.is_empty() {
        setup.notices.push(format!(
            "warning: the stage sets {HF_DATASETS_CACHE}, where `datasets.load_dataset` can find an \
             earlier version of an input; remove the variable, or make it a relative path"
        ));
    }

    let mut redirect = || {
        let mut links = redirect_hugging_face(setup, spec, paths);
        links.extend(redirect_torch_hub(setup, spec, paths));
        links
    };
    let links = match paths.user {
        Some(user) => user.with_fs_identity(redirect)?,
        None => redirect(),
    };
    links.iter().try_for_each(|link| create_link(&paths.tmp, link))
}

fn redirect_hugging_face(
    setup: &mut LibrarySetup,
    spec: &WorkerSpec,
    paths: &WorkerPaths<'_>,
) -> Vec<Link> {
    let chosen_home = spec.env.get(HF_HOME).filter(|dir| outlives_worker(spec, dir));
    let variables = match chosen_home {
        Some(_) => Some(&mut setup.variables),
        None => library_variables(setup, spec, HF_HOME),
    };
    let Some(variables) = variables else { return Vec::new() };

    let hf_home = match chosen_home {
        Some(dir) => match dir.strip_prefix("~/") {
            Some(relative) => paths.home.as_ref().map(|home| home.join(relative)),
            None => Some(dir.into()),
        },
        None => value_of(variables, HF_HOME).or_else(|| paths.default_cache("huggingface")),
    };
    let shared_dir = |variable, name| {
        value_of(variables, variable).or_else(|| Some(hf_home.as_ref()?.join(name)))
    };
    let shared = shared_dir(HF_DATASETS_CACHE, "datasets");
    let shared_modules = shared_dir(HF_MODULES_CACHE, "modules");
    for (name, dir) in HF_CACHES {
        set(variables, name, &paths.tmp.join(dir));
    }

    let mut links = shared_modules.as_deref().map(hashed_module_links).unwrap_or_default();
    let Some(shared) = shared.filter(|dir| dir.is_absolute()) else { return links };
    for tables in prepared_hub_datasets(&shared, spec) {
        // `map` names its results after the function, which may read an input.
        let is_table = |name: &OsString| {
            let name = name.to_string_lossy();
            !name.starts_with("cache-") && !name.ends_with(".lock")
        };
        let files: Vec<_> = names_in(&shared.join(&tables)).filter(is_table).collect();
        if links.len() + files.len() > LINKS_MAX {
            setup.notices.push(format!(
                "warning: the stage gets only some of the prepared datasets in {}, which have over \
                 {LINKS_MAX} files; the node's operator can remove those that are not needed",
                shared.display()
            ));
            break;
        }

        let files = files.iter().map(|name| tables.join(name));
        links.extend(files.map(|file| (Path::new(DATASETS_DIR).join(&file), shared.join(file))));
    }
    links
}

/// Returns whether another worker may see the directory `dir` of a stage's `env`. A relative path is in
/// the working directory, and a container cannot write to its mounts.
fn outlives_worker(spec: &WorkerSpec, dir: &str) -> bool {
    spec.image.is_empty() && dir.starts_with(['/', '~'])
}

/// Links the downloaded scripts, which a stage that is offline cannot get again.
fn hashed_module_links(shared: &Path) -> Vec<Link> {
    let links = HASHED_MODULES.map(|name| (Path::new(MODULES_DIR).join(name), shared.join(name)));
    links.into_iter().filter(|(_, target)| target.is_absolute() && target.is_dir()).collect()
}

/// Returns the directories `NAME/CONFIG/VERSION/COMMIT` in which `datasets` has prepared a hub
/// repository. Those of a local folder end in a hash of another length.
fn prepared_hub_datasets(cache: &Path, spec: &WorkerSpec) -> Vec<PathBuf> {
    let children = |dir: PathBuf| names_in(&cache.join(&dir)).map(move |name| dir.join(name));
    let names = names_in(cache).filter(|name| name != "downloads").map(PathBuf::from);
    let candidates = names.flat_map(children).flat_map(children).flat_map(children);

    let is_usable = |dir: &PathBuf| {
        let [name, commit] = [dir.iter().next(), dir.file_name()]
            .map(|part| part.and_then(OsStr::to_str).unwrap_or_default());
        // Offline, the library loads any commit that it finds, whichever one an input pins.
        let mut pins = spec.inputs.iter().filter_map(|input| input.hub.as_ref());
        let has_other_pin = pins.any(|pin| {
            let repository = pin.folder.strip_prefix("datasets--").map(letters_and_digits);
            repository == Some(letters_and_digits(name)) && pin.commit != commit
        });
        commit.len() == 40 && commit.bytes().all(|byte| byte.is_ascii_hexdigit()) && !has_other_pin
    };
    candidates.filter(is_usable).collect()
}

/// Reduces a repository's name to what its spellings in the two caches have in common.
fn letters_and_digits(name: &str) -> String {
    name.to_ascii_lowercase().chars().filter(char::is_ascii_alphanumeric).collect()
}

/// `torch.hub` copies a `file://` URL into its cache under the file's name, and never looks at the
/// file again. A worker that has weights therefore gets a cache without the entries of those names.
fn redirect_torch_hub(
    setup: &mut LibrarySetup,
    spec: &WorkerSpec,
    paths: &WorkerPaths<'_>,
) -> Vec<Link> {
    let Some(variables) = library_variables(setup, spec, TORCH_HOME) else { return Vec::new() };
    let own_weights: BTreeSet<_> = paths.data.iter().flat_map(|path| weights_in(path)).collect();
    if own_weights.is_empty() {
        return Vec::new();
    }

    let shared = value_of(variables, TORCH_HOME).or_else(|| paths.default_cache("torch"));
    set(variables, TORCH_HOME, &paths.tmp.join(TORCH_DIR));
    let Some(shared) = shared.filter(|dir| dir.is_absolute()) else { return Vec::new() };

    let mut links = Vec::new();
    for (dir, private_names) in [
        ("", BTreeSet::from([OsString::from("hub")])),
        ("hub", BTreeSet::from([OsString::from("checkpoints")])),
        ("hub/checkpoints", own_weights),
    ] {
        let names = names_in(&shared.join(dir)).filter(|name| !private_names.contains(name));
        let entries = names.map(|name| Path::new(dir).join(name));
        links.extend(entries.map(|entry| (Path::new(TORCH_DIR).join(&entry), shared.join(entry))));
    }
    links
}

/// Returns the names of the weights files at or below `root`.
fn weights_in(root: &Path) -> Vec<OsString> {
    let mut names: Vec<OsString> = root.file_name().map(OsStr::to_owned).into_iter().collect();
    let mut dirs = VecDeque::from([root.to_owned()]);
    while names.len() <= SEARCHED_ENTRIES_MAX
        && let Some(dir) = dirs.pop_front()
    {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        for entry in entries.take(SEARCHED_ENTRIES_MAX + 1 - names.len()) {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                dirs.push_back(entry.path());
            }
            names.push(entry.file_name());
        }
    }

    names.retain(|name| {
        let extension = Path::new(name).extension().and_then(OsStr::to_str);
        extension.is_some_and(|it| WEIGHTS_EXTENSIONS.contains(&it))
    });
    names
}

/// Returns the variables among which those of a library are, unless the stage chooses its cache.
fn library_variables<'s>(
    setup: &'s mut LibrarySetup,
    spec: &WorkerSpec,
    home_variable: &str,
) -> Option<&'s mut Vec<(String, String)>> {
    if spec.env.contains_key(home_variable) {
        return None;
    }
    if spec.image.is_empty() {
        return Some(&mut setup.variables);
    }

    let defaults = setup.image_defaults.iter_mut().find(|cache| cache.name == home_variable);
    defaults.map(|cache| &mut cache.variables)
}

fn value_of(variables: &[(String, String)], name: &str) -> Option<PathBuf> {
    variables.iter().find(|(listed, _)| listed == name).map(|(_, value)| value.into())
}

fn set(variables: &mut Vec<(String, String)>, name: &str, dir: &Path) {
    variables.retain(|(listed, _)| listed != name);
    variables.push((name.to_owned(), dir.to_string_lossy().into_owned()));
}

/// Lists a directory. One that cannot be read counts as empty, which only costs a download.
fn names_in(dir: &Path) -> impl Iterator<Item = OsString> + use<> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name())
}

/// Creates a link, and the directories above it with the mode of `tmp`, which lets a container's
/// user write.
fn create_link(tmp: &Path, (path, target): &Link) -> io::Result<()> {
    let mut dir = tmp.to_owned();
    for name in path.parent().into_iter().flatten() {
        dir.push(name);
        if !dir.is_dir() {
            fs_err::create_dir(&dir)?;
            fs_err::set_permissions(&dir, fs_err::metadata(tmp)?.permissions())?;
        }
    }

    match fs_err::os::unix::fs::symlink(target, tmp.join(path)) {
        // An agent that restarted before the launch had created it.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

#[cfg(test)]
mod tests;
