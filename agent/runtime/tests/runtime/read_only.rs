//! Tests read-only mounts of host paths, where namespaces are available.

use std::path::{Path, PathBuf};

use crate::common::{LONG, Yard, await_output, ended, kill9, text, until};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use runyard_runtime::workspace::Workspace;
use runyard_runtime::{Isolation, IsolationMode, WorkerDirState, WorkerSpec};
use runyard_testkit::{scaled_timeout, skip};

/// A host directory and a workspace with a symlink to it, as an agent prepares them.
struct Host {
    space: Workspace,
    data: PathBuf,
    file: PathBuf,
}

impl Host {
    fn new(yard: &Yard, name: &str) -> Self {
        let root = yard.path().canonicalize().expect("real").join(name);
        let (data, file) = (root.join("nas/data"), root.join("nas/one.csv"));
        std::fs::create_dir_all(data.join("sub")).expect("made");
        std::fs::write(data.join("x"), "host\n").expect("written");
        std::fs::write(&file, "1,2\n").expect("written");
        let space = Workspace::create(&root.join("space")).expect("made");
        std::os::unix::fs::symlink(&data, space.work_dir().join("data")).expect("linked");
        Self { space, data, file }
    }

    fn spec(&self, yard: &Yard, isolate: IsolationMode, script: &str) -> WorkerSpec {
        let place = self.space.work_dir().join("data");
        WorkerSpec {
            cwd: self.space.work_dir(),
            isolation: isolate,
            // Keep the symlink's target visible, as an agent does.
            preserved_paths: vec![self.data.clone()],
            read_only_mounts: vec![(self.data.clone(), place)],
            ..yard.script(script)
        }
    }

    fn is_intact(&self) {
        assert_eq!(std::fs::read(self.data.join("x")).expect("it is there"), b"host\n");
        assert_eq!(std::fs::read(&self.file).expect("it is there"), b"1,2\n");
        let mut names: Vec<_> = std::fs::read_dir(&self.data)
            .expect("listed")
            .map(|one| one.expect("an entry").file_name())
            .collect();
        names.sort();
        assert_eq!(names, ["sub", "x"]);
    }
}

fn has(words: &str) -> bool {
    words.split(' ').any(|word| word == "read-only-mounts")
}

/// A script that tries every way to modify the mount. Each must fail with EROFS.
const CHANGES: &str = r#"
import errno, os, sys
d = sys.argv[1]
ways = [
    lambda: open(d + "/x", "w"), lambda: open(d + "/x", "a"), lambda: open(d + "/new", "w"),
    lambda: os.unlink(d + "/x"), lambda: os.rename(d + "/x", d + "/y"), lambda: os.mkdir(d + "/m"),
    lambda: os.rmdir(d + "/sub"), lambda: os.chmod(d + "/x", 0o600), lambda: os.utime(d + "/x", (1, 1)),
    lambda: os.symlink("a", d + "/l"), lambda: os.truncate(d + "/x", 0),
]
for n, way in enumerate(ways):
    try:
        way()
        print(n, "done")
    except OSError as e:
        if e.errno != errno.EROFS:
            print(n, e)
print("tried", len(ways))
"#;

#[test]
fn a_stage_reads_a_mount_and_changes_nothing_in_it() {
    let yard = Yard::new();
    std::fs::write(yard.path().join("changes.py"), CHANGES).expect("written");
    for (n, (isolate, private)) in [
        (IsolationMode::Auto, false),
        (IsolationMode::Auto, true),
        (IsolationMode::User, false),
        (IsolationMode::User, true),
    ]
    .into_iter()
    .enumerate()
    {
        let host = Host::new(&yard, &n.to_string());
        let changes = yard.path().join("changes.py");
        let script = format!(
            "exec 2>&1; cat data/x one.csv {}; python3 {c} data; echo z >one.csv || echo no; echo out >own; cat own",
            host.file.display(),
            c = changes.display()
        );
        let mut spec = host.spec(&yard, isolate, &script);
        // A path that is mounted elsewhere need not stay visible at its own location, because it is
        // opened beforehand.
        spec.preserved_paths = vec![changes, host.file.clone()];
        // Mount a file both at a new mount point and over its own host path.
        let own = host.space.work_dir().join("one.csv");
        spec.read_only_mounts
            .extend([(host.file.clone(), own), (host.file.clone(), host.file.clone())]);
        spec.tmp = private.then(|| host.space.tmp());
        spec.private_shm = private;
        let (worker, status) = yard.run(&spec);
        if !status.isolation_report.contains("mount-namespace") {
            skip(format!("read-only mounts at {isolate:?}: {}", status.isolation_report));
            continue;
        }
        assert!(has(&status.isolation_report), "{}", status.isolation_report);
        let seen = text(&worker);
        let lines: Vec<&str> = seen.lines().filter(|line| !line.contains("Read-only")).collect();
        let expected = ["host", "1,2", "1,2", "tried 11", "no", "out"];
        assert_eq!(lines, expected, "{isolate:?} {private} {seen}");
        host.is_intact();
        // From outside, the mount point is an empty directory, so nothing in the mount is collected
        // or removed.
        assert_eq!(names(&host.space.work_dir()), ["data", "one.csv", "own"]);
        assert_eq!(names(&host.space.work_dir().join("data")), [""; 0]);
        host.space.remove().expect("removed");
        host.is_intact();
    }
}

