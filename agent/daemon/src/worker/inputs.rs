//! Places a stage's inputs in its working directory: trees from the store, and host directories.

use std::path::{Path, PathBuf};

use runyard_blobs::{RelPath, Tree};
use runyard_proto::agent::{Input, OutputSpec, WorkerSpec};
use runyard_runtime::workspace::Workspace;

use super::prepare::{digest, downloader, refused};
use super::{WorkerContext, WorkerHandle};
use crate::fault::{WorkerFailure, blocking};
use crate::mounts::canonical_allowed_path;

/// The inputs placed in a workspace.
#[derive(Debug, Default)]
pub(super) struct PlacedInputs {
    /// Each input's name and absolute path.
    pub(super) inputs: Vec<(String, PathBuf)>,
    /// Read-only host mounts, as (host path, path that the stage sees).
    pub(super) mounts: Vec<(PathBuf, PathBuf)>,
}

/// Places all of a worker's inputs.
pub(super) async fn place(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    spec: &WorkerSpec,
    space: &Workspace,
) -> Result<PlacedInputs, WorkerFailure> {
    let mut placed = PlacedInputs::default();
    for input in &spec.inputs {
        let path = if input.mount.is_empty() {
            tree(ctx, job, input, space).await?
        } else {
            reject_output_in_mount(input, &spec.outputs)?;
            let (host, path) = mount(ctx, job, input, space).await?;
            placed.mounts.push((host, path.clone()));
            path
        };
        // The outputs of a matrix are placed side by side in one directory, and the stage is given
        // that directory.
        let told = match input.folder.as_str() {
            "" => path,
            folder => space.work().join(
                RelPath::parse(folder)
                    .map_err(|error| {
                        WorkerFailure::failure(format!("input `{}`: `at`: {error}", input.name))
                    })?
                    .as_str(),
            ),
        };
        let one = (input.name.clone(), told);
        if !placed.inputs.contains(&one) {
            placed.inputs.push(one);
        }
    }
    Ok(placed)
}

async fn tree(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    input: &Input,
    space: &Workspace,
) -> Result<PathBuf, WorkerFailure> {
    let what = format!("input `{}`", input.name);
    let downloader = downloader(ctx, job, &what);
    let tree = downloader
        .tree(digest(&what, &input.root)?)
        .await
        .map_err(|error| refused(&what, &error))?;
    let at = at(input)?;
    reject_symlink_in_path(&input.name, &at, &space.work())?;
    let (folder, path) = target(&tree, &at, &input.at, &space.work());
    downloader
        .fetch_tree(&tree, &RelPath::default(), &folder)
        .await
        .map_err(|error| refused(&what, &error))?;
    // A single file requested under another name is renamed after the download.
    if let (Some(file), true) = (tree.files.first(), path != folder) {
        let here = folder.join(file.path.as_str());
        if here != path {
            let to = path.clone();
            blocking(move || {
                fs_err::rename(&here, &to).map_err(|error| WorkerFailure::error(error.to_string()))
            })
            .await?;
        }
    }
    Ok(path)
}

/// Returns the directory to download into and the path to give the stage. A tree of one file,
/// requested at a path with the same extension (`at: data/train.csv`), becomes that file. Anything
/// else becomes a directory.
fn target(tree: &Tree, at: &RelPath, written: &str, work: &Path) -> (PathBuf, PathBuf) {
    let path = work.join(at.as_str());
    let extension = |name: &str| Path::new(name).extension().map(|e| e.to_owned());
    if let [file] = tree.files.as_slice()
        && tree.dirs.is_empty()
        && !file.path.as_str().contains('/')
        && !written.ends_with('/')
        && extension(file.path.as_str()).is_some()
        && extension(file.path.as_str()) == extension(at.as_str())
    {
        let folder = path.parent().unwrap_or(work).to_path_buf();
        return (folder, path);
    }
    (path.clone(), path)
}

fn at(input: &Input) -> Result<RelPath, WorkerFailure> {
    let default = format!("inputs/{}", input.name);
    let written = if input.at.is_empty() { &default } else { &input.at };
    RelPath::parse(written)
        .map_err(|error| WorkerFailure::failure(format!("input `{}`: `at`: {error}", input.name)))
}

/// Provides a host directory or file from under an allowed directory, without copying it. Returns
/// its canonical path and the path that the stage sees. The latter is a symlink, which the shim
/// replaces with a read-only mount where it can.
async fn mount(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    input: &Input,
    space: &Workspace,
) -> Result<(PathBuf, PathBuf), WorkerFailure> {
    let (name, wanted) = (input.name.clone(), PathBuf::from(&input.mount));
    let (allowed, user) = (ctx.config.mounts.clone(), ctx.stage_user(job).cloned());
    let link = match input.at.is_empty() {
        true => None,
        false => {
            let at = at(input)?;
            reject_symlink_in_path(&name, &at, &space.work())?;
            Some(space.work().join(at.as_str()))
        }
    };
    if !ctx.host.isolation.read_only_mounts {
        let path = &input.mount;
        tracing::warn!(
            input = name,
            path,
            "read-only mounts are unavailable; the stage can write to this input"
        );
    }
    blocking(move || {
        let check = || check_mount(&name, &wanted, &allowed);
        // A file server may deny root but allow the stage user.
        let real = match &user {
            Some(user) => {
                user.reading(check).map_err(|error| WorkerFailure::error(error.to_string()))??
            }
            None => check()?,
        };
        let Some(link) = link else { return Ok((real.clone(), real)) };
        let failed =
            |error: std::io::Error| WorkerFailure::error(format!("input `{name}`: {error}"));
        if let Some(parent) = link.parent() {
            fs_err::create_dir_all(parent).map_err(failed)?;
        }
        fs_err::os::unix::fs::symlink(&real, &link).map_err(failed)?;
        Ok((real, link))
    })
    .await
}

