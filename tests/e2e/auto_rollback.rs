//! Tests automatic rollback of a model that passes evaluation but fails once it serves all traffic.
//! The gateway returns to the previous revision, with or without a coordinator.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use runyard_harness::{
    COORDINATOR, Cluster, http_get, scored_model_pipeline, scored_model_rows, wait_for, write_files,
};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(120);
/// Longer than a loaded host takes from a promotion to the errors that trigger the rollback.
const KEEP_WARM: Duration = Duration::from_secs(20);

const SERVED: &str = r#"  serve:
    needs: gate
    resources: { cpu: 0.1 }
    deploy:
      name: alone
      model: alone@champion
      run: python3 -S serve.py
      ready: { path: /ready, within: 1m }
      drain: 1s
      keep-warm: 20s
"#;

/// A server that responds with the model's kind. A bad model returns 500 from its tenth request on.
const SERVE: &str = r#"import itertools, os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

with open(os.environ["RUNYARD_MODEL"] + "/kind") as file:
    kind = file.read().strip()
requests = itertools.count(1)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        late = self.path != "/ready" and next(requests) >= 10
        body = kind.encode()
        self.send_response(500 if late and kind != "good" else 200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

fn ask(gateway: SocketAddr) -> (u16, String) {
    http_get(gateway, "/alone/")
}

/// Deploys a model of the given kind.
fn deploy(cluster: &Cluster, folder: &Path, kind: &str) {
    cluster.cli(folder, &["run", "--wait", "-p", &format!("kind={kind}")]).exits(0);
}

/// Sends requests until the gateway has rolled back. Returns the number that failed.
fn asks_until_back(gateway: SocketAddr, kind: &str) -> u64 {
    let mut errors = 0;
    let deadline = std::time::Instant::now() + runyard_harness::scaled_timeout(PATIENCE);
    while std::time::Instant::now() < deadline {
        match ask(gateway) {
            (200, body) if body == "good" && errors > 0 => return errors,
            (500, body) if body == kind => errors += 1,
            (200, body) if body == kind => {}
            other => panic!("{other:?} of {kind}, after {errors} errors"),
        }
    }
    panic!("never rolled back: {errors} requests failed");
}

/// Waits until the coordinator has recorded the rollback of `revision`, and checks its report
/// against what the test saw. The first revision must answer throughout; once it is recorded as
/// serving, it can no longer be retired.
fn taken_in(cluster: &Cluster, folder: &Path, revision: usize, errors: u64) {
    let gateway = cluster.gateway().expect("it has one");
    let shown = wait_for("the rollback", PATIENCE, || {
        assert_eq!(ask(gateway), (200, "good".to_owned()));
        let said = cluster.cli(folder, &["deploy", "get", "alone", "-o", "json"]);
        if said.code != Some(0) {
            return Err(said.to_string());
        }
        let shown = said.json();
        let state = shown["revisions"][revision - 1]["state"].clone();
        if state == "rolled_back" { Ok(shown) } else { Err(shown.to_string()) }
    });
    assert_eq!(shown["serving_revision"], 1, "{shown}");
    let reason = shown["revisions"][revision - 1]["reason"].to_string();
    assert!(
        reason.contains(&format!("revision {revision}")) && reason.contains("failed"),
        "{reason}"
    );
    let models = cluster.cli(folder, &["models", "get", "alone", "-o", "json"]).exits(0).json();
    assert_eq!(models["aliases"][0]["version"], 1, "the alias is back: {models}");
    let versions = models["versions"].as_array().cloned().unwrap_or_default();
    let bad = versions.iter().find(|version| version["version"] == revision as u64);
    assert_eq!(bad.expect("it is registered")["status"], "rolled_back", "{models}");
    let events = cluster.cli(folder, &["events", "alone"]).exits(0);
    let affected = format!("{errors} requests");
    assert!(events.stdout.contains(&affected), "`{affected}` is missing in {events}");
}

/// Asserts that the gate of `alone-3` waits for an approval, because `alone@2` was rolled back.
fn assert_third_gate_waits(cluster: &Cluster, folder: &Path, reason: &str) {
    let waiting = wait_for("the gate to wait", PATIENCE, || {
        let said = cluster.cli(folder, &["gate", "show", "alone-3", "-o", "json"]);
        if said.stdout.contains("rolled back") { Ok(said.json()) } else { Err(said.to_string()) }
    });
    assert_eq!(waiting["decision"], "waiting", "{waiting}");
    for part in ["alone@2", reason, "runyard approve alone-3/gate"] {
        assert!(waiting["reason"].to_string().contains(part), "{waiting}");
    }
}

/// Returns a cluster that serves the good model, its gateway and the pipeline's folder.
fn serve_good_model(keep_warm: Duration) -> (Cluster, SocketAddr, PathBuf) {
    let served = SERVED.replace("20s", &format!("{}s", keep_warm.as_secs()));
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let gateway = cluster.gateway().expect("it has one");
    let folder = cluster.folder("repository");
    write_files(
        &folder,
        &[
            ("runyard.yaml", &scored_model_pipeline("alone", &served)),
            ("serve.py", SERVE),
            ("rows.csv", &scored_model_rows()),
        ],
    );
    deploy(&cluster, &folder, "good");
    assert_eq!(ask(gateway), (200, "good".to_owned()));
    (cluster, gateway, folder)
}

#[test]
fn failing_revision_is_rolled_back_without_a_coordinator_and_stays_out() {
    let (mut cluster, gateway, folder) = serve_good_model(Duration::from_secs(600));
    deploy(&cluster, &folder, "bad");
    cluster.kill(COORDINATOR);
    let errors = asks_until_back(gateway, "bad");
    cluster.start(COORDINATOR);
    taken_in(&cluster, &folder, 2, errors);

    // A file that the server does not use is no reason to try the model again.
    write_files(&folder, &[("notes.py", "print('hello')\n")]);
    cluster.cli(&folder, &["run", "--detach", "-p", "kind=bad"]).exits(0);
    assert_third_gate_waits(&cluster, &folder, "failed");
    assert_eq!(ask(gateway), (200, "good".to_owned()));
    cluster.stop();
}

#[test]
#[ignore = "long: the leader's `deploy` tests cover the end of the keep-warm period"]
fn failing_promoted_revision_is_rolled_back_with_and_without_coordinator() {
    let (mut cluster, gateway, folder) = serve_good_model(KEEP_WARM);
    deploy(&cluster, &folder, "bad");
    let errors = asks_until_back(gateway, "bad");
    taken_in(&cluster, &folder, 2, errors);
    assert_eq!(ask(gateway), (200, "good".to_owned()));

    // Repeat with the coordinator down. The previous revision must keep serving past its keep-warm
    // period.
    cluster.cli(&folder, &["unpin", "alone"]).exits(0);
    deploy(&cluster, &folder, "worse");
    let promoted = Instant::now();
    cluster.kill(COORDINATOR);
    let errors = asks_until_back(gateway, "worse");
    // Real time is the input: nothing reports the end of that period without a coordinator.
    std::thread::sleep(KEEP_WARM.saturating_sub(promoted.elapsed()) + Duration::from_millis(500));
    assert_eq!(ask(gateway), (200, "good".to_owned()));
    cluster.start(COORDINATOR);
    // The coordinator's clock stood still, so the period ends again after its return.
    let until = Instant::now() + KEEP_WARM + Duration::from_secs(3);
    while Instant::now() < until {
        assert_eq!(ask(gateway), (200, "good".to_owned()));
        std::thread::sleep(Duration::from_millis(50));
    }
    taken_in(&cluster, &folder, 3, errors);
    cluster.stop();
}

#[test]
#[ignore = "long: the leader's `releases` tests cover the rules"]
fn rolled_back_model_stays_out_until_an_operator_gives_a_reason() {
    let mut cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let gateway = cluster.gateway().expect("it has one");
    let folder = cluster.folder("repository");
    let cli = |arguments: &[&str]| cluster.cli(&folder, arguments);
    let serves = |kind: &str| {
        wait_for("the model to serve", PATIENCE, || match ask(gateway) {
            (200, body) if body == kind => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    let server = SERVE.replace(">= 10", "< 0");
    write_files(
        &folder,
        &[
            ("runyard.yaml", &scored_model_pipeline("alone", SERVED)),
            ("serve.py", &server),
            ("rows.csv", &scored_model_rows()),
        ],
    );
    deploy(&cluster, &folder, "good");
    deploy(&cluster, &folder, "odd");
    cli(&["rollback", "alone", "--reason", "odd answers"]).exits(0);
    serves("good");

    // A file that the server does not use is no reason to try the model again.
    write_files(&folder, &[("notes.py", "print('hello')\n")]);
    cli(&["run", "--detach", "-p", "kind=odd"]).exits(0);
    assert_third_gate_waits(&cluster, &folder, "odd answers");
    let refused = cli(&["models", "alias", "alone@staging", "2"]);
    assert!(refused.code != Some(0) && refused.stderr.contains("odd answers"), "{refused}");
    assert_eq!(ask(gateway), (200, "good".to_owned()));

    cli(&["approve", "alone-3", "--reason", "the client was at fault"]).exits(0);
    cli(&["watch", "alone-3"]).exits(0);
    serves("odd");
    let shown = cli(&["gate", "show", "alone-3", "-o", "json"]).exits(0).json();
    assert_eq!(shown["reason"], "the client was at fault", "{shown}");

    cli(&["rollback", "alone"]).exits(0);
    wait_for("the rollback to finish", PATIENCE, || {
        let shown = cli(&["deploy", "get", "alone", "-o", "json"]).exits(0).json();
        if shown["state"] == "serving" { Ok(()) } else { Err(shown.to_string()) }
    });
    serves("good");

    // The server was the same in both releases, so a change to it is no fix.
    write_files(
        &folder,
        &[("serve.py", &server.replace("kind.encode()", "kind.upper().encode()"))],
    );
    cli(&["run", "--detach", "-p", "kind=odd"]).exits(0);
    wait_for("the gate to wait", PATIENCE, || {
        let approval = cli(&["approve", "alone-4", "--reason", "the server copes now"]);
        if approval.code == Some(0) { Ok(()) } else { Err(approval.to_string()) }
    });
    serves("ODD");
    cluster.stop();
}
