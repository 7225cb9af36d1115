//! Determines the data that a worker has read outside its workspace, and fingerprints it.

mod data_rule;
mod named_paths;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use runyard_runtime::{ExitStatus, HostReads};
use runyard_transport::task::blocking;
use runyard_types::{Digest, OpenedFiles, TaskReads};
use tokio::time::{Instant, timeout_at};

use self::data_rule::{DataRule, is_system, system_folders};
use crate::mounts::{ScanTarget, scan, swapped_ms};
use crate::worker::read_observer::source_of;
use crate::worker::{WorkerContext, WorkerHandle};

/// Maximum number of paths of one worker. More are replaced by their common folders.
const PATHS_MAX: usize = 64;
/// A named path may be on a dead file server.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
/// All scans of a worker together may take as long as it ran, within these bounds.
const SCANS_MS_MIN: u64 = 10_000;
const SCANS_MS_MAX: u64 = 120_000;

/// Returns whether `part` can read undeclared data that matters. A container sees only its mounts.
fn is_watched(part: &WorkerHandle) -> bool {
    let spec = part.spec();
    super::is_observed(part) && spec.image.is_empty() && spec.shell_host.is_none()
}

/// Returns the `watch_host_except` of the shim of `part`.
pub(in crate::worker) fn watch_except(ctx: &WorkerContext, part: &WorkerHandle) -> Vec<PathBuf> {
    if is_watched(part) { system_folders(&ctx.paths.root) } else { Vec::new() }
}

/// Returns the [`TaskReads::host`] of a finished worker and its server, which have opened `snapshots`.
pub(super) async fn fingerprints(
    ctx: &Arc<WorkerContext>,
    worker: &Arc<WorkerHandle>,
    snapshots: &TaskReads,
) -> BTreeMap<String, Option<Digest>> {
    let mut host = BTreeMap::new();
    // An attempt without an exit status has failed, and the next one reads its data again.
    let Ok(Some(status)) = worker.read_exit_status(&ctx.paths) else { return host };
    let has_read_nothing =
        !is_watched(worker) || HostReads::is_empty(&worker.shim_path(&ctx.paths), &status);
    if has_read_nothing && worker.server.is_none() {
        return host;
    }

    let (task_ctx, handle) = (ctx.clone(), worker.clone());
    let opened = [snapshots.files.clone(), snapshots.server_files.clone()];
    let search = blocking(move || {
        let parts = handle.with_server().zip(opened).filter(|(part, _)| is_watched(part));
        let found = parts.filter_map(|(part, opened)| find(&task_ctx, part, opened.as_ref()));
        found.flatten().collect::<BTreeSet<PathBuf>>()
    });
    let paths = match tokio::time::timeout(SEARCH_TIMEOUT, search).await {
        Ok(Ok(paths)) if paths.len() <= PATHS_MAX => paths,
        _ => return BTreeMap::from([("/".to_owned(), None)]),
    };

    let ran_ms = status.ended_ms.saturating_sub(status.started_ms);
    let deadline = Instant::now() + Duration::from_millis(ran_ms.clamp(SCANS_MS_MIN, SCANS_MS_MAX));
    for path in paths {
        let name = path.to_string_lossy().into_owned();
        let user = ctx.stage_user(worker).cloned();
        let target =
            ScanTarget { path, hashes_content: false, user, listed: None, is_host_data: true };
        let scanning = Box::pin(timeout_at(deadline, scan(&ctx.mount_scanner, &target)));
        let found = worker.skip_optional_steps.run_until_cancelled(scanning).await;
        let found = found
            .and_then(|found| found.ok()?.ok())
            .filter(|found| found.changed_ms.is_some_and(|changed| changed <= status.started_ms));
        host.insert(name, found.map(|found| found.digest));
    }
    host
}

/// Returns the paths of the data that `part` has read, if it has run. Blocks.
fn find(
    ctx: &WorkerContext,
    part: &WorkerHandle,
    opened: Option<&OpenedFiles>,
) -> Option<BTreeSet<PathBuf>> {
    let status = part.read_exit_status(&ctx.paths).ok()??;
    let seen = HostReads::load(&part.shim_path(&ctx.paths), &status);
    let mut names = named_paths::find(&part.spec(), &part.workspace(&ctx.paths).work_dir(), opened);
    let system = system_folders(&ctx.paths.root);
    names.retain(|name| !is_system(&system, name));
    if names.is_empty() && seen.files.is_empty() && seen.folders.is_empty() {
        return None;
    }

    let shim = part.open_shim_dir(&ctx.paths).ok()??.spec().ok()?;
    let home = shim.env.iter().rfind(|(name, _)| name == "HOME");
    let home = home.map_or(Path::new("/root"), |(_, home)| Path::new(home));
    let expand = |name: PathBuf| match name.strip_prefix("~") {
        Ok(rest) => home.join(rest),
        Err(_) => name,
    };
    let names: Vec<PathBuf> = names.into_iter().map(expand).collect();

    let search = || {
        let mut rule = DataRule::new(&ctx.paths.root, &shim, home);
        let paths = select(&mut rule, &seen, &names, &status);
        fold(&mut rule, paths)
    };
    // The stage must learn nothing about paths that its user cannot see.
    match ctx.stage_user(part) {
        Some(user) => user.with_fs_identity(search).ok(),
        None => Some(search()),
    }
}