/// Rejects an output path inside a mount: the stage cannot write there, and the host's files there
/// are not the stage's output.
fn reject_output_in_mount(input: &Input, outputs: &[OutputSpec]) -> Result<(), WorkerFailure> {
    if input.at.is_empty() {
        return Ok(());
    }
    let place = at(input)?;
    for output in outputs {
        let path = RelPath::parse(&output.path);
        // An invalid path is rejected later, when the outputs are collected.
        if path.is_ok_and(|path| Path::new(path.as_str()).starts_with(place.as_str())) {
            return Err(WorkerFailure::failure(format!(
                "output `{}`: `{}` is inside `{}`, where input `{}` provides `mount:{}` read-only; change \
                 one of the two paths",
                output.name,
                output.path,
                place.as_str(),
                input.name,
                input.mount
            )));
        }
    }
    Ok(())
}

/// Rejects an `at` path that is or passes through a symlink. Files placed there would be written to
/// the link's target, which for a mount is a host directory.
pub(super) fn reject_symlink_in_path(
    name: &str,
    at: &RelPath,
    work: &Path,
) -> Result<(), WorkerFailure> {
    let mut path = work.to_path_buf();
    for part in at.as_str().split('/') {
        path.push(part);
        if path.symlink_metadata().is_ok_and(|found| found.is_symlink()) {
            let link = path.strip_prefix(work).unwrap_or(&path).display();
            return Err(WorkerFailure::failure(format!(
                "input `{name}`: `at: {}`: cannot place files in `{link}`, which is a symlink or a `mount:` \
                 input; use a different `at`",
                at.as_str()
            )));
        }
    }
    Ok(())
}

fn check_mount(name: &str, wanted: &Path, allowed: &[PathBuf]) -> Result<PathBuf, WorkerFailure> {
    canonical_allowed_path(wanted, allowed)
        .map_err(|why| WorkerFailure::error(format!("input `{name}`: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a14_a30_mount_must_be_under_allowed_path_after_resolving_symlinks() {
        let dir = tempfile::tempdir().expect("a folder");
        let root = dir.path().canonicalize().expect("real");
        for name in ["data/set", "secret"] {
            fs_err::create_dir_all(root.join(name)).expect("made");
        }
        let link = root.join("data/way-out");
        fs_err::os::unix::fs::symlink(root.join("secret"), &link).expect("linked");
        let allowed = vec![root.join("data")];
        let given = check_mount("x", &root.join("data/set"), &allowed).expect("given");
        assert_eq!(given, root.join("data/set"));
        for (bad, allowed, word) in [
            (root.join("secret"), &allowed[..], "--mount"),
            (link, &allowed[..], "not under an allowed directory"),
            (root.join("data/../secret"), &allowed[..], "not under an allowed directory"),
            (root.join("data/set"), &[][..], "no mounts are allowed"),
            (root.join("data/gone"), &allowed[..], "No such file"),
            ("data".into(), &allowed[..], "not absolute"),
        ] {
            let fault = check_mount("x", &bad, allowed).expect_err(word);
            assert!(fault.reason.contains(word), "{}", fault.reason);
            assert!(fault.reason.contains("input `x`"), "{}", fault.reason);
        }
    }

    #[test]
    fn a13_input_cannot_be_placed_inside_a_mount() {
        let dir = tempfile::tempdir().expect("a folder");
        let (work, host) = (dir.path().join("work"), dir.path().join("host"));
        fs_err::create_dir_all(work.join("plain/deep")).expect("made");
        fs_err::create_dir_all(host.join("sub")).expect("made");
        fs_err::os::unix::fs::symlink(&host, work.join("plain/data")).expect("linked");
        let check =
            |at: &str| reject_symlink_in_path("x", &RelPath::parse(at).expect("a path"), &work);
        for good in ["plain", "plain/deep", "plain/deep/new/er", "new"] {
            check(good).expect(good);
        }
        for bad in ["plain/data", "plain/data/sub", "plain/data/new"] {
            let fault = check(bad).expect_err(bad);
            assert!(fault.reason.contains("input `x`"), "{}", fault.reason);
            assert!(fault.reason.contains("`plain/data`, which is a symlink"), "{}", fault.reason);
        }
    }

    #[test]
    fn an_output_in_a_mount_is_refused_before_anything_runs() {
        let mount = |at: &str| Input {
            name: "nas".into(),
            mount: "/mnt/nas".into(),
            at: at.into(),
            ..Input::default()
        };
        let out = |path: &str| {
            vec![OutputSpec { name: "model".into(), path: path.into(), ..OutputSpec::default() }]
        };
        for (at, path) in [("", "data"), ("data", "out"), ("data", "data2/x"), ("a/data", "a")] {
            reject_output_in_mount(&mount(at), &out(path)).expect(path);
        }
        for (at, path) in [("data", "data"), ("data/", "data/"), ("data", "data/out/w")] {
            let fault = reject_output_in_mount(&mount(at), &out(path)).expect_err(path);
            for word in ["output `model`", "input `nas`", "mount:/mnt/nas"] {
                assert!(fault.reason.contains(word), "{}", fault.reason);
            }
        }
    }

    #[test]
    fn a13_input_at_path_cannot_escape_working_directory() {
        for bad in ["/etc", "../x", "a/../../b", "a\0b"] {
            let input = Input { name: "x".into(), at: bad.into(), ..Input::default() };
            let fault = at(&input).expect_err(bad);
            assert!(fault.reason.contains("input `x`"), "{}", fault.reason);
        }
        let input = Input { name: "data".into(), ..Input::default() };
        assert_eq!(at(&input).expect("fine").as_str(), "inputs/data");
    }
}
