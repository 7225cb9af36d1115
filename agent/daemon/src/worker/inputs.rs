//! Places a stage's inputs in its working directory: trees from the store, and host directories.
//!
//! An input has either a `root`, the digest of its tree, or a `mount`, its host path. `hub` is set
//! for a Hugging Face repository, and `version` for a dataset version that stays on its mount.

use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use runyard_blobs::cache::RECENT_USE_MS;
use runyard_blobs::{Downloader, RelPath, TreeListing};
use runyard_pipeline::{IncludeFilter, ReferenceSlot};
use runyard_proto::agent::{Input, OutputSpec, WorkerSpec};
use runyard_runtime::workspace::Workspace;
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName};

use super::input_plan::{PlannedInput, destination_of};
use super::large_inputs::TreePlacer;
use super::mount_checks::WorkerMount;
use super::{WorkerContext, WorkerHandle, examples, hub_cache, selected_uploads};
use crate::chosen_files::{MountContent, mount_content, no_data, require_data};
use crate::fault::WorkerFailure;
use crate::mounts::canonical_allowed_path;
use crate::stage_files::reject_symlink_in_path;
use crate::worker_blobs::{fetch_failure, parse_root_digest};
use crate::worker_layout;

/// The inputs placed in a workspace.
#[derive(Debug, Default)]
pub(super) struct PlacedInputs {
    /// Each input's name and absolute path.
    pub(super) inputs: Vec<(String, PathBuf)>,
    /// Read-only host mounts, as (host path, path that the stage sees).
    pub(super) mounts: Vec<(PathBuf, PathBuf)>,
    /// Lines for the start of the log.
    pub(super) notices: Vec<String>,
}

/// Fetches the listings of a worker's inputs, in the order of `spec.inputs`.
pub(super) async fn plan(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    spec: &WorkerSpec,
) -> Result<Vec<PlannedInput>, WorkerFailure> {
    let mut planned = Vec::new();
    for input in &spec.inputs {
        let tree = if input.mount.is_empty() {
            let mut tree = list(&ctx.blobs(job).downloader(&label_of(input)), input).await?;
            if selected_uploads::is_captured_version(spec, input) {
                selected_uploads::withhold(&mut tree, &job.workspace(&ctx.paths).work_dir())?;
            }
            job.fetch_counter.announce(tree.bytes());
            Some(tree)
        } else {
            reject_output_in_mount(input, &spec.outputs)?;
            check_chosen_mount(ctx, job, input).await?
        };
        planned.push(PlannedInput::new(input, tree)?);
    }
    Ok(planned)
}

/// Checks that a mount whose path a parameter chooses has data. Returns an empty tree to take the place
/// of an optional mount that does not exist.
async fn check_chosen_mount(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    input: &Input,
) -> Result<Option<TreeListing>, WorkerFailure> {
    if input.chosen_patterns.is_empty() {
        return Ok(None);
    }

    let (name, path) = (input.name.clone(), PathBuf::from(&input.mount));
    let (allowed, user) = (ctx.config.mounts.clone(), ctx.stage_user(job).cloned());
    let inspect = move || {
        let existing = path.ancestors().find(|it| it.exists()).unwrap_or(path.as_path());
        check_mount(&name, existing, &allowed).map(|_| mount_content(&path))
    };
    let inspected = blocking(move || match &user {
        Some(user) => user.with_fs_identity(inspect),
        None => Ok(inspect()),
    });
    let content = inspected.await?.map_err(|error| WorkerFailure::system_error_from(&error))??;

    let subject = format!("{}: `mount:{}`", label_of(input), input.mount);
    match (content, input.may_be_empty) {
        (MountContent::Present, _) | (MountContent::Empty, true) => Ok(None),
        (MountContent::Missing, true) => {
            let (dirs, files, links, nodes) = Default::default();
            Ok(Some(TreeListing { root: Digest::of(&[]), dirs, files, links, nodes }))
        }
        (MountContent::Missing, false) => Err(no_data(&format!("{subject} does not exist"))),
        (MountContent::Empty, false) => Err(no_data(&format!("{subject} has no data"))),
    }
}

/// Downloads an input of a waiting task into the cache. Returns `false` if there is no space for it.
pub(crate) async fn prefetch_input(
    ctx: &WorkerContext,
    project: &ProjectName,
    input: &Input,
) -> Result<bool, WorkerFailure> {
    let downloader =
        Downloader::new(ctx.client.remote_store(project)).with_cache(ctx.stores.files.clone());
    let tree = list(&downloader, input).await?;
    let used_before_ms = runyard_support::wall_ms().saturating_sub(RECENT_USE_MS);
    let fetched = downloader.prefetch(&tree, used_before_ms).await;
    fetched.map_err(|error| fetch_failure(&label_of(input), &error))
}

