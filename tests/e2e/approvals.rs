//! Tests stages that wait for `runyard approve`.

use std::path::PathBuf;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, skip_without, wait_for, write_files};
use serde_json::Value;

use crate::web_ui::user_token;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TIMEOUT: Duration = Duration::from_secs(60);

const REVIEWED: &str = "version: 3
name: p
stages:
  build: { run: echo built }
  review: { needs: build, approval: operator, run: echo ok, cache: true, matrix: { axes: { n: [1, 2] } } }
  announce: { needs: review, run: echo done }
  never: { if: 'false', approval: admin, run: echo never }
";

const SWEEP_AND_GATE: &str = r#"version: 3
name: p
stages:
  search:
    approval: submitter
    run: echo "{\"loss\":$RUNYARD_PARAM_X}" >> "$RUNYARD_METRICS"
    tune: { method: grid, metric: { name: loss, goal: min }, parameters: { x: { values: [1, 2] } } }
  eval:
    run: printf 'example_id,correct\na,1\n' > rows.csv
    results: rows.csv
  gate:
    approval: admin
    gate: { results: eval, checks: { correct: { metric: correct, min: 0.5 } } }
"#;

struct Project {
    cluster: Cluster,
    folder: PathBuf,
}

impl Project {
    fn start(pipeline: &str) -> Self {
        let cluster = Cluster::builder(BINARY).agents(1).start();
        let folder = cluster.folder("project");
        write_files(&folder, &[("runyard.yaml", pipeline)]);
        Self { cluster, folder }
    }

    /// Runs a command line as the admin, and checks its exit code and that it prints `text`.
    #[track_caller]
    fn check(&self, line: &str, code: i32, text: &str) {
        let args: Vec<_> = line.split(' ').collect();
        let output = self.cluster.cli(&self.folder, &args).exits(code);
        assert!(output.stdout.contains(text) || output.stderr.contains(text), "{text}: {output}");
    }

    /// Approves `p-1` as a new user who is named after the role.
    fn approve_as(&self, role: &str) -> CliOutput {
        let mut command = self
            .cluster
            .command(&self.folder, &["approve", "p-1", "--reason", "checked", "-o", "json"]);
        command.env("RUNYARD_TOKEN", user_token(&self.cluster, role, role, "default"));
        CliOutput::new(format!("approve as {role}"), command.output().expect("it starts"))
    }

    #[track_caller]
    fn wait_for_request(&self, run: &str, name: &str) {
        wait_for("the request for approval", TIMEOUT, || {
            let run = self.cluster.run(run)?;
            if stage(&run, name)["approval"]["state"] == "waiting" {
                Ok(())
            } else {
                Err(run.to_string())
            }
        });
    }
}

fn stage<'a>(run: &'a Value, name: &str) -> &'a Value {
    run["stages"].as_array().into_iter().flatten().find(|it| it["name"] == name).expect("the stage")
}

