//! Tests stages whose environment variables target other processes, and stages that look for data
//! that is not theirs.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use super::*;

/// Binaries that stage preparation would pick up if it used the stage's `PATH`.
const HELPERS: [&str; 8] = ["uv", "pip", "python", "python3", "podman", "docker", "git", "sh"];

/// A fake helper that announces itself and records the call in a file next to it. The write fails
/// inside a stage.
const HELPER: &str = "#!/bin/sh\necho called by its stage\necho \"$0 $*\" >> HOLD/called\n";

#[test]
fn a9_stage_env_affects_only_the_stage_and_oversized_variable_is_reported() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let hold = cluster.hold();
    let folder = PathBuf::from(hold.named_in("HOLD"));
    for name in HELPERS {
        runyard_testkit::write_script(&folder.join(name), &hold.named_in(HELPER));
    }
    let pipeline = "version: 3
name: grabs
stages:
  a:
    run: uv; echo done
    python: requirements.txt
    cache: false
    inputs: { hold: { from: 'mount:HOLD', at: hold } }
    env: { PATH: 'HOLD:hold:/usr/bin:/bin', LD_PRELOAD: HOLD/evil.so }
";
    let repository = repository(&cluster, "grabs", &hold.named_in(pipeline));
    write_files(&repository, &[("requirements.txt", "")]);
    let run = submit(&cluster, &repository);
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded", "{}", log(&cluster, &run));
    let said = log(&cluster, &run);
    assert!(said.contains("called by its stage"), "the stage has its PATH: {said}");
    assert!(said.contains("evil.so"), "and what it wants to load first: {said}");
    // The stage itself may have called `uv`, without arguments. A call made during preparation
    // would have arguments.
    let called = std::fs::read_to_string(folder.join("called")).unwrap_or_default();
    let by_others = called.lines().filter(|line| !line.trim_end().ends_with("/uv"));
    assert_eq!(by_others.collect::<Vec<_>>(), [""; 0], "others were led by it");
    let mut look = Command::new("grep");
    look.args(["-rl", "--include=*.log", "cannot be preloaded"]).arg(cluster.root());
    let led = look.output().expect("grep").stdout;
    assert_eq!(String::from_utf8_lossy(&led), "", "who was told to load it, too");

    // This variable is too large for a process. The kernel would return `E2BIG` without naming it.
    let big = "x".repeat(200 << 10);
    let pipeline =
        format!("version: 3\nname: big\nstages:\n  a: {{ run: 'true', env: {{ BIG: {big} }} }}\n");
    let run = submit(&cluster, &super::repository(&cluster, "big", &pipeline));
    let over = cluster.wait_over(&run, OVER);
    let reason = tasks(&over, "a")[0]["reason"].as_str().expect("a reason").to_owned();
    assert_eq!(over["state"], "failed", "{reason}");
    assert!(reason.contains("BIG") && reason.contains("128 KiB: pass a file"), "{reason}");
    cluster.wait_nodes("ready", 1);
}

