//! Tests the routes behind the web UI through a follower, as a browser uses them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runyard_harness::{
    HaCluster, scored_model_pipeline, scored_model_rows, skip, wait_for, write_files,
};
use serde_json::{Value, json};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(60);

/// Writes LINES lines and a progress bar, then one more line once it is released, and keeps running.
const TALKS: &str = r#"version: 3
name: talks
stages:
  a:
    run: |
      seq -f 'line %.0f' 0 $((LINES - 1)); printf '10%%\r50%%'
      while [ ! -e hold/go ]; do sleep 0.1; done
      printf '\r100%%\nend\n'; sleep 600
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    resources: { cpu: 0.1 }
"#;

/// A browser's session with one coordinator.
struct WebSession {
    origin: String,
    cookies: PathBuf,
}

impl WebSession {
    /// Starts a session with a follower, by a link from `runyard open`.
    fn log_in(cluster: &HaCluster) -> Self {
        let leader = cluster.leader();
        let follower =
            cluster.names().into_iter().find(|name| *name != leader).expect("a follower");
        let link = cluster.cli_at(&follower, &["open", "--print"]).exits(0).stdout;
        let (_, code) = link.trim().split_once("/?project=default#/login?code=").expect("a link");
        let origin = format!("https://{}", cluster.address(&follower));
        let session = Self { origin, cookies: cluster.root().join("cookies") };
        let log_in = || session.post(&session.origin, "login", &json!({ "code": code })).0;
        assert_eq!([log_in(), log_in()], [200, 401], "the link works once");
        session
    }

    fn request(&self, path: &str, options: &[&str]) -> (u16, String) {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--insecure", "--noproxy", "*", "-w", "%{http_code}"]).args(options);
        curl.arg("-b").arg(&self.cookies).arg("-c").arg(&self.cookies);
        let output = curl.arg(format!("{}/{path}", self.origin)).output().expect("curl runs");
        assert!(output.status.success(), "{path}: {}", String::from_utf8_lossy(&output.stderr));
        let mut body = String::from_utf8_lossy(&output.stdout).into_owned();
        (body.split_off(body.len() - 3).parse().expect("a status"), body)
    }

    fn post(&self, origin: &str, path: &str, body: &Value) -> (u16, String) {
        self.request(
            path,
            &[
                "-H",
                &format!("origin: {origin}"),
                "-H",
                "content-type: application/json",
                "-d",
                &body.to_string(),
            ],
        )
    }

