//! Tests placement constraints: nodes reserved for certain work, and nodes with planned downtime.

mod drains;

use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// Creates a pipeline with one stage that takes a whole node, appending the keys in `more`.
fn pipeline(cluster: &Cluster, name: &str, more: &str) -> PathBuf {
    let folder = cluster.folder(name);
    let text = format!(
        "version: 3\nname: {name}\nstages:\n  a:\n    run: 'true'\n    cache: false\n    resources: {{ cpu: 2 }}\n{more}"
    );
    write_files(&folder, &[("runyard.yaml", &text)]);
    folder
}

fn submit(cluster: &Cluster, folder: &Path) -> String {
    cluster.cli(folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
}

fn node_of(run: &Value) -> &str {
    run["stages"][0]["tasks"][0]["attempts"][0]["workers"][0]["node"].as_str().unwrap_or_default()
}

#[track_caller]
fn wait_why(cluster: &Cluster, run: &str, part: &str) {
    wait_for(&format!("`{part}` in the reason"), OVER, || {
        let said = cluster.cli(cluster.root(), &["why", run]);
        if said.stdout.contains(part) { Ok(()) } else { Err(said.to_string()) }
    });
}

#[test]
fn node_prefetches_the_input_of_a_waiting_task_of_another_project() {
    const BYTES: usize = 2 << 20;
    let cluster = Cluster::builder(BINARY).agents(1).gpus(1).start();
    let folder = cluster.folder("prefetch");
    let write = |keys: &str| {
        let stage = format!("{{ resources: {{ gpu: 1 }}, {keys} }}");
        let text = format!("version: 3\nname: p\nstages:\n  a: {stage}\n");
        write_files(&folder, &[("runyard.yaml", &text)]);
    };
    write("run: sleep 600");
    let running = submit(&cluster, &folder);
    wait_for("the GPU to be taken", OVER, || {
        let run = cluster.run(&running)?;
        (node_of(&run) == "node-1").then_some(()).ok_or(run.to_string())
    });

    write("run: wc -c rows.bin, inputs: { rows: 'file:rows.bin' }");
    write_files(&folder, &[("rows.bin", &"x".repeat(BYTES))]);
    let waiting = cluster.cli(&folder, &["run", "-d", "--project", "other"]).exits(0).stdout;
    wait_for("the input in the cache", OVER, || {
        let listed = cluster.cli(&folder, &["cache", "ls", "-o", "json"]).json();
        let mut items = listed["items"][0]["items"].as_array().into_iter().flatten();
        let is_cached = items.any(|item| item["bytes"].as_u64() >= Some(BYTES as u64));
        is_cached.then_some(()).ok_or(listed.to_string())
    });

    cluster.cli(&folder, &["cancel", &running]).exits(0);
    cluster.cli(&folder, &["watch", waiting.trim(), "--project", "other"]).exits(0);
}

#[test]
fn tainted_node_accepts_only_stages_that_tolerate_it() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let taint = |text: &str| cluster.cli(cluster.root(), &["nodes", "taint", "node-1", text]);
    taint("team=vision:NoSchedule").exits(0);
    let listed = cluster.cli(cluster.root(), &["nodes", "ls"]).exits(0).stdout;
    assert!(listed.contains("tainted team=vision"), "{listed}");

    let plain = pipeline(&cluster, "plain", "");
    let refused = cluster.cli(&plain, &["run", "-d", "--strict"]);
    assert!(refused.code != Some(0) && refused.stderr.contains("`tolerations`"), "{refused}");
    let waits = submit(&cluster, &plain);
    wait_why(&cluster, &waits, "tainted team=vision, which the stage does not tolerate");
    let own = pipeline(&cluster, "own", "    tolerations: team=vision\n");
    let over = cluster.wait_over(&submit(&cluster, &own), OVER);
    assert_eq!((&over["state"], node_of(&over)), (&"succeeded".into(), "node-1"), "{over}");

    taint("team-").exits(0);
    assert_eq!(cluster.wait_over(&waits, OVER)["state"], "succeeded");
}

