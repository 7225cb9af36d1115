//! Readiness checks that the replica's agent performs, and deployments without HTTP.

use std::path::PathBuf;

use runyard_harness::{COORDINATOR, Cluster, wait_for, write_files};
use serde_json::Value;

use super::fixture::{BINARY, Shop, TIMEOUT, predict};
use super::programs::stdout_if_succeeded;

const FIRST_REPLICA: &str = "shop@1/replica[0]";

/// Starts a cluster without a gateway. Its code snapshot has a stale copy of the file `loaded`.
fn without_gateway() -> Shop {
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).start());
    shop.write(&[("worker.sh", include_str!("worker.sh")), ("loaded", "stale")]);
    shop
}

fn configure(shop: &Shop, ready: &str) {
    shop.configure(&["run: exec sh worker.sh", "protocol: none", &format!("ready: {{ {ready} }}")]);
}

fn revision(deployment: &Value, number: u32) -> &Value {
    let mut revisions = deployment["revisions"].as_array().into_iter().flatten();
    revisions.find(|revision| revision["number"] == number).unwrap_or(&Value::Null)
}

fn exec_in_first_replica(shop: &Shop, command: &str) -> String {
    wait_for("the replica to run a command", TIMEOUT, || {
        stdout_if_succeeded(shop.cli(&["exec", FIRST_REPLICA, "--", "sh", "-c", command]))
    })
}

fn wait_for_first_revision(shop: &Shop) {
    shop.wait_until("revision 1 to serve with a ready replica", |deployment| {
        let first = revision(deployment, 1);
        first["state"] == "serving" && first["replicas"][0]["ready"] == true
    });
}

/// Deploys a worker that passes `check`, and then one that never does and fails for `reason`.
fn only_a_ready_worker_takes_over(check: &str, reason: &str) {
    let shop = without_gateway();
    configure(&shop, check);
    shop.submit("one");
    exec_in_first_replica(&shop, "touch go");
    wait_for_first_revision(&shop);

    configure(&shop, &format!("{check}, within: 6s"));
    shop.submit("two");
    let shown = shop.wait_until("revision 2 to fail", |it| revision(it, 2)["state"] == "failed");
    let given = revision(&shown, 2)["reason"].as_str().expect("a reason");
    assert!(given.contains(reason), "{shown:#}");
    wait_for_first_revision(&shop);
    exec_in_first_replica(&shop, "grep -q one loaded");
    shop.stop();
}

#[test]
fn exec_check_runs_with_the_replicas_directory_and_variables() {
    let check = r#"exec: 'grep -qx "$RUNYARD_PARAM_MODE" loaded || exit 7'"#;
    only_a_ready_worker_takes_over(check, "exited with code 7");
}

#[test]
fn file_check_ignores_the_snapshots_copy() {
    only_a_ready_worker_takes_over("file: loaded", "has not created the file `loaded`");
}

#[test]
#[ignore = "long: the agent's `log_search` test and the HTTP server's log check cover it"]
fn log_check_finds_text_that_spans_writes() {
    only_a_ready_worker_takes_over("log: model loaded", "has not printed `model loaded`");
}

#[test]
fn restarted_agent_continues_a_check_and_remembers_one_that_passed() {
    let mut shop = without_gateway();
    configure(&shop, "file: loaded");
    shop.submit("one");
    let work = PathBuf::from(exec_in_first_replica(&shop, "pwd").trim());
    shop.cluster.kill(COORDINATOR);
    shop.cluster.kill("node-1");
    shop.cluster.start("node-1");
    write_files(&work, &[("go", "")]);
    wait_for("the agent to record the passed check", TIMEOUT, || {
        fs_err::metadata(work.join("../../ready")).map_err(|error| error.to_string())
    });

    // The check would now fail, and no leader has heard that it passed.
    fs_err::remove_file(work.join("loaded")).expect("the replica created it");
    shop.cluster.kill("node-1");
    shop.cluster.start("node-1");
    shop.cluster.start(COORDINATOR);
    wait_for_first_revision(&shop);
    shop.stop();
}

#[test]
fn http_server_gets_no_request_before_its_log_check_passes() {
    let shop = Shop::start(&[]);
    shop.write(&[("worker.sh", include_str!("worker.sh"))]);
    shop.configure(&[
        "run: sh worker.sh & exec python3 -S server.py",
        "ready: { log: model loaded }",
    ]);
    shop.submit("one");
    let connect = r#"python3 -S -c "import socket; socket.create_connection(('$HOST', $PORT))""#;
    exec_in_first_replica(&shop, connect);
    assert_eq!(predict(shop.gateway(), "", &[]).0, 503);

    exec_in_first_replica(&shop, "touch go");
    assert_eq!(shop.cluster.wait_over("shop-1", TIMEOUT)["state"], "succeeded");
    let (status, answer) = predict(shop.gateway(), "", &[]);
    assert_eq!((status, &answer["mode"]), (200, &"one".into()));
    shop.stop();
}
