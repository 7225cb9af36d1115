//! Shows a worker's `hf://` inputs in the layout of the Hugging Face cache.
//!
//! The layout is in a directory of the worker's own, because pinned refs in a shared cache would
//! change what other stages load. It holds only links to the inputs' files.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use runyard_blobs::RelPath;
use runyard_proto::agent::{HubSnapshot, Input};

use super::shell_words::shell_script;
use super::{WorkerContext, WorkerHandle, outcome};
use crate::fault::WorkerFailure;
use crate::{stage_files, worker_layout};

/// The cache's directory in the workspace's root.
const HUB: &str = "hub";
const DEFAULT_REVISION: &str = "main";

/// Makes `$1` the cache, and runs the other arguments. The stage's own environment, which for a
/// container includes the image's, decides which cache it would otherwise have had. That cache's
/// other repositories stay loadable through links, and their refs are copied so that no download
/// changes it.
const USE_CACHE: &str = r#"
own=$1; shift
usual=${HF_HUB_CACHE:-${HUGGINGFACE_HUB_CACHE:-${HF_HOME:-${XDG_CACHE_HOME:-$HOME/.cache}/huggingface}/hub}}
case $usual in /*) ;; *) usual=$PWD/$usual ;; esac
for repo in "$usual"/*--* "${TRANSFORMERS_CACHE:-$usual}"/*--*; do
  copy=$own/${repo##*/}
  [ -d "$repo/snapshots" ] && [ ! -e "$copy" ] || continue
  mkdir "$copy" && cp -RHs "$repo/snapshots" "$copy/" && cp -RL "$repo/refs" "$copy/"
done 2>/dev/null
export HF_HUB_CACHE="$own" HUGGINGFACE_HUB_CACHE="$own"
[ -z "$TRANSFORMERS_CACHE" ] || export TRANSFORMERS_CACHE="$own"
exec "$@"
"#;

/// Links the `files` of one input, each given as its name in the repository and its absolute path,
/// into the cache below the workspace's `root`.
pub(super) fn link_snapshot(
    root: &Path,
    hub: &HubSnapshot,
    files: &[(RelPath, PathBuf)],
) -> Result<(), WorkerFailure> {
    let snapshot =
        root.join(path_in_cache(&format!("{}/snapshots/{}", hub.folder, hub.commit))?.as_str());
    for (name, file) in files {
        create(&snapshot.join(name.as_str()), |link| fs_err::os::unix::fs::symlink(file, link))?;
    }
    Ok(())
}

/// Writes the refs that lead to the pinned commits of `inputs`.
pub(super) fn write_refs(root: &Path, inputs: &[Input]) -> Result<(), WorkerFailure> {
    for (name, commit) in refs(inputs) {
        create(&root.join(path_in_cache(&name)?.as_str()), |file| fs_err::write(file, commit))?;
    }
    Ok(())
}

/// Returns the commit of each ref file, by its path in the cache.
///
/// Code that names no revision asks for `main`. If no input names that, it leads to the repository's
/// only commit. Of several commits, none is chosen silently.
fn refs(inputs: &[Input]) -> BTreeMap<String, &str> {
    let mut refs = BTreeMap::new();
    let mut commits = BTreeMap::<&str, BTreeSet<&str>>::new();
    for HubSnapshot { folder, revision, commit } in
        inputs.iter().filter_map(|input| input.hub.as_ref())
    {
        commits.entry(folder).or_default().insert(commit);
        if revision != commit {
            refs.insert(format!("{folder}/refs/{revision}"), commit.as_str());
        }
    }

    for (folder, commits) in commits {
        let main = format!("{folder}/refs/{DEFAULT_REVISION}");
        let is_taken = refs.keys().any(|name| Path::new(name).starts_with(&main));
        if commits.len() == 1
            && !is_taken
            && let Some(commit) = commits.first()
        {
            refs.insert(main, commit);
        }
    }
    refs
}

/// Wraps a command so that it uses the worker's cache, if the worker has one.
pub(super) fn with_cache(argv: Vec<OsString>, root: &Path, inputs: &[Input]) -> Vec<OsString> {
    if has_cache(inputs) {
        shell_script(USE_CACHE, [root.join(HUB).into_os_string()].into_iter().chain(argv))
    } else {
        argv
    }
}

pub(super) fn has_cache(inputs: &[Input]) -> bool {
    inputs.iter().any(|input| input.hub.is_some())
}

/// Returns the failure of a task whose worker or server has loaded another commit, unless it allows that.
pub(super) fn failure(ctx: &WorkerContext, worker: &WorkerHandle) -> Option<WorkerFailure> {
    let spec = worker.spec();
    let is_task = spec.serve.is_none() && spec.shell_host.is_none() && !worker.is_private_server();
    outcome::tolerate_misread(&spec, is_task.then(|| misread(ctx, worker))??).err()
}