#[test]
fn stage_waits_for_its_role_in_every_run_and_records_the_decision() {
    let project = Project::start(REVIEWED);
    project.check("plan", 0, "waits for `runyard approve` by the operator role");
    project.check("run --detach", 0, "p-1");
    project.wait_for_request("p-1", "review");
    let command = "runyard approve p-1/review --reason TEXT";
    for (line, code) in [("why p-1", 0), ("ps", 0), ("describe p-1", 0), ("approve p-1", 6)] {
        project.check(line, code, command);
    }
    project.check("approve p-1/review[0] --reason one", 3, "covers all tasks");
    project.check("approve p-1/build --reason none", 6, "has no `approval:`");
    let refused = project.approve_as("submitter");
    assert!(
        refused.code != Some(0) && refused.stderr.contains("`approval: operator`"),
        "{refused}"
    );

    let approval = project.approve_as("operator").exits(0).json();
    assert_eq!(
        ["state", "principal", "reason"].map(|key| approval[key].as_str()),
        ["approved", "operator", "checked"].map(Some)
    );
    let run = project.cluster.wait_over("p-1", TIMEOUT);
    assert_eq!(run["state"], "succeeded", "{run}");
    assert_eq!(stage(&run, "review")["approval"]["decided_ms"], approval["decided_ms"]);
    project.check("describe p-1", 0, "review was approved by operator at ");
    project.check("events p-1", 0, "approved by operator: checked");
    project.check("audit --call DecideStage -o json", 0, "stage review, approve, reason checked");

    // A cached stage asks too, and so does a retry.
    project.check("run --detach", 0, "p-2");
    project.wait_for_request("p-2", "review");
    project.check("reject p-2 --reason frozen", 0, "rejected p-2/review");
    let run = project.cluster.wait_over("p-2", TIMEOUT);
    assert_eq!([&run["state"], &stage(&run, "announce")["state"]], ["failed", "skipped"]);
    project.check("why p-2", 0, ": frozen");
    project.check("retry p-2", 0, "p-2");
    project.wait_for_request("p-2", "review");
    project.check("approve p-2/review --reason thawed", 0, "approved p-2/review");
    let run = project.cluster.wait_over("p-2", TIMEOUT);
    assert_eq!(stage(&run, "review")["tasks"][0]["cached"], true, "{run}");

    project.check("run --detach --only announce", 0, "p-3");
    project.wait_for_request("p-3", "announce");
}

#[test]
fn sweep_and_gate_are_decided_separately() {
    let project = Project::start(SWEEP_AND_GATE);
    project.check("run --detach", 0, "p-1");
    for name in ["search", "gate"] {
        project.wait_for_request("p-1", name);
    }
    project.check("watch p-1/eval --wait-for succeeded", 0, "runyard approve p-1/gate");
    project.check("approve p-1 --reason both", 3, "several stages are waiting: search, gate");
    project.check("reject p-1/gate --reason stale", 0, "rejected p-1/gate");
    project.approve_as("submitter").exits(0);
    project.check("watch p-1", 1, "gate was rejected by");
    let run = project.cluster.wait_over("p-1", TIMEOUT);
    assert_eq!(stage(&run, "search")["state"], "succeeded", "{run}");
}

const REGIONS: &str = r#"version: 3
name: p
defaults: { resources: { cpu: 0.1 } }
stages:
  train: { run: mkdir out && cp skill out, code: [skill], outputs: { model: out } }
  eval:
    evaluates: { model: train.model }
    code: [skill]
    run: (echo id,correct; seq -f e%g,1 100) > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { correct: { metric: correct, min: 0.5 } }
      promote: { model: train.model, to: p@champion }
  eu:
    needs: gate
    approval: operator
    code: [serve.sh]
    deploy: { name: eu, tier: production, model: p@champion, run: sh serve.sh }
  smoke: { needs: eu, cache: true, code: [smoke.sh], run: sh smoke.sh }
  us: { needs: smoke, code: [serve.sh], deploy: { name: us, model: p@champion, run: sh serve.sh } }
"#;

#[test]
fn deploy_stage_asks_nobody_if_later_stages_are_cached_or_unchanged() {
    if skip_without(&["python3"]) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let project = Project { folder: cluster.folder("project"), cluster };
    let serve = r#"exec python3 -S -m http.server "$PORT" --bind "$HOST""#;
    let submit = |files: &[(&str, &str)]| {
        write_files(&project.folder, files);
        project.check("run --detach", 0, "p-");
    };

    submit(&[("runyard.yaml", REGIONS), ("skill", "1"), ("serve.sh", serve), ("smoke.sh", "true")]);
    project.wait_for_request("p-1", "eu");
    project.check("approve p-1 --reason first", 0, "approved p-1/eu");
    assert_eq!(project.cluster.wait_over("p-1", TIMEOUT)["state"], "succeeded");

    submit(&[("README.md", "text")]);
    assert_eq!(project.cluster.wait_over("p-2", TIMEOUT)["state"], "succeeded");
    project.check("describe p-2", 0, "there was nothing to approve");

    submit(&[("smoke.sh", "echo changed")]);
    project.wait_for_request("p-3", "eu");
}
