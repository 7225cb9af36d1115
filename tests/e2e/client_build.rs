//! Tests the client where it differs from the binary under test: built without the `host` feature
//! (`.ci/full client`), and built for Arm or on a disk that ignores case (`.ci/full cross`).

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use runyard_harness::{ProcessSweeper, UserHome, write_files};
use runyard_testkit::skip;

const FULL_BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PIPELINE: &str = "version: 3\nname: short\nstages:\n  say: { run: echo hello }\n";
/// Has an output with names that differ only in case, and tasks with such labels.
const TWINS_PIPELINE: &str = "version: 3
name: twins
stages:
  write:
    run: mkdir -p out/Cat out/cat && echo 1 >out/Cat/a && echo 2 >out/cat/b
    outputs: { files: out }
  grid:
    run: mkdir out && touch out/a
    matrix: { axes: { optimizer: [Adam, adam] } }
    outputs: { files: out }
";
const HOST_VERBS: [&str; 12] = [
    "demo",
    "dev",
    "server",
    "server init",
    "server join",
    "agent",
    "agent upgrade",
    "backup save",
    "backup inspect",
    "backup verify",
    "backup restore",
    "cluster recover",
];

#[test]
#[ignore = "long: needs a second build of the binary"]
fn client_build_runs_a_pipeline_and_refuses_host_verbs() {
    let Ok(client_binary) = std::env::var("RUNYARD_TEST_CLIENT_BINARY") else {
        skip("RUNYARD_TEST_CLIENT_BINARY does not name a build with `--no-default-features`");
        return;
    };
    let dir = tempfile::tempdir().expect("a folder");
    let root = dir.path().canonicalize().expect("it exists");
    let _sweep = ProcessSweeper::of(&root);
    let project = root.join("project");
    write_files(&project, &[("runyard.yaml", PIPELINE)]);
    let full = UserHome::new(FULL_BINARY, &project, root.join("cache"));
    let client = UserHome::new(&client_binary, &project, root.join("cache"));

    let version = client.cli(&["version", "--client", "--json"]).exits(0).json();
    assert_eq!(version["client"]["build"], "client");

    // The client finds the cluster without configuration.
    let _dev = full.dev(&["--agents", "1"]);
    let run = client.cli(&["run", "--wait", "--timeout", "2m", "--json"]).exits(0).json();
    assert_eq!(run["state"], "succeeded");
    client.cli(&["backup", "ls"]).exits(0);
    client.cli(&["cluster", "status"]).exits(0);

    for verb in HOST_VERBS {
        for flags in ["", "--help", "-h", "--dir state", "file --unknown -x", "--json"] {
            let args: Vec<&str> = verb.split(' ').chain(flags.split_whitespace()).collect();
            assert_refused(&client, &args);
        }
    }
    assert_refused(&client, &["backup", "ls", "--dir", "."]);

    // Neither build offers the client to the agents.
    assert_refused(&client, &["nodes", "upgrade"]);
    for home in [&client, &full] {
        assert_refused(home, &["nodes", "upgrade", "--to", &client_binary, "--as", "9.9.9"]);
    }
}