fn names(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).expect("listed");
    let name = |entry: std::io::Result<std::fs::DirEntry>| {
        entry.expect("an entry").file_name().to_string_lossy().into_owned()
    };
    let mut names: Vec<String> = entries.map(name).collect();
    names.sort();
    names
}

/// A file system that stays mounted on the host until this value is dropped.
struct Disk(PathBuf);

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

#[test]
fn nested_mounts_are_read_only_too() {
    if !nix::unistd::Uid::effective().is_root() {
        return skip("a mount below a mount: only root can mount a tmpfs");
    }
    let yard = Yard::new();
    for (name, isolate) in [("root", IsolationMode::Auto), ("user", IsolationMode::User)] {
        let host = Host::new(&yard, name);
        let below = host.data.join("sub");
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        if let Err(e) = mount(Some("x"), &below, Some("tmpfs"), flags, Some("size=1m")) {
            return skip(format!("a mount below a mount: no tmpfs here: {e}"));
        }
        let _disk = Disk(below.clone());
        std::fs::write(below.join("deep"), "deep\n").expect("written");
        let mut spec = host.spec(
            &yard,
            isolate,
            "exec 2>&1; cat data/sub/deep; touch data/sub/new || echo no; grep ' [^ ]*/work/data/sub ' /proc/self/mountinfo",
        );
        spec.tmp = Some(host.space.tmp());
        let (worker, status) = yard.run(&spec);
        if !status.isolation_report.contains("mount-namespace") {
            skip(format!("a mount below a mount at {isolate:?}: {}", status.isolation_report));
            continue;
        }
        assert!(has(&status.isolation_report), "{}", status.isolation_report);
        let seen = text(&worker);
        assert!(seen.starts_with("deep\n") && seen.contains("Read-only file system"), "{seen}");
        assert!(seen.contains(" ro,nosuid,nodev,noexec"), "{seen}");
        assert!(std::fs::write(below.join("hosts"), "x").is_ok(), "the host's own is writable");
        assert!(!below.join("new").exists());
        host.space.remove().expect("removed");
        assert_eq!(std::fs::read(below.join("deep")).expect("there"), b"deep\n");
    }
}

#[test]
fn f25_workspace_removal_after_killed_shim_keeps_mounted_host_files() {
    let yard = Yard::new();
    for (name, isolate) in [("auto", IsolationMode::Auto), ("none", IsolationMode::None)] {
        let host = Host::new(&yard, name);
        let worker = yard.start(&host.spec(&yard, isolate, "cat data/x; sleep 300"));
        await_output(&worker, "host\n");
        // Removing the workspace leaves the host's files alone even while the stage is running with
        // the mount.
        if isolate == IsolationMode::Auto {
            host.space.remove().expect("removed");
            host.is_intact();
        }
        kill9(worker.shim_pid().expect("readable").expect("a shim"));
        until("the lock to fall", || !worker.is_alive().expect("looked"));
        assert_eq!(worker.state().expect("a state"), WorkerDirState::Lost { rebooted: false });
        let left = worker.kill_leftovers(scaled_timeout(LONG)).expect("cleaned");
        assert!(left.is_empty(), "leaked {left:?}");
        worker.remove().expect("removed");
        host.space.remove().expect("removed");
        host.is_intact();
        assert!(!is_mounted(&host.space.work_dir()), "a mount is left on the host");
    }
}

fn is_mounted(below: &Path) -> bool {
    let table = std::fs::read_to_string("/proc/self/mountinfo").expect("readable");
    table.contains(&*below.to_string_lossy())
}

#[test]
fn mount_without_namespaces_stays_a_symlink_and_is_not_reported_read_only() {
    let yard = Yard::new();
    let host = Host::new(&yard, "host");
    let worker = yard.start(&host.spec(&yard, IsolationMode::None, "cat data/x"));
    let status = ended(&worker);
    assert!(!status.isolation_report.contains("read-only-mounts"), "{}", status.isolation_report);
    assert_eq!(text(&worker), "host\n");
    let link = std::fs::read_link(host.space.work_dir().join("data")).expect("the link");
    assert_eq!(link, host.data);
    host.space.remove().expect("removed");
    host.is_intact();
}

#[test]
fn isolation_probe_matches_worker_read_only_mounts() {
    let yard = Yard::new();
    let host = Host::new(&yard, "host");
    let got = Isolation::probe(&yard.launcher, yard.path()).expect("probed");
    let (_, status) = yard.run(&host.spec(&yard, IsolationMode::Auto, "true"));
    assert_eq!(got.read_only_mounts, has(&status.isolation_report), "{}", status.isolation_report);
    let said = got.missing_features.iter().any(|one| one.starts_with("read-only mounts: "));
    assert_eq!(said, !got.read_only_mounts, "{:?}", got.missing_features);
}
