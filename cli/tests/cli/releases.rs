//! Tests what the command line shows of releases.

use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TIMEOUT: Duration = Duration::from_secs(60);
const PIPELINE: &str = include_str!("../tiny.yaml");

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is missing in\n{text}");
}

#[test]
fn commands_say_what_waits_and_how_each_release_ended() {
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let folder = cluster.folder("repository");
    let call = |line: &str| cluster.cli(&folder, &Vec::from_iter(line.split(' ')));
    let wait_for_output = |line: &str, part: &str| {
        wait_for(part, TIMEOUT, || {
            let output = call(line);
            if output.stdout.contains(part) { Ok(()) } else { Err(output.to_string()) }
        });
    };
    let submit = |from: &str, to: &str| {
        let text = PIPELINE.replace(from, to) + "    approval: operator\n";
        write_files(&folder, &[("runyard.yaml", &text)]);
        call("run --detach").exits(0)
    };
    call("releases tiny").exits(5);

    submit("weights", "one");
    wait_for_output("releases tiny", "runyard approve tiny-1/serve");
    assert_contains(&call("models ls").stdout, "champion=1 (pending)");
    assert_contains(
        &call("models get tiny").stdout,
        "production, protected, owned by pipeline tiny",
    );
    assert_contains(&call("why tiny-1").stdout, "it would deploy tiny@1");
    call("approve tiny-1 --reason ok").exits(0);
    call("watch tiny-1").exits(0);

    submit("weights", "two");
    wait_for_output("releases tiny", "runyard approve tiny-2/serve");
    submit("weights", "three");
    wait_for_output("releases tiny", "runyard approve tiny-3/serve");
    call("reject tiny-3 --reason no").exits(0);
    submit("e$i,1", "e$i,0");
    call("watch tiny-4").exits(7);

    for list in ["ps -a", "ps -a --columns state"] {
        let table = call(list).stdout;
        let states: Vec<_> =
            table.lines().skip(1).filter_map(|row| row.split_whitespace().nth(2)).collect();
        assert_eq!(states, ["rejected", "rejected", "superseded", "succeeded"], "{table}");
    }
    assert_eq!(call("ps -a -o template={state}").stdout, "failed\nfailed\ncancelled\nsucceeded\n");
    assert_contains(&call("ps -a -o csv").stdout, "tiny-4,failed,");
    assert_eq!(
        call("releases tiny -o template={run}:{verdict}:{state}").stdout,
        "tiny-4:fail:rejected\ntiny-3:pass:rejected\ntiny-2:pass:superseded\ntiny-1:pass:live\n"
    );
    assert_contains(&call("releases tiny -o csv").stdout, ",tiny@1,tiny-1,,,pass,admin,live,");
    assert_contains(&call("releases tiny -n 1").stderr, "the newest 1 of 4 releases");

    assert_contains(&call("gate show tiny-3").exits(0).stdout, "its release was then rejected");

    let moved = call("models alias tiny@champion 2 --override-reason test").exits(0);
    assert!(!moved.stderr.contains("is pinned"), "a move forward: {}", moved.stderr);
    assert_contains(&moved.stderr, "runyard releases tiny");
    wait_for_output("deploy get tiny", "tiny@2 is waiting for approval by the operator role");
    assert_contains(&call("deploy get tiny").stdout, "alias tiny@champion 1 --override-reason");
    assert_contains(&call("deploy promote tiny --reason ok").exits(0).stderr, "approved tiny@2;");
    wait_for_output("deploy get tiny -o template={serving_revision}", "2");
    assert_contains(&call("rollback tiny").exits(0).stderr, "model tiny@1");
}

#[test]
fn run_says_that_a_scripts_alias_move_was_not_made() {
    const SET_ALIAS: &str = r#"
import os, urllib.request as http
url = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/registered-models/alias"
body = b'{"name": "tiny", "alias": "champion", "version": "1"}'
http.urlopen(http.Request(url, body, {"Content-Type": "application/json"}))
"#;
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("repository");
    let (until_gate, _) = PIPELINE.split_once("  serve:").expect("a deploy stage");
    let pipeline = until_gate.replace("mkdir", "python3 alias.py && mkdir");
    write_files(&folder, &[("runyard.yaml", &pipeline), ("alias.py", SET_ALIAS)]);
    cluster.cli(&folder, &["models", "add", "tiny", "alias.py"]).exits(0);

    let warning = "tiny@champion was not moved";
    assert_contains(&cluster.cli(&folder, &["run"]).exits(0).stderr, warning);
    assert_contains(&cluster.cli(&folder, &["describe", "tiny-1"]).exits(0).stdout, warning);
}