#[test]
#[ignore = "long: needs a second build of the binary"]
fn other_build_makes_the_same_code_digest_and_transfers_files() {
    let Ok(other_binary) = std::env::var("RUNYARD_TEST_CLIENT_BINARY") else {
        skip("RUNYARD_TEST_CLIENT_BINARY does not name another build");
        return;
    };
    let dir = tempfile::tempdir().expect("a folder");
    let root = dir.path().canonicalize().expect("it exists");
    let _sweep = ProcessSweeper::of(&root);

    // The large file has several chunks.
    let rows: String = (0..200_000).map(|number| format!("{number}\n")).collect();
    let project = root.join("project");
    write_files(&project, &[("runyard.yaml", TWINS_PIPELINE), (".runyardignore", ".config\n")]);
    write_files(&project, &[("data/rows", &rows), ("data/caf\u{e9}", "1"), ("run.sh", "")]);
    let executable = std::fs::Permissions::from_mode(0o755);
    fs_err::set_permissions(project.join("run.sh"), executable).expect("set");
    symlink("data/rows", project.join("link")).expect("linked");

    // Separate caches, so that each build reads the files itself.
    let full = UserHome::new(FULL_BINARY, &project, root.join("cache"));
    let other = UserHome::new(&other_binary, &project, root.join("other-cache"));
    let _dev = full.dev(&["--agents", "1"]);
    let [run, same_run] = [&other, &full]
        .map(|home| home.cli(&["run", "--wait", "--timeout", "10m", "--json"]).exits(0).json());
    assert!(run["code_root"].is_string(), "{run}");
    assert_eq!(run["code_root"], same_run["code_root"]);

    let into = root.join("into").display().to_string();
    for command in ["whoami", "ps", "nodes ls", "describe twins-1", "logs twins-1/write"] {
        other.cli(&Vec::from_iter(command.split(' '))).exits(0);
    }
    other.cli(&["artifacts", "get", "twins-1", "--into", &into]).exits(0);
    other.cli(&["artifacts", "get", "twins-1", "--code", "--into", &into]).exits(0);
    other.cli(&["datasets", "add", "rows", "data"]).exits(0);
    other.cli(&["datasets", "pull", "rows", "--into", &format!("{into}/pulled")]).exits(0);
    for (path, text) in [("write/files/cat/b", "2\n"), ("code/link", &rows), ("pulled/rows", &rows)]
    {
        let copy = fs_err::read_to_string(root.join("into").join(path)).expect("downloaded");
        assert!(copy == text, "{path} differs");
    }
}

#[test]
#[ignore = "long: needs a mounted disk that ignores case"]
fn caseless_disk_refuses_names_that_it_cannot_hold_and_keeps_local_files() {
    let Ok(mount) = std::env::var("RUNYARD_TEST_CASELESS_DIR") else {
        skip("RUNYARD_TEST_CASELESS_DIR does not name a directory that ignores case");
        return;
    };
    let disk = tempfile::tempdir_in(mount).expect("a folder");
    let on_disk = |name: &str| disk.path().join(name).display().to_string();
    let dir = tempfile::tempdir().expect("a folder");
    let root = dir.path().canonicalize().expect("it exists");
    let _sweep = ProcessSweeper::of(&root);

    let project = root.join("project");
    write_files(&project, &[("runyard.yaml", TWINS_PIPELINE), ("data/A", "1"), ("data/a", "2")]);
    let home = UserHome::new(FULL_BINARY, &project, root.join("cache"));
    let _dev = home.dev(&["--agents", "1"]);
    home.cli(&["run", "--wait", "--timeout", "10m"]).exits(0);
    home.cli(&["datasets", "add", "both", "data"]).exits(0);
    home.cli(&["datasets", "add", "one", "data/A"]).exits(0);

    // Git checks out one file for the two.
    let script = r#"git init -q && git add runyard.yaml data &&
        git -c user.name=a -c user.email=a@example.org commit -qm all && git clone -q . "$0""#;
    let mut git = std::process::Command::new("sh");
    let cloned = git.args(["-c", script, &on_disk("clone")]).current_dir(&project).output();
    assert!(cloned.expect("a shell").status.success());
    write_files(Path::new(&on_disk("mine")), &[("a", "mine")]);

    let (empty, mine, pipeline) =
        (on_disk("empty"), on_disk("mine"), on_disk("clone/runyard.yaml"));
    let commands: [&[&str]; 6] = [
        &["artifacts", "get", "twins-1/write", "--force", "--into", &empty],
        &["artifacts", "get", "twins-1/grid", "--force", "--into", &empty],
        &["artifacts", "get", "twins-1", "--code", "--force", "--into", &empty],
        &["datasets", "pull", "both", "--force", "--into", &empty],
        &["datasets", "pull", "one", "--force", "--into", &mine],
        &["run", "--file", &pipeline],
    ];
    for command in commands {
        let output = home.cli(command).to_string();
        assert!(output.contains("case-sensitive"), "{output}");
    }
    assert_eq!(fs_err::read_to_string(on_disk("mine/a")).expect("kept"), "mine");
    home.cli(&["datasets", "pull", "one", "--into", &on_disk("other")]).exits(0);
}

#[track_caller]
fn assert_refused(home: &UserHome, args: &[&str]) {
    let output = home.cli(args).exits(3).to_string();
    assert!(output.contains("client build") && output.contains("install.md"), "{output}");
}
