//! Tests Python environments, built offline from locally generated wheels.

use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;

use crate::common::until;
use runyard_runtime::Account;
use runyard_runtime::environment::{
    CacheScope, EnvironmentCache, EnvironmentError, EnvironmentSpec,
};
use runyard_testkit::{AllowedSkip, python3, skip, skip_allowed};

/// Writes a wheel without dependencies, whose only module defines `WORD`.
fn wheel(dir: &Path) {
    const SCRIPT: &str = r#"
import sys, zipfile
name = sys.argv[1] + "/yardling-1.0-py3-none-any.whl"
info = "yardling-1.0.dist-info/"
with zipfile.ZipFile(name, "w") as z:
    z.writestr("yardling.py", "WORD = 'hello'\n")
    z.writestr(info + "METADATA", "Metadata-Version: 2.1\nName: yardling\nVersion: 1.0\n")
    z.writestr(info + "WHEEL", "Wheel-Version: 1.0\nGenerator: t\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
    z.writestr(info + "RECORD", "")
"#;
    let status = Command::new(python3()).args(["-c", SCRIPT]).arg(dir).status().expect("python3");
    assert!(status.success());
}

fn requirements(dir: &Path, text: &str) -> EnvironmentSpec {
    let text = format!("--no-index\n--find-links {}\n{text}\n", dir.display());
    EnvironmentSpec { requirements: text, ..EnvironmentSpec::default() }
}

#[test]
fn environment_is_built_once_shared_pinned_and_evicted() {
    let root = tempfile::tempdir().expect("a folder");
    wheel(root.path());
    let cache = EnvironmentCache::new(root.path().join("cache"));
    let spec = requirements(root.path(), "yardling==1.0");
    let builds = std::sync::atomic::AtomicU32::new(0);
    let built: Vec<_> = std::thread::scope(|scope| {
        let one = || {
            let mut said = String::new();
            let built = cache.get_or_build(&spec, |line| {
                said.push_str(line);
                said.push('\n');
                ControlFlow::Continue(())
            });
            let built = built.expect("built");
            if !built.cached {
                builds.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                assert!(said.contains("yardling"), "the build's log: {said}");
            }
            built
        };
        let threads: Vec<_> = (0..3).map(|_| scope.spawn(one)).collect();
        threads.into_iter().map(|t| t.join().expect("no panic")).collect()
    });
    assert_eq!(builds.into_inner(), 1, "built more than once");
    let env = &built[0];
    let script = "import yardling, sys; print(yardling.WORD, sys.prefix, yardling.__cached__)";
    let out =
        Command::new(env.path.join("bin/python")).args(["-c", script]).output().expect("runs");
    let out = String::from_utf8(out.stdout).expect("text");
    let words: Vec<&str> = out.split_whitespace().collect();
    assert_eq!(words[..2], ["hello", &*env.path.to_string_lossy()]);
    assert!(Path::new(words[2]).exists(), "not byte-compiled: {out}");

    let kept = cache.evict(0);
    assert!(kept.keys.is_empty() && kept.remaining_bytes > 10_000, "a pinned one went: {kept:?}");
    let key = env.key.clone();
    drop(built);
    // A child that another test is just starting shares our locks until it calls exec.
    let mut gone = Vec::new();
    until("the last pin to go", || {
        let evicted = cache.evict(0);
        gone.extend(evicted.keys);
        evicted.remaining_bytes == 0
    });
    assert_eq!(gone, [key]);
    assert!(!cache.get_or_build(&spec, |_| ControlFlow::Continue(())).expect("built again").cached);
}

#[test]
fn failed_environment_build_reports_output_tail_and_cleans_up() {
    let root = tempfile::tempdir().expect("a folder");
    let cache = EnvironmentCache::new(root.path().join("cache"));
    let spec = requirements(root.path(), "no-such-package==9");
    let error =
        cache.get_or_build(&spec, |_| ControlFlow::Continue(())).expect_err("no such package");
    let said = error.to_string();
    assert!(
        said.contains("no-such-package") && said.contains("install -r requirements.txt"),
        "{said}"
    );
    let left = std::fs::read_dir(root.path().join("cache")).expect("listed").flatten();
    assert_eq!(left.filter(|e| e.path().is_dir()).count(), 0, "half an environment was left");
}

/// Creates a source package whose build records its OOM score adjustment, and then waits until the
/// file `over` appears or `dir` is removed.
fn slow(dir: &Path) -> EnvironmentSpec {
    let package = dir.join("slow");
    std::fs::create_dir(&package).expect("made");
    let project =
        "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n";
    std::fs::write(package.join("pyproject.toml"), project).expect("written");
    let backend = format!(
        "import pathlib, time\n\
         dir = pathlib.Path(r'{}')\n\
         (dir / 'begun').write_text(pathlib.Path('/proc/self/oom_score_adj').read_text())\n\
         while dir.exists() and not (dir / 'over').exists():\n    time.sleep(0.05)\n",
        dir.display()
    );
    std::fs::write(package.join("backend.py"), backend).expect("written");
    requirements(dir, &package.display().to_string())
}

/// Waits until no process has `dir` in its command line.
fn await_end_of_builds(dir: &Path) {
    let folder = dir.display().to_string();
    let ours = |entry: &std::fs::DirEntry| {
        std::fs::read(entry.path().join("cmdline"))
            .is_ok_and(|line| String::from_utf8_lossy(&line).contains(&folder))
    };
    until("the processes of the build to end", || {
        !std::fs::read_dir("/proc").expect("listed").flatten().any(|entry| ours(&entry))
    });
}

#[test]
fn cancelling_silent_environment_build_kills_its_processes() {
    let root = tempfile::tempdir().expect("a folder");
    let (cache, spec) = (EnvironmentCache::new(root.path().join("cache")), slow(root.path()));
    let begun = root.path().join("begun");
    let mut said = String::new();
    let error = cache.get_or_build(&spec, |line| {
        said.push_str(line);
        if begun.exists() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    assert!(matches!(error, Err(EnvironmentError::Cancelled { .. })), "{error:?}\n{said}");
    // Unless they were killed, the build's processes would wait forever.
    await_end_of_builds(root.path());
}

#[test]
fn f24_environment_is_not_rebuilt_concurrently_with_killed_agents_build() {
    let root = tempfile::tempdir().expect("a folder");
    let (cache, spec) = (root.path().join("cache"), slow(root.path()));
    let begun = root.path().join("begun");
    // This branch runs when the test re-executes itself as the agent to be killed.
    if let Some(dir) = std::env::var_os("KILLED_BUILDER") {
        let dir = Path::new(&dir);
        let text = std::fs::read_to_string(dir.join("requirements")).expect("the spec");
        let spec = EnvironmentSpec { requirements: text, ..EnvironmentSpec::default() };
        let _ = EnvironmentCache::new(dir.join("cache"))
            .get_or_build(&spec, |_| ControlFlow::Continue(()));
        return;
    }
    std::fs::write(root.path().join("requirements"), &spec.requirements).expect("written");
    let mut builder = Command::new(std::env::current_exe().expect("this test"))
        .args(["--exact", &runyard_testkit::test_name()])
        .env("KILLED_BUILDER", root.path())
        .stdout(std::process::Stdio::null())
        .spawn()
        .expect("started");
    until("the build to begin", || begun.exists());
    builder.kill().expect("killed");
    builder.wait().expect("gone");
    let half = std::fs::read_dir(&cache).expect("listed").flatten().map(|e| e.path());
    let half =
        half.into_iter().find(|path| path.extension().is_none()).expect("half an environment");
    let made = || half.join("pyvenv.cfg").metadata().and_then(|file| file.modified()).ok();
    let (before, mut waited) = (made(), 0);
    assert!(before.is_some(), "the first build made none");
    let error = EnvironmentCache::new(cache).get_or_build(&spec, |line| {
        waited += u32::from(line.is_empty());
        if waited >= 5 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    assert!(matches!(error, Err(EnvironmentError::Cancelled { .. })), "{error:?}");
    // The orphaned build still holds the lock. A second build would have started by removing the
    // directory.
    assert_eq!(made(), before, "two builds wrote into one folder");
    std::fs::write(root.path().join("over"), "").expect("written");
    await_end_of_builds(root.path());
}

#[test]
fn environment_build_does_not_inherit_agent_oom_protection() {
    // This branch runs when the test re-executes itself as an OOM-protected agent.
    if let Some(dir) = std::env::var_os("SPARED_BUILDER") {
        let dir = Path::new(&dir);
        let said = || std::fs::read(dir.join("begun")).is_ok_and(|score| !score.is_empty());
        let _ = EnvironmentCache::new(dir.join("cache")).get_or_build(&slow(dir), |_| {
            if said() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        return;
    }
    let root = tempfile::tempdir().expect("a folder");
    let this = std::env::current_exe().expect("this test");
    let script = "echo -500 >/proc/self/oom_score_adj || exit 9; exec \"$0\" --exact \"$1\"";
    let mut builder = Command::new("sh");
    builder
        .args(["-c", script])
        .arg(this)
        .arg(runyard_testkit::test_name())
        .env("SPARED_BUILDER", root.path());
    let status = builder.status().expect("started");
    if status.code() == Some(9) {
        return skip_allowed(AllowedSkip::CapSysResource, "the OOM score cannot be lowered");
    }
    assert!(status.success(), "{status}");
    assert_eq!(std::fs::read_to_string(root.path().join("begun")).expect("it began"), "0\n");
}

#[test]
fn uv_lock_is_exported_as_stage_user_ignoring_local_config() {
    let paths = std::env::var_os("PATH").expect("a PATH");
    if !std::env::split_paths(&paths).any(|folder| folder.join("uv").exists()) {
        return skip("a uv.lock: no uv on the PATH");
    }
    let root = tempfile::tempdir().expect("a folder");
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    std::fs::set_permissions(root.path(), open).expect("opened");
    let write = |name: &str, text: &str| {
        std::fs::write(root.path().join(name), text).expect("written");
    };
    write(
        "pyproject.toml",
        "[project]\nname = 'app'\nversion = '1'\nrequires-python = '>=3.9'\ndependencies = ['yardling']\n\
         [tool.uv]\ncache-dir = 'led-here'\n",
    );
    write(
        "uv.lock",
        "version = 1\nrequires-python = '>=3.9'\n\
         [[package]]\nname = 'app'\nversion = '1'\nsource = { virtual = '.' }\ndependencies = [{ name = 'yardling' }]\n\
         [[package]]\nname = 'yardling'\nversion = '1.0'\nsource = { registry = 'https://pypi.org/simple' }\n",
    );
    let cache = EnvironmentCache::new(root.path().join("cache"));
    let nobody = Account::find("nobody").expect("the list of users");
    let nobody = nobody.filter(|_| nix::unistd::Uid::effective().is_root());
    let builder = nobody.map(|nobody| (nobody, root.path().join("home")));
    for (cache, is_other_user) in [
        (cache.clone(), false),
        (cache.clone().with_build_user(builder.clone()), builder.is_some()),
    ] {
        let list = match cache.export_uv_lock(root.path()) {
            Err(EnvironmentError::NoUv { .. }) if is_other_user => {
                return skip("no uv on the PATH that the user `nobody` can read");
            }
            list => list.expect("exported"),
        };
        assert!(list.lines().any(|line| line == "yardling==1.0"), "{list}");
        let mut names = std::fs::read_dir(root.path()).expect("listed").flatten();
        assert!(names.all(|one| one.path().is_file()), "it made a folder");
    }
    if builder.is_some() {
        let closed = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        std::fs::set_permissions(root.path().join("uv.lock"), closed).expect("closed");
        let read = cache.with_build_user(builder).export_uv_lock(root.path());
        assert!(matches!(read, Err(EnvironmentError::Lock(_))), "root has read it: {read:?}");
    }
}

#[test]
fn scoped_environment_is_built_in_its_own_home_and_evicted() {
    let root = tempfile::tempdir().expect("a folder");
    let home = root.path().join("home");
    std::fs::create_dir(&home).expect("created");
    // This wheel's `.pth` file runs whenever the environment's Python starts, as in the build.
    const SCRIPT: &str = r#"
import sys, zipfile
with zipfile.ZipFile(sys.argv[1] + "/yardling-1.0-py3-none-any.whl", "a") as z:
    z.writestr("seen.pth", "import os; open(os.path.expanduser('~/seen'), 'w').write(' '.join(os.environ))\n")
"#;
    wheel(root.path());
    let added = Command::new(python3()).args(["-c", SCRIPT]).arg(root.path()).status();
    assert!(added.expect("python3").success());
    let shared = EnvironmentCache::new(root.path().join("cache"));
    let scope = CacheScope { name: "p-1".into(), home: home.clone() };
    let spec = requirements(root.path(), "yardling==1.0");
    let built =
        shared.clone().with_scope(Some(scope)).get_or_build(&spec, |_| ControlFlow::Continue(()));
    let key = built.expect("built").key;
    let seen = std::fs::read_to_string(home.join("seen")).expect("the build used this home");
    assert!(seen.contains("PIP_CACHE_DIR") && !seen.contains("CARGO_MANIFEST_DIR"), "{seen}");
    until("the eviction", || shared.evict(0).keys == [key.clone()]);
}
