//! Tests who may enter a worker, for how long, and what the audit log records.

use std::path::PathBuf;

use runyard_harness::HaCluster;
use serde_json::Value;

use super::*;

/// Creates a user with `role` in the default project. Returns a token for `RUNYARD_TOKEN`, and the
/// token's ID.
fn user(cluster: &Cluster, name: &str, role: &str) -> (String, String) {
    let cli = |args: &[&str]| cluster.cli(cluster.root(), args).exits(0);
    cli(&["user", "set", name, "--role", role, "--project", "default"]);
    let made = cli(&["token", "create", "user", name, "-o", "json"]).json();
    let text = |key: &str| made[key].as_str().expect("a text").to_owned();
    (text("token"), text("id"))
}

fn cli_as(cluster: &Cluster, token: &str, args: &[&str]) -> Output {
    let mut command = cluster.command(&cluster.folder("repository"), args);
    command.env("RUNYARD_TOKEN", token).output().expect("the binary starts")
}

fn audit(cluster: &Cluster) -> Vec<Value> {
    let said = cluster.cli(cluster.root(), &["audit", "--call", "Workers/Open", "-o", "json"]);
    said.exits(0).json()["items"].as_array().cloned().unwrap_or_default()
}

#[test]
fn a21_exec_into_other_users_workers_needs_operator_role_and_is_audited() {
    let (cluster, run) = running(PIPELINE);
    let (viewer, submitter, operator) = (
        user(&cluster, "vera", "viewer").0,
        user(&cluster, "sam", "submitter").0,
        user(&cluster, "olga", "operator").0,
    );
    let enter = |token: &str, run: &str| {
        let output = cli_as(&cluster, token, &["exec", run, "--", "echo", "in"]);
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (code, said) = enter(&viewer, &run);
    assert!(code == Some(4) && said.contains("requires the submitter role"), "{said}");
    let (code, said) = enter(&submitter, &run);
    assert!(code == Some(4) && said.contains("belongs to a run owned by admin"), "{said}");
    assert_eq!(enter(&operator, &run).0, Some(0));
    let own = cli_as(&cluster, &submitter, &["run", "--wait-for", "running"]);
    let own = String::from_utf8_lossy(&own.stdout).trim().to_owned();
    assert_eq!(enter(&submitter, &own).0, Some(0), "{own} is his");

    let noted = wait_for("the lines", OVER, || {
        let noted = audit(&cluster);
        // A session writes one record when it starts and one when it ends. A refusal writes one.
        if noted.len() >= 6 { Ok(noted) } else { Err(format!("{noted:#?}")) }
    });
    let of = |user: &str| {
        let own = noted.iter().filter(|line| line["user"] == user);
        own.map(|line| line["message"].as_str().unwrap_or_default()).collect::<Vec<_>>()
    };
    let begun =
        of("olga").iter().any(|line| line.contains("long-1/wait.1:0 on node node-1: echo in"));
    let ended =
        of("olga").iter().any(|line| line.contains("ended after") && line.ends_with("exit code 0"));
    assert!(begun && ended, "{noted:#?}");
}

#[test]
fn a23_token_revocation_ends_running_exec_command() {
    let (cluster, run) = running(PIPELINE);
    let (token, id) = user(&cluster, "olga", "operator");
    let mut command = cluster.command(cluster.root(), &["exec", &run, "sleep", "4714"]);
    command.env("RUNYARD_TOKEN", token).stdout(Stdio::null()).stderr(Stdio::piped());
    let call = command.spawn().expect("the binary starts");
    let is_there = || processes_of(cluster.root()).iter().any(|line| line.trim() == "sleep 4714");
    let wait = |wanted: bool| {
        wait_for("the command", OVER, || match is_there() == wanted {
            true => Ok(()),
            false => Err(processes_of(cluster.root()).join("\n")),
        });
    };
    wait(true);
    cluster.cli(cluster.root(), &["token", "revoke", &id]).exits(0);
    wait(false);
    let output = call.wait_with_output().expect("it ends");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(4) && said.contains("revoked"), "{said}");
}

#[test]
fn f12_exec_works_via_any_coordinator_and_reports_leader_loss() {
    let mut group = HaCluster::start(BINARY, 3, 1);
    let folder: PathBuf = group.folder("long");
    write_files(&folder, &[("runyard.yaml", &group.hold().named_in(PIPELINE))]);
    let run = group.submit(&folder);
    group.wait_state(&run, "running");
    for name in group.names() {
        let said = group.cli_at(&name, &["exec", &run, "--", "sh", "-c", "cat mark; exit 3"]);
        assert_eq!(said.exits(3).stdout, "here\n", "{name}");
    }
    let stays = group.cli_begun(group.root(), &["exec", &run, "sleep", "4715"]);
    let is_there = |group: &HaCluster| {
        processes_of(group.root()).iter().any(|line| line.trim() == "sleep 4715")
    };
    wait_for("the command", OVER, || if is_there(&group) { Ok(()) } else { Err(String::new()) });
    let leader = group.leader();
    group.kill(&leader);
    let ended = stays.wait_with_output();
    let said = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!(ended.status.code(), Some(69), "{said}");
    assert!(
        said.contains("lost the connection to long-1/wait.1:0, which ended your session"),
        "{said}"
    );
    wait_for(
        "the command's end",
        OVER,
        || if is_there(&group) { Err(String::new()) } else { Ok(()) },
    );
    // A new session waits for the next leader, and for the node to reconnect to it.
    group.cli(group.root(), &["exec", &run, "cat", "mark"]).exits(0);
    group.hold().release();
    group.wait_state(&run, "succeeded");
}
