//! Tests a root agent that runs stages as other users of its host.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid, User};
use runyard_harness::{Cluster, ProcessSweeper, skip, wait_for, write_files};

use super::{BINARY, OVER, log, submit};

const USER: &str = "nobody";
/// A second user that exists on most hosts.
const OTHER: &str = "daemon";

/// A pipeline that writes wherever a stage may, consumes another stage's output, and uses a Python
/// environment.
const WRITES: &str = r#"version: 3
name: writes
stages:
  make:
    run: |
      id -un; touch "$HOME/mine" /tmp/mine /dev/shm/mine
      echo accuracy=1 >>"$RUNYARD_OUTPUT"; mkdir out; echo made >out/file; chmod 700 out
    code: []
    outputs: { o: out }
  take:
    run: |
      echo more >>"$RUNYARD_INPUT_O/file"
      python -c 'import os, sys; print(sys.prefix != sys.base_prefix, os.access(sys.prefix, os.W_OK))'
    python: requirements.txt
    inputs: { o: make.o }
"#;

/// A pipeline that reads a file accessible only to its user.
const READS: &str = r#"version: 3
name: reads
stages:
  read: { run: cat data/numbers, inputs: { data: { from: "mount:NAS/numbers", at: data } } }
"#;

/// A pipeline that holds a marker in its directories and environment, and prints the directories'
/// paths.
const KEEPS: &str = r#"version: 3
name: keeps
stages:
  a:
    run: |
      echo "$KEPT" | tee diary >"$HOME/diary"
      echo "$(id -un) at $PWD and $HOME"
      while [ ! -e hold/go ]; do sleep 0.1; done
    env: { KEPT: kept-by-vision }
    cache: false
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;
const KEPT: &str = "kept-by-vision";

/// A pipeline that searches for the marker held by `KEEPS`.
const LOOKS: &str = "version: 3\nname: looks\nstages: { a: { run: sh look.sh, cache: false } }\n";
const LOOK: &str = "cat WORK/diary HOME/diary 2>&1
ls WORK HOME 2>&1
cat /proc/[0-9]*/environ 2>/dev/null
echo looked
";

/// A script that creates a root-squashed mount, like a file server's.
const SQUASHED: &str = include_str!("idmap.py");

/// A mount that is unmounted on drop.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

fn user(name: &str) -> Option<User> {
    User::from_name(name).ok().flatten().filter(|_| Uid::effective().is_root())
}

/// Creates a world-readable directory outside `/tmp`, since stages have a private `/tmp`.
fn open_folder() -> Option<tempfile::TempDir> {
    let folder = tempfile::Builder::new().prefix("runyard-test-").tempdir_in("/srv").ok()?;
    fs_err::set_permissions(folder.path(), PermissionsExt::from_mode(0o755)).expect("changed");
    Some(folder)
}

/// Starts an agent with a `--stage-user` flag for each of `users`.
fn begin(cluster: &Cluster, dir: &Path, mount: &Path, users: &[&str]) -> Child {
    let said = cluster.cli(cluster.root(), &["token", "create", "agent", "-o", "json"]).exits(0);
    let join = format!("{}@{}", said.json()["token"].as_str().expect("a token"), cluster.address());
    let mut command = Command::new(BINARY);
    command.args(["agent", "--node", "own", "--dir"]).arg(dir);
    command.args(users.iter().flat_map(|user| ["--stage-user", *user]));
    command.arg("--mount").arg(mount).env("RUNYARD_JOIN", join);
    command.stdin(Stdio::null()).spawn().expect("it starts")
}

fn end(mut agent: Child) {
    kill(Pid::from_raw(agent.id().cast_signed()), Signal::SIGTERM).expect("it lives");
    assert!(agent.wait().expect("it ends").success());
}

#[test]
fn root_agent_runs_working_stages_as_the_configured_user() {
    if user(USER).is_none() {
        return skip("it needs root, and a user `nobody`");
    }
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let dir = cluster.folder("own");
    let _sweep = ProcessSweeper::of(&dir);
    let agent = begin(&cluster, &dir, &cluster.folder("hold"), &[USER]);
    cluster.wait_nodes("ready", 1);
    let folder = cluster.folder("writes");
    write_files(&folder, &[("runyard.yaml", WRITES), ("requirements.txt", "")]);
    let run = submit(&cluster, &folder);
    // Python's own tools build the environment, which is slow.
    let over = cluster.wait_over(&run, OVER * 4);
    assert_eq!(over["state"], "succeeded", "{over}\n{}", log(&cluster, &run));
    assert!(log(&cluster, &format!("{run}/make")).contains(USER));
    assert!(
        log(&cluster, &format!("{run}/take")).contains("True False"),
        "its own, and not to write to"
    );
    let shell = cluster.cli(&folder, &["nodes", "get", "own"]).exits(0).stdout;
    assert!(shell.contains("stages run as nobody"), "{shell}");
    end(agent);
}

/// Returns whether `user` can read the stage's marker from `path`.
fn finds(user: &User, path: &Path) -> bool {
    let mut cat = Command::new("cat");
    cat.arg(path).uid(user.uid.as_raw()).gid(user.gid.as_raw()).stderr(Stdio::null());
    String::from_utf8_lossy(&cat.output().expect("it starts").stdout).contains(KEPT)
}