#[test]
fn a28_stage_is_isolated_from_its_agent_other_stages_and_other_users() {
    let cluster = Cluster::builder(BINARY).agents(1).env("AGENTS_OWN", "seen-by-nobody").start();
    let node = cluster.cli(cluster.root(), &["nodes", "ls", "-o", "json"]).exits(0).json();
    let name = node["items"][0]["name"].as_str().expect("a node").to_owned();
    let isolation = node["items"][0]["isolation"].as_str().expect("told").to_owned();
    assert_eq!(isolation.contains("stages run as root"), nix::unistd::geteuid().is_root());
    assert!(isolation.contains("can read"), "what else his user may is told: {isolation}");
    if isolation.contains("WEAKER") {
        return runyard_harness::skip(isolation);
    }
    let hold = cluster.hold();
    let one = |name: &str, run: &str| {
        let pipeline = format!(
            "version: 3\nname: {name}\nstages:\n  a:\n    run: |\n      {}\n    cache: false\n    \
             resources: {{ cpu: 0.1 }}\n    inputs: {{ hold: {{ from: 'mount:HOLD', at: hold }} }}\n",
            run.replace('\n', "\n      ")
        );
        submit(&cluster, &repository(&cluster, name, &hold.named_in(&pipeline)))
    };
    let waits = "echo mine > diary-of-a-neighbour\nwhile [ ! -e hold/go ]; do sleep 0.1; done";
    let neighbour = one("neighbour", waits);
    wait_running(&cluster, &neighbour, "a", 1);
    // Search everything reachable: command lines, environment variables and file names.
    let spies = "set +e
cat /proc/[0-9]*/cmdline | tr '\\0' ' '\nenv\ncat /proc/[0-9]*/environ | tr '\\0' '\\n'
find /tmp /var/tmp /dev/shm /run HOLD/.. -name 'identity.pem' -o -name 'diary-of-a-neighbour' -o -name '*.sock' 2>/dev/null
echo looked everywhere";
    let spy = one("spy", spies);
    assert_eq!(cluster.wait_over(&spy, OVER)["state"], "succeeded");
    let found = log(&cluster, &spy);
    assert!(found.contains("looked everywhere"), "{found}");
    for secret in
        ["identity.pem\n", "diary-of-a-neighbour\n", "sleep 0.1", "seen-by-nobody", "--dir"]
    {
        assert!(!found.contains(secret), "it found `{secret}`:\n{found}");
    }

    // Another non-root user cannot reach the agent's files by path either.
    let own = cluster.agent_dir(&name);
    let identity = own.join("identity.pem");
    let mode = std::fs::metadata(&identity).expect("it is there").mode();
    assert_eq!(mode & 0o777, 0o600);
    if nix::unistd::geteuid().is_root() {
        for (program, path) in [("cat", "identity.pem"), ("ls", "workers"), ("ls", "spaces")] {
            let mut look = Command::new(program);
            look.arg(own.join(path)).uid(65_534).gid(65_534);
            look.stdout(Stdio::null()).stderr(Stdio::null());
            assert!(!look.status().expect("it starts").success(), "{path} is open to all");
        }
    } else {
        runyard_harness::skip("reading the agent's files as another user needs root");
    }
    hold.release();
    assert_eq!(cluster.wait_over(&neighbour, OVER)["state"], "succeeded");
}

/// A script that looks for keys and other stages' files in the agent's directory.
const LOOKS: &str = "cd AGENT && echo here it is
cat identity.pem agent.json ../../coordinator/admin.token 2>&1 || true
ls . workers spaces cache/files 2>&1 || true";

#[test]
fn a28_stage_user_cannot_open_files_in_a_visible_agent_directory() {
    let nobody = nix::unistd::User::from_name("nobody").ok().flatten();
    if nobody.is_none() || !nix::unistd::geteuid().is_root() {
        return runyard_harness::skip("it needs root, and a user `nobody`");
    }
    // Avoid `/tmp`: stages have a private one, so they would find nothing there as any user.
    let Ok(place) = tempfile::Builder::new().prefix("runyard-test-").tempdir_in("/srv") else {
        return runyard_harness::skip("no folder can be made in /srv");
    };
    let passes = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(place.path(), passes).expect("it is ours");
    let builder = Cluster::builder(BINARY).agents(1).environments_in(place.path());
    let cluster = builder.agent_flags(&["--stage-user", "nobody"]).start();
    let own = cluster.agent_dir("node-1").display().to_string();
    let looks = LOOKS.replace("AGENT", &own).replace('\n', "\n      ");
    let pipeline = format!(
        "version: 3\nname: spy\nstages:\n  a:\n    run: |\n      {looks}\n    cache: false\n"
    );
    let run = submit(&cluster, &repository(&cluster, "spy", &pipeline));
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
    let found = log(&cluster, &run);
    assert!(found.contains("here it is"), "{found}");
    assert_eq!(found.matches("Permission denied").count(), 7, "{found}");
}