    fn get(&self, path: &str) -> Value {
        let (status, body) = self.request(&format!("api/v1/{path}"), &[]);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    /// Waits until the log of `task` has `total` lines, and `last` are the last two.
    fn wait_for_tail(&self, task: &str, total: u64, last: [&str; 2]) {
        wait_for("the end of the log", PATIENCE, || {
            let window = self.get(&format!("log-lines/{task}?from=-2"));
            let is_there = (0..2).all(|at| window["lines"][at]["text"] == last[at]);
            if is_there && window["total"] == total { Ok(()) } else { Err(window.to_string()) }
        });
    }
}

fn start() -> Option<(HaCluster, WebSession)> {
    if Command::new("curl").arg("--version").output().is_err() {
        skip("no curl: the HTTP API is not tested");
        return None;
    }
    let cluster = HaCluster::start(BINARY, 3, 1);
    let session = WebSession::log_in(&cluster);
    Some((cluster, session))
}

/// Reads a log of `lines` lines while it grows and once it is sealed, and cancels its run.
fn read_log_and_cancel(cluster: &HaCluster, session: &WebSession, lines: u64) {
    let (hold, folder) = (cluster.hold(), cluster.folder("talks"));
    let pipeline = hold.named_in(&TALKS.replace("LINES", &lines.to_string()));
    write_files(&folder, &[("runyard.yaml", &pipeline)]);
    let run = cluster.submit(&folder);
    let (task, last) = (format!("{run}/a"), format!("line {}", lines - 1));
    session.wait_for_tail(&task, lines + 1, [&last, "50%"]);
    hold.release();
    session.wait_for_tail(&task, lines + 2, ["100%", "end"]);

    let (path, cancel) = ("api/v1/rpc/Runs/Cancel", json!({ "run": run, "reason": "enough" }));
    assert_eq!(session.post("https://other.example", path, &cancel).0, 403);
    assert_eq!(session.post(&session.origin, path, &cancel).0, 200);
    wait_for("the audit record", PATIENCE, || {
        let audit = cluster.cli(&folder, &["audit", "--call", "Runs/Cancel", "-o", "json"]).json();
        let record = &audit["items"][0];
        let is_there = record["subject"] == run.as_str() && record["message"] == "reason enough";
        if is_there { Ok(()) } else { Err(audit.to_string()) }
    });
    let middle = lines / 2;
    let window = wait_for("the sealed log", PATIENCE, || {
        let window = session.get(&format!("log-lines/{task}?from={middle}&count=1"));
        if window["is_complete"] == true { Ok(window) } else { Err(window.to_string()) }
    });
    assert_eq!(window["lines"][0]["text"], format!("line {middle}"));
    let found = session.get(&format!("log-search/{task}?text=LINE&from=-1"));
    assert_eq!((&found["matches"], &found["next_from"]), (&json!([]), &Value::Null));
    let found = session.get(&format!("log-search/{task}?text=LINE+{middle}&from={middle}&limit=1"));
    assert_eq!(found["matches"], json!([middle]));
    let (_, whole) = session.request(&format!("api/v1/log-file/{task}"), &[]);
    assert!(whole.starts_with("line 0\n") && whole.contains("\n10%\r50%\r100%\nend\n"));
}

fn run_model(cluster: &HaCluster, folder: &Path, rows: &str, state: &str) -> String {
    write_files(folder, &[("runyard.yaml", &scored_model_pipeline("m", "")), ("rows.csv", rows)]);
    let run = cluster.submit(folder);
    cluster.wait_state(&run, state);
    run
}

#[test]
fn follower_serves_login_logs_actions_tables_and_gate_diffs() {
    let Some((cluster, session)) = start() else { return };
    read_log_and_cancel(&cluster, &session, 3_000);

    let (folder, rows) = (cluster.folder("model"), scored_model_rows());
    run_model(&cluster, &folder, &rows, "succeeded");
    let worse = run_model(&cluster, &folder, &rows.replace("3,1", "3,0"), "failed");
    let table = session.get("table?source=model:m@champion&path=rows.csv");
    assert_eq!(table["columns"], json!(["example_id", "score"]));
    assert_eq!(table["rows"][3], json!(["3", "1"]));
    let mut diff = session.get(&format!("gate-diff/{worse}"));
    // Only the gate's page needs these.
    let fields = diff.as_object_mut().expect("an object");
    assert_eq!(fields.remove("scores"), Some(json!(["score"])));
    assert_eq!(fields.remove("is_goal_assumed"), Some(json!(false)));
    assert_eq!(diff["counts"]["worse"], 20);
    let printed = cluster.cli(&folder, &["gate", "diff", &worse, "-n", "10", "-o", "json"]);
    assert_eq!(diff, printed.json());
}

#[test]
fn session_survives_a_change_of_leader_and_a_copy_of_its_cookie_ends_at_logout() {
    let Some((mut cluster, session)) = start() else { return };
    let copy = WebSession { origin: session.origin.clone(), cookies: cluster.root().join("copy") };
    fs_err::copy(&session.cookies, &copy.cookies).expect("copied");

    let leader = cluster.leader();
    cluster.kill(&leader);
    wait_for("a new leader that knows the session", PATIENCE, || {
        if cluster.leader() == leader {
            return Err("none is elected".to_owned());
        }
        let (status, body) = copy.request("api/v1/me", &[]);
        if status == 200 { Ok(()) } else { Err(format!("{status}: {body}")) }
    });

    assert_eq!(session.post(&session.origin, "logout", &json!({})).0, 204);
    assert_eq!(copy.request("api/v1/me", &[]).0, 401);
}

#[test]
#[ignore = "long: a million lines"]
fn log_of_a_million_lines_is_read_by_line_number() {
    let Some((cluster, session)) = start() else { return };
    read_log_and_cancel(&cluster, &session, 1_000_000);
}