#[test]
fn stage_is_placed_by_node_labels_from_agent_flags_or_cli() {
    let mut cluster =
        Cluster::builder(BINARY).agents(2).agent_flags(&["--label", "disk=hdd"]).start();
    let label = |text: &str| cluster.cli(cluster.root(), &["nodes", "label", "node-2", text]);
    let folder = cluster.folder("fast");
    let text = "version: 3\nname: fast\nstages:\n  a: { run: 'true', cache: false, resources: { labels: { disk: [nvme, ssd] } } }\n";
    write_files(&folder, &[("runyard.yaml", text)]);
    let refused = cluster.cli(&folder, &["run", "-d", "--strict"]);
    let told = refused.stderr.contains("has no label disk=nvme or ssd");
    assert!(refused.code != Some(0) && told, "{refused}");
    let waits = submit(&cluster, &folder);
    wait_why(&cluster, &waits, "2 nodes: no label disk=nvme or ssd");

    // An operator's label overrides the agent's, even after the agent restarts.
    label("disk=nvme").exits(0);
    let over = cluster.wait_over(&waits, OVER);
    assert_eq!((&over["state"], node_of(&over)), (&"succeeded".into(), "node-2"), "{over}");
    cluster.kill("node-2");
    cluster.start("node-2");
    let over = cluster.wait_over(&submit(&cluster, &folder), OVER);
    assert_eq!((&over["state"], node_of(&over)), (&"succeeded".into(), "node-2"), "{over}");
    let listed = cluster.cli(cluster.root(), &["nodes", "ls", "-o", "wide"]).exits(0).stdout;
    assert!(listed.contains("disk=nvme") && listed.contains("disk=hdd"), "{listed}");

    let label = |text: &str| cluster.cli(cluster.root(), &["nodes", "label", "node-2", text]);
    label("disk-").exits(0);
    let own = label("disk-");
    assert!(own.code != Some(0) && own.stderr.contains("is set by its agent"), "{own}");
    let waits = submit(&cluster, &folder);
    wait_why(&cluster, &waits, "2 nodes: no label disk=nvme or ssd");
    cluster.stop();
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn node_is_empty_during_maintenance_and_accepts_only_work_that_ends_before() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let maintain = |args: &[&str]| {
        let all = [&["nodes", "maintenance"], args].concat();
        cluster.cli(cluster.root(), &all).exits(0)
    };
    let weekly = ["--every", "7d", "--reason", "new fan"];
    maintain(&[&["node-1", "--at", "1h", "--for", "1h"], &weekly[..]].concat());
    let long = submit(&cluster, &pipeline(&cluster, "long", "    timeout: 2h\n"));
    wait_why(&cluster, &long, "maintenance starts within the task's expected");
    let short = submit(&cluster, &pipeline(&cluster, "short", "    timeout: 10m\n"));
    assert_eq!(cluster.wait_over(&short, OVER)["state"], "succeeded");
    let listed = maintain(&["ls"]).stdout;
    assert!(listed.contains("new fan") && listed.contains("7d"), "{listed}");
    maintain(&["cancel", "1"]);
    assert_eq!(cluster.wait_over(&long, OVER)["state"], "succeeded");

    maintain(&["node-1", "--at", "0s", "--for", "20s", "--reason", "reboot"]);
    let after = submit(&cluster, &pipeline(&cluster, "after", ""));
    wait_for("the end of the maintenance", OVER, || {
        let planned = maintain(&["ls", "-o", "json"]).json();
        if planned["items"] == serde_json::json!([]) { Ok(()) } else { Err(planned.to_string()) }
    });
    assert_eq!(cluster.wait_over(&after, OVER)["state"], "succeeded");
    let events = cluster.cli(cluster.root(), &["events", "node-1"]).exits(0).stdout;
    let place = |part: &str| events.find(part).unwrap_or_else(|| panic!("no `{part}`: {events}"));
    assert!(place("draining by") < place("open by"), "{events}");
    assert!(events.contains(": maintenance: reboot"), "{events}");
}