fn label_of(input: &Input) -> String {
    format!("input `{}`", input.name)
}

async fn list(downloader: &Downloader, input: &Input) -> Result<TreeListing, WorkerFailure> {
    let label = label_of(input);
    let listed = downloader.listing(parse_root_digest(&label, &input.root)?).await;
    included(listed.map_err(|error| fetch_failure(&label, &error))?, input)
}

/// Reduces an input's listing to the files that its `include` selects, and checks that there are any.
fn included(mut tree: TreeListing, input: &Input) -> Result<TreeListing, WorkerFailure> {
    let invalid =
        |reason: &str| WorkerFailure::user_failure(format!("input `{}`: {reason}", input.name));
    if !input.include.is_empty() {
        let filter = IncludeFilter::new(&input.include).map_err(|reason| invalid(&reason))?;
        tree.retain_files(|path| filter.matches(path));
    }
    if input.may_be_empty {
        return Ok(tree);
    }

    let files = tree.files.iter().map(|file| (file.path.as_str(), file.size));
    require_data(&label_of(input), &input.chosen_patterns, files)?;
    if tree.files.is_empty() && !input.include.is_empty() {
        return Err(invalid("`include` selects none of its files; check the patterns"));
    }
    Ok(tree)
}

/// Places all of a worker's inputs.
pub(super) async fn place(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    spec: &WorkerSpec,
    planned: Vec<PlannedInput>,
    workspace: &Workspace,
    placer: &mut TreePlacer<'_>,
) -> Result<PlacedInputs, WorkerFailure> {
    let mut placed = PlacedInputs::default();
    let root = job.folder(&ctx.paths).join(worker_layout::WORKSPACE_DIR);
    // Place outer inputs first, so that an inner one is checked against their symlinks.
    let mut inputs: Vec<_> = spec.inputs.iter().zip(planned).collect();
    inputs.sort_by_key(|(_, plan)| plan.path.as_ref().map(|path| path.components().count()));

    for (input, plan) in inputs {
        if is_missing_reference(spec, input).await {
            continue;
        }

        let path = match (&plan.tree, &plan.path) {
            (Some(tree), _) if placer.omits(&plan.name, tree).await? => continue,
            (Some(tree), Some(destination)) => {
                fetch(placer, &plan, tree, destination, &workspace.work_dir()).await?
            }
            _ => Box::pin(mount(ctx, job, input, workspace, placer, &mut placed)).await?,
        };

        if let Some(hub) = input.hub.clone() {
            let (root, files) = (root.clone(), plan.files(&workspace.work_dir()));
            blocking(move || hub_cache::link_snapshot(&root, &hub, &files)).await??;
        }

        // For the outputs of a matrix, the stage gets the one directory that they share.
        let entry = (
            plan.name,
            plan.shared_folder
                .map_or(path, |shared_folder| workspace.work_dir().join(shared_folder.as_str())),
        );
        if !placed.inputs.contains(&entry) {
            placed.inputs.push(entry);
        }
    }

    // A mount without `at` is not in the working directory, where the examples' rows name their files.
    for input in spec.inputs.iter().filter(|it| !it.mount.is_empty() && it.at.is_empty()) {
        let (place, work) = (destination_of(input)?, workspace.work_dir());
        if examples::may_name(spec, place.as_str())
            && reject_symlink_in_path(&input.name, &place, &work).is_ok()
            && let Some((_, path)) = placed.inputs.iter().find(|(name, _)| *name == input.name)
        {
            // The input's variable keeps the host path. Files that are already at the place stay.
            let link = work.join(place.as_str());
            let _ = fs_err::create_dir_all(link.with_file_name(""))
                .and_then(|()| fs_err::os::unix::fs::symlink(path, &link));
        }
    }

    hub_cache::write_refs(&root, &spec.inputs)?;
    Ok(placed)
}

/// Returns whether `input` is the mount of a `drift` check's reference, and its directory is gone. The
/// check stage then decides whether that is a failure.
async fn is_missing_reference(spec: &WorkerSpec, input: &Input) -> bool {
    let is_reference = !spec.preparation.is_empty() && ReferenceSlot::is_files_input(&input.name);
    if !is_reference || input.mount.is_empty() {
        return false;
    }

    let path = PathBuf::from(&input.mount);
    matches!(blocking(move || path.try_exists()).await, Ok(Ok(false)))
}

/// Downloads an input's tree and returns its absolute path.
async fn fetch(
    placer: &mut TreePlacer<'_>,
    plan: &PlannedInput,
    tree: &TreeListing,
    destination: &RelPath,
    work: &Path,
) -> Result<PathBuf, WorkerFailure> {
    let label = format!("input `{}`", plan.name);
    reject_symlink_in_path(&plan.name, destination, work)?;
    let (folder, path) = (work.join(plan.folder.as_str()), work.join(destination.as_str()));
    if plan.renamed_from.is_some() {
        // It replaces the file of an outer input. Usually there is none.
        let _ = std::fs::remove_file(&path);
    }

    placer.place(&label, tree, &folder).await.map(|()| path)
}

