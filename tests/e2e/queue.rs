//! Tests `queue`, `why`, `usage` and weights as two teams that share one node see them.

use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TIMEOUT: Duration = Duration::from_secs(60);

/// A submitter who has a role in only one project.
struct TeamMember<'a> {
    cluster: &'a Cluster,
    project: &'static str,
    token: String,
}

impl<'a> TeamMember<'a> {
    fn new(cluster: &'a Cluster, name: &str, project: &'static str) -> Self {
        let admin = |args: &[&str]| cluster.cli(cluster.root(), args).exits(0);
        admin(&["user", "set", name, "--role", "submitter", "--project", project]);
        let created = admin(&["token", "create", "user", name, "-o", "json"]).json();
        Self { cluster, project, token: created["token"].as_str().expect("a token").to_owned() }
    }

    /// Runs the CLI and returns its stdout.
    fn cli(&self, args: &[&str]) -> String {
        let mut command = self.cluster.command(&self.cluster.folder(self.project), args);
        command.env("RUNYARD_TOKEN", &self.token).env("RUNYARD_PROJECT", self.project);
        let output = command.output().expect("the binary starts");
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.cli(&[args, &["-o", "json"]].concat())).expect("JSON")
    }

    /// Submits a pipeline whose only stage waits for the barrier.
    fn submit(&self, name: &str, stage: &str, flags: &[&str]) {
        let pipeline = format!(
            "version: 3\nname: {name}\nstages:\n  a: {{ {stage}, cache: false, \
             run: 'while [ ! -e hold/go ]; do sleep 0.1; done', \
             inputs: {{ hold: {{ from: 'mount:HOLD', at: hold }} }} }}\n"
        );
        let pipeline = self.cluster.hold().named_in(&pipeline);
        write_files(&self.cluster.folder(self.project), &[("runyard.yaml", &pipeline)]);
        self.cli(&[&["run"], flags].concat());
    }

    fn wait_for_queued(&self, tasks: u64) {
        wait_for(&format!("{tasks} queued tasks"), TIMEOUT, || {
            let queue = self.json(&["queue"]);
            let items = queue["items"].as_array().into_iter().flatten();
            let queued: u64 = items.filter_map(|item| item["tasks"].as_u64()).sum();
            if queued == tasks { Ok(()) } else { Err(queue.to_string()) }
        });
    }
}

#[test]
fn teams_see_the_order_the_holders_and_their_usage_but_not_each_others_names() {
    let cluster = Cluster::builder(BINARY).agents(1).gpus(2).start();
    let admin = |args: &[&str]| cluster.cli(cluster.root(), args).exits(0);
    let ada = TeamMember::new(&cluster, "ada", "vision");
    let bob = TeamMember::new(&cluster, "bob", "speech");
    admin(&["quota", "set", "speech", "--weight", "3"]);
    let quota = admin(&["quota", "set", "speech", "--runs", "9", "-o", "json"]).json();
    assert_eq!((&quota["items"][0]["weight"], &quota["items"][0]["runs"]), (&3.into(), &9.into()));

    ada.submit("first", "timeout: 1h, resources: { gpu: 1, cpu: 0.1 }", &["--wait-for", "running"]);
    bob.submit("large", "resources: { gpu: 2, cpu: 0.1 }", &["-d"]);
    bob.wait_for_queued(1);
    let backlog = "matrix: { axes: { n: [1, 2, 3, 4, 5] } }, resources: { gpu: 1, cpu: 0.1 }";
    ada.submit("grid", backlog, &["-d"]);
    ada.wait_for_queued(6);

    let queue = admin(&["queue", "-o", "json"]).json();
    let row = |at: usize| {
        ["position", "task", "tasks", "user", "status"]
            .map(|key| queue["items"][at][key].to_string())
    };
    assert_eq!(row(0).join(" "), r#"1 "large-1/a" 1 "bob" "reserved""#, "{queue}");
    assert_eq!(row(1).join(" "), r#"2 "grid-1/a[0]" 5 "ada" "waiting""#, "{queue}");
    assert_eq!(queue["reservations"][0]["task"], "large-1/a", "{queue}");
    assert_eq!(queue["projects"][0]["gpu"]["share"], 1.5, "{queue}");

    let why = admin(&["why", "large-1", "--project", "speech"]).stdout;
    for part in ["position: 1", "held by ada (first-1 in vision): 1 GPU", "request 1 GPU per node"]
    {
        assert!(why.contains(part), "`{part}` is missing in\n{why}");
    }
    let why = ada.cli(&["why", "grid-1"]);
    for part in ["position: 2", "held by other projects: a reservation", "set `timeout: 5"] {
        assert!(why.contains(part), "`{part}` is missing in\n{why}");
    }
    for format in ["wide", "json", "csv", "markdown", "name"] {
        for verb in [&["queue"][..], &["usage"], &["why", "large-1"]] {
            let seen = bob.cli(&[verb, &["-o", format]].concat());
            for name in ["ada", "vision", "first-1", "grid-1"] {
                assert!(!seen.contains(name), "{verb:?} names {name}:\n{seen}");
            }
        }
    }

    ada.cli(&["cancel", "grid-1"]);
    cluster.hold().release();
    let run = wait_for("the end of large-1", TIMEOUT, || {
        let run = bob.json(&["describe", "large-1"]);
        if run["state"] == "succeeded" { Ok(run) } else { Err(run.to_string()) }
    });
    let usage = bob.json(&["usage", "--by", "user"]);
    let items = usage["items"].as_array().expect("a list");
    let own = items.iter().find(|item| item["user"] == "bob");
    assert_eq!(own.map_or(Some(0), |own| own["gpu_ms"].as_u64()), run["device_ms"].as_u64());
    let others = items.last().expect("ada's task ran");
    assert!(others["hidden"] == true && others["gpu_ms"].as_u64() > Some(0), "{usage}");
    assert!(usage["recorded_since_ms"].is_u64(), "{usage}");
}
