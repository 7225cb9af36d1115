//! Tests an unkillable process, such as one blocked in the kernel on a dead disk.

use std::path::Path;

use runyard_harness::{AllowedSkip, Cluster, skip_allowed, wait_for};

use super::freezer::Freezer;
use super::{BINARY, OVER, log, repository, submit, wait_running};

/// A pipeline whose second process moves into a cgroup that the test can freeze.
const STUCK: &str = r#"version: 3
name: stuck
stages:
  train:
    run: |
      (echo 0 > FREEZER/cgroup.procs && echo away && exec sleep 100000) &
      exec sleep 100000
    resources: { gpu: 1 }
"#;
const NEXT: &str = r#"version: 3
name: next
stages:
  train: { run: "true", resources: { gpu: 1 }, cache: false }
"#;
const OTHER: &str = "version: 3\nname: other\nstages: { work: { run: \"true\", cache: false } }\n";

#[test]
#[ignore = "long: waits a minute for a process that cannot be killed"]
fn f33_unkillable_process_keeps_its_gpu_and_is_reported_with_identity_and_time() {
    let Some(freezer) = Freezer::make(Path::new("/sys/fs/cgroup/freezer"), "runyard-wedged") else {
        return skip_allowed(AllowedSkip::CgroupV1Freezer, "no writable cgroup v1 freezer");
    };
    let mut cluster = Cluster::builder(BINARY).agents(1).gpus(1).start();
    let stuck = STUCK.replace("FREEZER", &freezer.0.display().to_string());
    let run = submit(&cluster, &repository(&cluster, "stuck", &stuck));
    wait_running(&cluster, &run, "train", 1);
    wait_for("its process to be away", OVER, || {
        let text = log(&cluster, &run);
        if text.contains("away") { Ok(()) } else { Err(text) }
    });
    freezer.set("FROZEN");
    cluster.cli(cluster.root(), &["cancel", &run]).exits(0);

    // The run's result does not wait for the stuck process.
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "cancelled");
    let get =
        || cluster.cli(cluster.root(), &["nodes", "get", "node-1", "-o", "json"]).exits(0).json();
    let node = get();
    let wedged = &node["wedged"][0];
    let key = wedged["key"].as_str().unwrap_or_default();
    assert!(key.starts_with(&format!("{run}/train.1")), "{node}");
    assert!(wedged["why"].as_str().is_some_and(|why| why.contains("sleep (pid ")), "{node}");
    assert!(wedged["since_ms"].as_u64().is_some_and(|since| since > 0), "{node}");
    let next = submit(&cluster, &repository(&cluster, "next", NEXT));
    for (whom, args) in [
        ("who lists nodes", ["nodes", "ls"].as_slice()),
        ("who looks at the node", &["nodes", "get", "node-1"]),
        ("who asks for the run", &["why", &run]),
        ("who waits for its GPU", &["why", &next]),
    ] {
        wait_for(&format!("{whom} to be told"), OVER, || {
            let said = cluster.cli(cluster.root(), args);
            let parts = ["cannot be killed (since 20", "sleep (pid "];
            let is_told = parts.iter().all(|part| said.stdout.contains(part));
            if is_told { Ok(()) } else { Err(said.to_string()) }
        });
    }
    // Other work on the node continues.
    let other = submit(&cluster, &repository(&cluster, "other", OTHER));
    assert_eq!(cluster.wait_over(&other, OVER)["state"], "succeeded");

    // The node recovers automatically.
    freezer.set("THAWED");
    assert_eq!(cluster.wait_over(&next, OVER)["state"], "succeeded");
    let node = get();
    assert_eq!(
        (&node["wedged"], &node["health"]),
        (&serde_json::json!([]), &"ok".into()),
        "{node}"
    );
    cluster.stop();
}