/// Provides a host directory or file from under an allowed directory, without copying it, and adds it to
/// `placed`. Returns the path that the stage sees: a symlink, which the shim replaces with a read-only
/// mount where it can.
async fn mount(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    input: &Input,
    workspace: &Workspace,
    placer: &TreePlacer<'_>,
    placed: &mut PlacedInputs,
) -> Result<PathBuf, WorkerFailure> {
    let name = input.name.clone();
    let host_path = PathBuf::from(&input.mount);
    let allowed = ctx.config.mounts.clone();
    let user = ctx.stage_user(job).cloned();
    let is_container = !job.spec().image.is_empty();

    // `at` is the input's path in the working directory. Without it, the stage gets the host path.
    let link = if input.at.is_empty() {
        None
    } else {
        let destination = destination_of(input)?;
        reject_symlink_in_path(&name, &destination, &workspace.work_dir())?;
        Some(workspace.work_dir().join(destination.as_str()))
    };
    if !ctx.host.isolation.read_only_mounts {
        let path = &input.mount;
        tracing::warn!(
            input = name,
            path,
            "read-only mounts are unavailable; the stage can write to this input"
        );
    }

    let check_access = move || {
        let check = || check_mount(&name, &host_path, &allowed);
        // A file server may deny root but allow the stage user.
        match &user {
            Some(user) => user
                .with_fs_identity(|| {
                    let canonical = check()?;
                    // A container may run as root, which the kernel would not refuse.
                    if is_container && is_access_denied(&canonical) {
                        return Err(WorkerFailure::user_failure(format!(
                            "input `{name}`: the stage user `{}` may not read `mount:{}`; give that user access",
                            user.name,
                            host_path.display()
                        )));
                    }
                    Ok(canonical)
                })
                .map_err(|error| WorkerFailure::system_error(error.to_string()))?,
            None => check(),
        }
    };
    let mut source = blocking(check_access).await??;

    let checked = WorkerMount::open(ctx, job, input).await?;
    let _scan_has_own_timeout = job.stall_timer.pause();
    checked.check_version_unchanged().await?;
    if let Some(view) = checked.listed_view(&source, placer, &mut placed.notices).await? {
        if input.uses_symlinks {
            placed.mounts.push((source.clone(), source));
        }
        source = view;
    }

    if let Some(link) = &link {
        let link_error = |error: std::io::Error| {
            WorkerFailure::system_error(format!("input `{}`: {error}", input.name))
        };
        if let Some(parent) = link.parent() {
            fs_err::create_dir_all(parent).map_err(link_error)?;
        }
        fs_err::os::unix::fs::symlink(&source, link).map_err(link_error)?;
    }
    let path = link.unwrap_or_else(|| source.clone());
    placed.mounts.push((source, path.clone()));
    Ok(path)
}

/// Rejects an output path inside a mount: the stage cannot write there, and the host's files there
/// are not the stage's output.
fn reject_output_in_mount(input: &Input, outputs: &[OutputSpec]) -> Result<(), WorkerFailure> {
    if input.at.is_empty() {
        return Ok(());
    }

    let destination = destination_of(input)?;
    for output in outputs {
        let path = RelPath::parse(&output.path);
        // An invalid path is rejected later, when the outputs are collected.
        if path.is_ok_and(|path| Path::new(path.as_str()).starts_with(destination.as_str())) {
            return Err(WorkerFailure::user_failure(format!(
                "output `{}`: `{}` is inside `{}`, where input `{}` provides `mount:{}` read-only; change \
                 one of the two paths",
                output.name,
                output.path,
                destination.as_str(),
                input.name,
                input.mount
            )));
        }
    }
    Ok(())
}

fn check_mount(
    name: &str,
    host_path: &Path,
    allowed: &[PathBuf],
) -> Result<PathBuf, WorkerFailure> {
    canonical_allowed_path(host_path, allowed)
        .map_err(|reason| WorkerFailure::system_error(format!("input `{name}`: {reason}")))
}

/// Returns whether this thread may not read a file, or not both list and enter a directory.
fn is_access_denied(path: &Path) -> bool {
    let path = if path.is_dir() { path.join(".") } else { path.to_owned() };
    // Opening a named pipe would block.
    let opened = std::fs::File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path);
    opened.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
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
            let fault = destination_of(&input).expect_err(bad);
            assert!(fault.reason.contains("input `x`"), "{}", fault.reason);
        }
        let input = Input { name: "data".into(), ..Input::default() };
        assert_eq!(destination_of(&input).expect("fine").as_str(), "inputs/data");
    }
}