/// Returns the data among the paths that were `seen`, and among the `names` where nothing could be seen.
fn select(
    rule: &mut DataRule,
    seen: &HostReads,
    names: &[PathBuf],
    status: &ExitStatus,
) -> BTreeSet<PathBuf> {
    let started = UNIX_EPOCH + Duration::from_millis(status.started_ms + 1);
    let mut data = seen.files.clone();
    // A home is no data as a whole, so each of its files stands for those that were not reported.
    for folder in HostReads::full_folders(&seen.files) {
        if !rule.is_data(folder) {
            let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
            data.extend(entries.map(|entry| entry.path()).filter(|path| path.is_file()));
        }
    }

    // Where writes went unreported, the stage's own files are those that it changed or removed.
    let filled = HostReads::full_folders(&seen.written);
    let is_old = |entry: std::fs::Metadata| {
        let changed = Duration::from_secs(entry.ctime().unsigned_abs())
            + Duration::from_nanos(entry.ctime_nsec().unsigned_abs());
        UNIX_EPOCH.checked_add(changed).is_some_and(|changed| changed < started)
    };
    let is_written = |file: &PathBuf| {
        let is_in_filled = file.parent().is_some_and(|folder| filled.contains(folder));
        seen.written.contains(file) || (is_in_filled && !file.metadata().is_ok_and(is_old))
    };
    data.retain(|file| rule.is_data(file) && !is_written(file));

    let is_input = |folder: &&PathBuf| {
        let is_output =
            below(&seen.written, folder).next().is_some() && below(&data, folder).next().is_none();
        // Python lists the root of an editable install in each search for a module.
        let is_only_searched =
            ["pyproject.toml", "setup.py"].iter().any(|name| folder.join(name).exists());
        !is_output && !is_only_searched && rule.is_data(folder) && folder.is_dir()
    };
    let folders: Vec<PathBuf> = seen.folders.iter().filter(is_input).cloned().collect();
    data = data.into_iter().chain(folders).map(source_of).collect();

    for name in names {
        let (Ok(real), Ok(entry)) = (name.canonicalize(), name.metadata()) else { continue };
        let is_swapped = swapped_ms(name) > status.started_ms;
        // Reads through a link were seen under its earlier target, unless it leads to the stage's own files.
        let is_relinked =
            is_swapped && real != *name && below(&seen.written, &real).next().is_none();
        if is_relinked || seen.unwatched.iter().any(|folder| real.starts_with(folder)) {
            // A new folder is the stage's own. A new file may have replaced the one that it read.
            let is_new = !is_swapped && entry.created().is_ok_and(|created| created >= started);
            if (entry.is_file() || (entry.is_dir() && !is_new)) && rule.is_data(&real) {
                data.insert(name.clone());
            }
        } else if real != *name {
            // A link such as `latest` can get another target, so the path must lead through it.
            let linked: Vec<PathBuf> = below(&data, &real).cloned().collect();
            for path in linked {
                data.remove(&path);
                let rest = path.components().skip(real.components().count());
                data.insert(name.components().chain(rest).collect());
            }
        }
    }
    data
}

/// Returns the `paths` that are `folder` or in it.
fn below<'a>(paths: &'a BTreeSet<PathBuf>, folder: &'a Path) -> impl Iterator<Item = &'a PathBuf> {
    paths.range(folder.to_owned()..).take_while(move |path| path.starts_with(folder))
}

