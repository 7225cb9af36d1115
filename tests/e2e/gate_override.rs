//! Tests `runyard approve --override-reason`, and the scores that `runyard releases` shows.

use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, wait_for, write_files};
use serde_json::json;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TIMEOUT: Duration = Duration::from_secs(60);

const PIPELINE: &str = r#"version: 3
name: churn
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: cp -r model out
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: cp "$RUNYARD_INPUT_MODEL/rows.csv" rows.csv
    results: { files: rows.csv, id: id }
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.5, margin: 2pt } }
      promote: { model: train.model, to: churn@champion }
  announce: { run: echo released, needs: gate }
"#;

/// Returns the results of a model that is right on `percent` of 1,000 examples.
fn rows(percent: u32) -> String {
    let rows = (0..1_000).map(|id| format!("e{id},{}\n", u8::from(id < percent * 10)));
    format!("id,correct\n{}", rows.collect::<String>())
}

#[track_caller]
fn assert_says(output: CliOutput, parts: &[&str]) {
    let text = format!("{}{}", output.stdout, output.stderr);
    for part in parts {
        assert!(text.contains(part), "no `{part}` in: {text}");
    }
}

#[test]
fn only_an_admin_releases_a_rejected_run_and_the_history_shows_it() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("churn");
    let cli = |line: &str| cluster.cli(&folder, &Vec::from_iter(line.split(' ')));
    let run = |percent| {
        write_files(&folder, &[("runyard.yaml", PIPELINE), ("model/rows.csv", &rows(percent))]);
        cli("run")
    };
    let override_as = |user: &str, role: &str| {
        cli(&format!("user set {user} --role {role} --project default")).exits(0);
        let token = cli(&format!("token create user {user}")).exits(0).stdout;
        let args = ["approve", "churn-2", "--override-reason", "the leak is gone"];
        let output = cluster.command(&folder, &args).env("RUNYARD_TOKEN", token.trim()).output();
        CliOutput::new(args.join(" "), output.expect("the binary starts"))
    };

    run(99).exits(0);
    let command = ["runyard approve churn-2/gate --override-reason TEXT"];
    assert_says(run(85).exits(7), &command);
    assert_says(cli("why churn-2"), &command);
    assert_says(cli("gate show churn-2").exits(7), &command);
    assert_says(cli("gate approve churn-2 --reason please").exits(6), &command);
    assert_says(cli("approve churn-2"), &command);
    assert_says(cli("approve churn-2 --reason please"), &["--override-reason"]);
    assert_says(cli("open churn-2/gate --print"), &["next=/gates/churn-2/gate"]);
    let rejected = cli("gate show churn-2 -o json").json();

    assert_says(override_as("olga", "operator"), &["admin"]);
    override_as("ada", "admin").exits(0);
    assert_eq!(cluster.wait_over("churn-2", TIMEOUT)["state"], "succeeded");
    assert_says(cli("logs churn-2/announce"), &["released"]);

    let gate = cli("gate show churn-2 -o json").exits(0).json();
    assert_eq!((&gate["verdict"], &gate["record"]), (&json!("fail"), &rejected["record"]));
    let overridden = "rejection overridden by ada: the leak is gone";
    assert_says(cli("gate show churn-2"), &[overridden]);
    assert_says(cli("events churn-2"), &["gate.overridden", overridden]);
    assert_says(cli("releases churn"), &["accuracy 99.00%", "accuracy 85.00%", overridden]);
    let release = &cli("releases churn -o json").json()["items"][0];
    assert_eq!(release["state"], "live");
    assert_eq!(release["metrics"][0]["value"], 0.85);
    assert_eq!(release["overridden"], json!({ "principal": "ada", "reason": "the leak is gone" }));

    wait_for("the audit entries", TIMEOUT, || {
        let audit = cli("audit --call OverrideGate -o json").exits(0).json();
        let entries = audit["items"].as_array().into_iter().flatten();
        let entries = Vec::from_iter(entries.map(|entry| json!([entry["user"], entry["result"]])));
        let is_complete = entries == [json!(["olga", "refused"]), json!(["ada", "ok"])]
            && audit["items"][1].to_string().contains("the leak is gone");
        if is_complete { Ok(()) } else { Err(audit.to_string()) }
    });

    let refused = cli("models alias churn@champion 1 --json");
    assert!(refused.stderr.contains(r#""protected_alias""#), "{refused}");

    run(70).exits(7);
}
