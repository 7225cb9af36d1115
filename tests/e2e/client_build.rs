//! Tests the binary that is built without the `host` feature. `.ci/full client` builds it.

use runyard_harness::{ProcessSweeper, UserHome, write_files};
use runyard_testkit::skip;

const FULL_BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PIPELINE: &str = "version: 1\nname: short\nstages:\n  say: { run: echo hello }\n";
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

#[track_caller]
fn assert_refused(home: &UserHome, args: &[&str]) {
    let output = home.cli(args).exits(3).to_string();
    assert!(output.contains("client build") && output.contains("install.md"), "{output}");
}