#[test]
fn a28_per_project_stage_users_cannot_read_each_others_data() {
    let (Some(spy), Some(owner)) = (user(USER), user(OTHER)) else {
        return skip("it needs root, and users `nobody` and `daemon`");
    };
    let Some(place) = open_folder() else {
        return skip("no folder can be made in /srv");
    };
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let (dir, hold) = (place.path().join("own"), cluster.hold());
    let _sweep = ProcessSweeper::of(&dir);
    let of_vision = format!("vision={OTHER}");
    let agent = begin(&cluster, &dir, &cluster.folder("hold"), &[USER, &of_vision]);
    cluster.wait_nodes("ready", 1);

    let folder = cluster.folder("keeps");
    write_files(&folder, &[("runyard.yaml", &hold.named_in(KEEPS))]);
    let cli = |args: &[&str]| cluster.cli(&folder, args);
    let run = cli(&["run", "-d", "--project", "vision"]).exits(0).stdout.trim().to_owned();
    let (work, home) = wait_for("the stage to say where it is", OVER, || {
        let said = cli(&["logs", &run, "--no-follow", "--project", "vision"]);
        let places = said.stdout.split_once("daemon at ").and_then(|(_, places)| {
            let (work, home) = places.lines().next()?.split_once(" and ")?;
            Some((PathBuf::from(work), PathBuf::from(home)))
        });
        places.ok_or_else(|| said.to_string())
    });
    let stage = format!("{run}/a");
    let entered = cli(&["exec", &stage, "--project", "vision", "--", "id", "-un"]);
    assert_eq!(entered.exits(0).stdout.trim(), OTHER);

    // Try direct paths, which a stage could guess or be given.
    for diary in [work.join("diary"), home.join("diary")] {
        assert_eq!((finds(&owner, &diary), finds(&spy, &diary)), (true, false), "{diary:?}");
    }
    let looks = cluster.folder("looks");
    let look = LOOK.replace("WORK", &work.display().to_string());
    let look = look.replace("HOME", &home.display().to_string());
    write_files(&looks, &[("runyard.yaml", LOOKS), ("look.sh", &look)]);
    let found = cluster.cli(&looks, &["run"]).exits(0);
    assert_eq!(found.stdout.matches("Permission denied").count(), 4, "{found}");
    assert!(found.stdout.contains("looked") && !found.stdout.contains(KEPT), "{found}");
    // Try the stage's environment, for hosts where processes are not hidden from each other.
    let processes = fs_err::read_dir("/proc").expect("listed").flatten();
    let variables: Vec<PathBuf> = processes
        .map(|process| process.path().join("environ"))
        .filter(|path| path.metadata().is_ok_and(|meta| meta.uid() == owner.uid.as_raw()))
        .collect();
    assert!(variables.iter().any(|path| finds(&owner, path)), "{variables:?}");
    assert!(!variables.iter().any(|path| finds(&spy, path)), "{variables:?}");

    let told = cli(&["nodes", "get", "own"]).exits(0).stdout;
    assert!(told.contains("stages run as nobody, in project vision as daemon"), "{told}");
    let checked = cli(&["doctor", "--node", "own"]).stdout;
    assert!(checked.contains("daemon, nobody"), "{checked}");
    hold.release();
    cli(&["watch", &run, "--project", "vision"]).exits(0);
    end(agent);
}

#[test]
fn root_squashed_mount_is_read_as_the_stage_user() {
    let (Some(user), Some(_)) = (user(USER), user(OTHER)) else {
        return skip("it needs root, and users `nobody` and `daemon`");
    };
    let Some(share) = open_folder() else {
        return skip("no folder can be made in /srv");
    };
    let (data, nas) = (share.path().join("data"), share.path().join("nas"));
    write_files(&data.join("numbers"), &[("numbers", "3 1 4 1 5\n")]);
    fs_err::create_dir(&nas).expect("made");
    for path in [data.join("numbers/numbers"), data.join("numbers"), data.clone()] {
        let mode = if path.is_dir() { 0o700 } else { 0o600 };
        fs_err::set_permissions(&path, PermissionsExt::from_mode(mode)).expect("changed");
        chown(&path, Some(user.uid.as_raw()), Some(user.gid.as_raw())).expect("given");
    }
    let mut mount = Command::new(runyard_testkit::python3());
    mount.args(["-S", "-c", SQUASHED]).arg(&data).arg(&nas).arg(user.uid.to_string());
    if !mount.status().is_ok_and(|status| status.success()) {
        return skip("no mount can be had here in which root is nobody");
    }
    let _mounted = Mounted(nas.clone());
    let refused = fs_err::read_dir(&nas).map(drop).expect_err("root may look into it");
    assert_eq!(refused.kind(), std::io::ErrorKind::PermissionDenied);

    let cluster = Cluster::builder(BINARY).agents(0).start();
    let dir = cluster.folder("own");
    let _sweep = ProcessSweeper::of(&dir);
    // Only the stages of one project can read the mount.
    let agent = begin(&cluster, &dir, &nas, &[OTHER, &format!("vision={USER}")]);
    cluster.wait_nodes("ready", 1);
    let folder = cluster.folder("reads");
    let text = READS.replace("NAS", &nas.display().to_string());
    write_files(&folder, &[("runyard.yaml", &text)]);
    let said = cluster.cli(&folder, &["run", "--project", "vision"]).exits(0);
    assert!(said.stdout.contains("3 1 4 1 5"), "{said}");
    end(agent);
}