/// Returns the [`moved_ref_warning`] of a worker or its server.
pub(super) fn misread(ctx: &WorkerContext, worker: &WorkerHandle) -> Option<String> {
    worker.with_server().find_map(|part| {
        let root = part.folder(&ctx.paths).join(worker_layout::WORKSPACE_DIR);
        moved_ref_warning(&root, &part.spec().inputs)
    })
}

/// Returns a warning if the stage has loaded another commit than the pinned one. A library that can
/// reach the Hub asks it for the ref, and then rewrites the ref's file, which is empty for a moment.
fn moved_ref_warning(root: &Path, inputs: &[Input]) -> Option<String> {
    refs(inputs).into_iter().find_map(|(name, pinned)| {
        let current = stage_files::read(root, &format!("{HUB}/{name}"), 64).ok()?;
        (!current.is_empty() && current != pinned.as_bytes()).then(|| {
            format!(
                "the stage asked the Hub for {name} and got another commit than the pinned {pinned}; \
                 set HF_HUB_OFFLINE=1, or load the input from its path"
            )
        })
    })
}

fn path_in_cache(path: &str) -> Result<RelPath, WorkerFailure> {
    RelPath::parse(&format!("{HUB}/{path}")).map_err(|error| {
        WorkerFailure::user_failure(format!(
            "`{path}` cannot be a path in the Hugging Face cache: {error}"
        ))
    })
}

/// Creates a file and the directories above it. Two inputs may have the same file of one commit.
fn create(path: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), WorkerFailure> {
    let parent = path.parent().map_or(Ok(()), fs_err::create_dir_all);
    match parent.map(|()| make(path)) {
        Ok(Err(error)) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) | Err(error) => Err(WorkerFailure::system_error_from(&error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(revision: &str, commit: &str) -> Input {
        let (folder, revision) = ("models--org--name".into(), revision.into());
        Input {
            hub: Some(HubSnapshot { folder, revision, commit: commit.into() }),
            ..Input::default()
        }
    }

    #[test]
    fn main_leads_to_the_only_commit_and_never_to_one_of_several() {
        let main = |inputs: &[Input]| {
            refs(inputs).get("models--org--name/refs/main").map(|commit_id| commit_id.to_string())
        };
        assert_eq!(main(&[input("v1", "aa")]).as_deref(), Some("aa"));
        assert_eq!(main(&[input("main", "bb"), input("v1", "aa")]).as_deref(), Some("bb"));
        assert_eq!(main(&[input("v2", "bb"), input("aa", "aa")]), None);
        assert_eq!(main(&[input("main/next", "aa")]), None, "`main` is a directory");
    }

    #[test]
    fn stage_sees_pinned_and_cached_repositories_and_cannot_change_the_shared_cache() {
        let dir = tempfile::tempdir().expect("a folder");
        let (root, shared) = (dir.path().join("space"), dir.path().join("shared/hub"));
        for (path, text) in [
            (root.join("work/weights"), "pinned"),
            (shared.join("models--org--name/refs/main"), "old"),
            (shared.join("models--org--name/snapshots/old/w"), "stale"),
            (shared.join("models--org--other/refs/main"), "cc"),
            (shared.join("models--org--other/snapshots/cc/w"), "cached"),
        ] {
            create(&path, |file| fs_err::write(file, text)).expect("written");
        }
        let inputs = [input("main", "aa")];
        let files = [(RelPath::parse("w").expect("a path"), root.join("work/weights"))];
        link_snapshot(&root, inputs[0].hub.as_ref().expect("it has one"), &files).expect("linked");
        write_refs(&root, &inputs).expect("written");
        assert_eq!(moved_ref_warning(&root, &inputs), None);

        let script = r#"for repo in "$HF_HUB_CACHE"/*; do
            cat "$repo/snapshots/$(cat "$repo/refs/main")/w"; printf new > "$repo/refs/main"
        done"#;
        let argv = with_cache(["/bin/sh", "-c", script].map(OsString::from).into(), &root, &inputs);
        let mut command = std::process::Command::new(&argv[0]);
        command.args(&argv[1..]).env_clear().env("PATH", "/usr/bin:/bin");
        let output = command.env("HF_HOME", dir.path().join("shared")).output().expect("it runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "pinnedcached");
        let shared_ref = fs_err::read_to_string(shared.join("models--org--other/refs/main"));
        assert_eq!(shared_ref.expect("it is there"), "cc");
        assert!(moved_ref_warning(&root, &inputs).expect("it moved").contains("the pinned aa"));
    }
}
