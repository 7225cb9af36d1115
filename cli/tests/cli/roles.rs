//! Tests roles, tokens and the audit log through the CLI, against each coordinator.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use runyard_harness::{HaCluster, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PIPELINE: &str = "version: 3\nname: one\nstages:\n  a: { run: python3 train.py }\n";
const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn a21_any_coordinator_names_missing_role_and_audits_the_denial() {
    let mut group = HaCluster::start(BINARY, 3, 0);
    let cli = |args: &[&str]| group.cli(group.root(), args);
    // A role needs an explicit scope.
    let nowhere = cli(&["user", "set", "bob", "--role", "admin"]).exits(3);
    assert!(nowhere.stderr.contains("--all-projects"), "{nowhere}");
    cli(&["user", "set", "bob", "--role", "submitter", "--project", "vision"]).exits(0);
    let unknown = cli(&["token", "create", "--user", "eve"]).exits(5);
    assert!(unknown.stderr.contains("user `eve` not found"), "{unknown}");
    let made = cli(&["token", "create", "--user", "bob", "--expires", "1h", "-o", "json"]).exits(0);
    let (made, file) = (made.json(), group.root().join("bob.token"));
    std::fs::write(&file, made["token"].as_str().expect("a token")).expect("written");
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).expect("ours");
    let file = file.display().to_string();

    let who = cli(&["whoami", "--token-file", &file]).exits(0);
    assert!(who.stdout.contains("bob") && who.stdout.contains("submitter in vision"), "{who}");
    cli(&["ps", "--project", "vision", "--token-file", &file]).exits(0);
    // The submitter role is enough to submit, inspect and cancel a run.
    let folder = group.folder("repository");
    write_files(&folder, &[("runyard.yaml", PIPELINE), ("train.py", "print('here')\n")]);
    let his = ["--project", "vision", "--token-file", &file];
    let run = group.cli(&folder, &[&["run", "-d"], &his[..]].concat()).exits(0);
    for verb in [["describe", run.stdout.trim()], ["why", "@last"], ["cancel", "@last"]] {
        group.cli(&folder, &[&verb, &his[..]].concat()).exits(0);
    }
    // Check one request that only the leader serves, and one that every coordinator serves.
    for name in ["c1", "c2", "c3"] {
        let refused = group.cli_at(name, &["nodes", "cordon", "x", "--token-file", &file]).exits(4);
        for part in ["operator role in all projects", "admin can grant it", "runyard user set bob"]
        {
            assert!(refused.stderr.contains(part), "`{part}` is missing in {refused}");
        }
        group.cli_at(name, &["ps", "--token-file", &file]).exits(4);
    }
    // A single coordinator returns the audit records of all three.
    let noted = wait_for("the notes of all three", PATIENCE, || {
        let lists = ["audit", "--user", "bob", "--call", "runs/list", "-o", "json"];
        let said = group.cli_at("c2", &lists).exits(0);
        let items = said.json()["items"].as_array().cloned().unwrap_or_default();
        let peers: BTreeSet<String> = items.iter().map(|one| one["peer"].to_string()).collect();
        if peers.len() == 3 { Ok(items) } else { Err(said.to_string()) }
    });
    let times: Vec<u64> = noted.iter().filter_map(|one| one["at_ms"].as_u64()).collect();
    assert!(times.len() == noted.len() && times.is_sorted(), "the newest comes last: {times:?}");
    assert!(noted.iter().all(|one| one["result"] == "refused" && one["address"] == "127.0.0.1"));
    cli(&["audit", "--token-file", &file]).exits(4);

    cli(&["token", "revoke", made["id"].as_str().expect("an id")]).exits(0);
    for name in ["c1", "c2", "c3"] {
        let gone = ["ps", "--project", "vision", "--token-file", &file];
        let gone = group.cli_at(name, &gone).exits(4);
        assert!(gone.stderr.contains("revoked"), "{gone}");
    }
    let last = cli(&["user", "set", "admin", "--disable"]).exits(6);
    assert!(last.stderr.contains("the last admin"), "{last}");

    let gone = group.id("c3");
    group.kill("c3");
    let left = group.cli_at("c1", &["audit", "--call", "user"]).exits(0);
    // The records that the stopped coordinator had already copied are still listed.
    let missing =
        format!("audit log entries from coordinator {gone} are missing: it is not responding");
    assert!(left.stderr.contains(&missing) && left.stdout.contains("SetUser"), "{left}");
}