/// Leaves out the paths in other ones. While too many remain, replaces them by the deepest common folders.
fn fold(rule: &mut DataRule, mut paths: BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    let mut depth = paths.iter().map(|path| path.components().count()).max().unwrap_or(0);
    loop {
        let is_outermost = |path: &&PathBuf| !path.ancestors().skip(1).any(|it| paths.contains(it));
        paths = paths.iter().filter(is_outermost).cloned().collect();
        if paths.len() <= PATHS_MAX || depth <= 2 {
            return paths;
        }

        depth -= 1;
        let mut folders: BTreeSet<PathBuf> =
            paths.iter().map(|path| path.components().take(depth).collect()).collect();
        folders.retain(|folder| below(&paths, folder).nth(1).is_some() && rule.is_data(folder));
        paths.extend(folders);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_what_was_read_or_named_but_not_written_or_installed() {
        let home = tempfile::tempdir().expect("a folder");
        let home = home.path().canonicalize().expect("it is there");
        let paths = |names: &str| -> BTreeSet<PathBuf> {
            names.split(' ').map(|name| home.join(name)).collect()
        };
        for file in paths("v1/x.csv images/a.jpg out/log env/bin/python3 env/lib/a.py nfs/y.csv") {
            fs_err::create_dir_all(file.parent().expect("a parent")).expect("made");
            fs_err::write(file, "1").expect("written");
        }
        std::os::unix::fs::symlink("v1", home.join("latest")).expect("linked");

        let seen = HostReads {
            files: paths("v1/x.csv images/a.jpg out/log env/lib/a.py"),
            folders: paths("images out"),
            written: paths("out/log"),
            unwatched: vec![home.join("nfs")],
        };
        let names: Vec<PathBuf> = paths("latest out nfs/y.csv nfs/missing").into_iter().collect();
        let status = ExitStatus { started_ms: runyard_support::wall_ms(), ..ExitStatus::default() };
        let mut rule = DataRule::for_home(&home);
        let data = select(&mut rule, &seen, &names, &status);
        assert_eq!(fold(&mut rule, data), paths("images latest/x.csv nfs/y.csv"));

        let classes = (0..100).map(|class| home.join(format!("set/train/{class}/a.jpg")));
        let many = classes.chain(paths("other/deep/er/x.csv")).collect();
        assert_eq!(fold(&mut rule, many), paths("set/train other/deep/er/x.csv"));
    }

    #[test]
    fn folder_that_was_swapped_during_the_task_counts_as_changed() {
        let home = tempfile::tempdir().expect("a folder");
        let home = home.path().canonicalize().expect("it is there");
        let [renamed, link] = ["data", "latest"].map(|name| home.join(name));
        let started_ms = runyard_support::wall_ms() - 60_000;
        for folder in ["new/train", "v2"] {
            fs_err::create_dir_all(home.join(folder)).expect("made");
        }
        let new = std::fs::File::open(home.join("new")).expect("opened");
        new.set_modified(UNIX_EPOCH).expect("set");
        fs_err::rename(home.join("new"), &renamed).expect("renamed");
        std::os::unix::fs::symlink("v2", &link).expect("linked");
        assert!(swapped_ms(&renamed.join("train")) > started_ms);

        let status = ExitStatus { started_ms, ..ExitStatus::default() };
        let names = [renamed, link];
        for (unwatched, expected) in [(vec![home.clone()], &names[..]), (Vec::new(), &names[1..])] {
            let seen = HostReads { unwatched, ..HostReads::default() };
            let data = select(&mut DataRule::for_home(&home), &seen, &names, &status);
            assert_eq!(Vec::from_iter(data), expected);
        }
        std::os::unix::fs::symlink("loop", home.join("loop")).expect("linked");
        assert_eq!(swapped_ms(&home.join("loop")), 0);
    }

    #[test]
    fn unreported_files_count_in_a_home_but_not_where_the_stage_wrote_or_python_searched() {
        let home = tempfile::tempdir().expect("a folder");
        let home = home.path().canonicalize().expect("it is there");
        let numbered = |folder: &Path, count: usize| -> BTreeSet<PathBuf> {
            (0..count).map(|number| folder.join(number.to_string())).collect()
        };
        let (unpacked, project) = (home.join("unpacked"), home.join("project"));
        for folder in [&unpacked, &project] {
            fs_err::create_dir(folder).expect("made");
        }
        fs_err::write(project.join("pyproject.toml"), "").expect("written");
        for file in numbered(&home, 40).union(&numbered(&unpacked, 40)) {
            fs_err::write(file, "1").expect("written");
        }

        let seen = HostReads {
            files: &numbered(&home, 32) | &numbered(&unpacked, 50),
            folders: [home.clone(), unpacked.clone(), project].into(),
            written: numbered(&unpacked, 32),
            unwatched: Vec::new(),
        };
        let data = select(&mut DataRule::for_home(&home), &seen, &[], &ExitStatus::default());
        assert_eq!(data, numbered(&home, 40));
    }
}