#[test]
fn commands_say_why_a_model_did_not_reach_production() {
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let folder = cluster.folder("repository");
    let call = |line: &str| cluster.cli(&folder, &Vec::from_iter(line.split(' ')));
    let write = |text: &str| write_files(&folder, &[("runyard.yaml", text)]);

    // The second run overtakes the first.
    let wait = "inputs: { hold: { from: 'mount:HOLD', at: hold } }\n    \
        run: until [ -e hold/go ]; do sleep 0.1; done; mkdir";
    let slow = PIPELINE.replace("weights", "slow").replace("run: mkdir", wait);
    write(&cluster.hold().named_in(&slow));
    call("run --detach").exits(0);
    write(PIPELINE);
    assert!(!call("run").exits(0).stderr.contains("leaves out"));
    cluster.hold().release();
    call("watch tiny-1").exits(0);
    assert_contains(&call("why tiny-1").stdout, "it was skipped: superseded");
    assert_contains(&call("why tiny-1/gate").stdout, "not promoted: tiny@champion stays");
    assert_eq!(
        call("ps -a -o template={state}:{outcome}").stdout,
        "succeeded:\nsucceeded:superseded\n"
    );

    call("run").exits(0);
    assert_contains(&call("why tiny-3").stdout, "no change");

    write(&PIPELINE.replace("weights", "partial"));
    assert!(!call("run --stage gate --no-promote").exits(0).stderr.contains("leaves out"));
    assert!(!call("deploy get tiny").stdout.contains("but tiny serves"));
    assert_contains(&call("run --stage gate").exits(0).stderr, "afterwards with `--from serve`");
    assert_contains(&call("deploy get tiny").stdout, "is version 3, but tiny serves version 1");
    call("run --from serve").exits(0);
    assert!(!call("deploy get tiny").stdout.contains("but tiny serves"));

    let production = "  smoke: { needs: serve, run: 'false' }\n  \
        production: { needs: smoke, deploy: { name: live, model: tiny@champion, run: serve } }\n";
    let staging = PIPELINE.replace("    deploy:\n", "    deploy:\n      tier: staging\n");
    write(&(staging.replace("weights", "staged") + production));
    assert_contains(&call("plan --stage gate").stderr, "`--from serve`");
    assert!(!call("plan --stage serve").stderr.contains("moves for good"));
    call("run").exits(1);
    assert_contains(&call("models get tiny").stdout, "– stopped");
    assert_contains(&call("models get tiny@4 -o json").stdout, "\"status\": \"served\"");

    // Another pipeline's gate waits, because it does not compare with the alias.
    let unchecked = PIPELINE.replace("against:", "# against:").replace(", margin: 10pt", "");
    write(&unchecked.replacen("name: tiny", "name: other", 1));
    let report = call("run --wait -o markdown --stage gate").exits(8);
    assert_contains(&report.stdout, "## ◌ other-1 waiting");
    assert_contains(&report.stdout, "runyard approve other-1/gate");
    assert_contains(&report.stderr, "◌ gate: waiting");
    assert_contains(&call("ps").stdout, "◌ waiting");
    let run = call("describe other-1 -o json").json();
    assert!(run["state"] == "running" && run["awaits_person"] == true, "{run}");

    assert_contains(&call("reject other-1 --reason no").exits(0).stderr, "other-1/gate: refused");
    call("watch other-1 --exit-status").exits(7);
}

#[test]
fn wait_with_a_timeout_outlasts_a_question_and_still_prints_its_report() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let folder = cluster.folder("repository");
    let pipeline = "version: 3\nname: ask\nstages: { upload: { run: x, approval: operator } }\n";
    write_files(&folder, &[("runyard.yaml", pipeline)]);

    let late = cluster.cli(&folder, &["run", "--wait", "-o", "json", "--timeout", "3s"]).exits(8);
    assert_contains(&late.stderr, "timed out");
    assert_eq!(late.json()["name"], "ask-1");
}
