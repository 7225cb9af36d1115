//! Tests parts of a GPU: shares of one device, their memory limits, and MIG profiles.

use runyard_fake_driver::{GpuProcess, MigInstance};

use super::*;

/// Submits a stage that requests `gpu` and runs `script`. In the script, `use N` starts a process
/// that holds `N` GiB of the GPU and has no variables to identify it by, and `await FILE` waits for
/// a barrier file.
fn submit_part(cluster: &Cluster, name: &str, gpu: &str, script: &str) -> String {
    let folder = cluster.folder(&format!("repository-{name}"));
    let pipeline = format!(
        r#"version: 3
name: {name}
stages:
  train:
    run: |
      use() {{ env -i sleep 600 3>"$RUNYARD_DEVICES@$1" & }}
      await() {{ while [ ! -e "hold/$1" ]; do sleep 0.1; done; }}
      echo "share $RUNYARD_GPU_SHARE, $RUNYARD_GPU_MEMORY_BYTES bytes, JAX $XLA_PYTHON_CLIENT_MEM_FRACTION"
      {script}
    cache: false
    retry: {{ max: 1, on: error }}
    resources: {{ gpu: {gpu}, cpu: 0.1 }}
    inputs: {{ hold: {{ from: "mount:HOLD", at: hold }} }}
"#
    );
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(&pipeline))]);
    cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
}

fn open_barrier(cluster: &Cluster, name: &str) {
    std::fs::write(cluster.root().join("hold").join(name), "").expect("written");
}

/// Returns the GiB that each share of the node's first shared device uses.
fn memory_used(node: &Value) -> Vec<Option<u64>> {
    let devices = node["devices"].as_array().into_iter().flatten();
    let shares = devices.flat_map(|device| device["shares"].as_array().into_iter().flatten());
    shares.map(|share| share["memory_used_bytes"].as_u64().map(|bytes| bytes >> 30)).collect()
}

#[test]
fn task_over_its_gpu_share_is_stopped_after_an_agent_restart_and_its_neighbour_succeeds() {
    let (cluster, mut hosts) = cluster(1, 2);
    let host = &mut hosts[0];
    host.play(|scene| scene.gpus.iter_mut().for_each(|gpu| gpu.by_file = true));
    let greedy = submit_part(&cluster, "greedy", "0.5", "use 25; await grow; use 20; await never");
    let modest = submit_part(&cluster, "modest", "{ share: 40GiB }", "use 30; await go");
    let node = host
        .until(&cluster, "both shares in use", |node| memory_used(node) == [Some(25), Some(30)]);
    let devices = node["devices"].as_array().expect("a list");
    assert_eq!(devices.iter().filter(|device| device["held_by"] == "").count(), 1, "{node}");
    let shown = |arguments: &[&str]| cluster.cli(cluster.root(), arguments).exits(0).stdout;
    let text = shown(&["nodes", "get", &host.name]);
    assert!(
        text.contains("1 in 2 shares") && text.contains("greedy-1/train.1:0 holds 0.5"),
        "{text}"
    );

    host.kill();
    open_barrier(&cluster, "grow");
    host.start(&cluster, &[]);
    let run = cluster.wait_over(&greedy, OVER);
    let only = attempts(&run);
    assert_eq!((only.len(), &only[0]["outcome"]), (1, &Value::from("failure")), "{run}");
    let reason = only[0]["reason"].as_str().expect("a reason");
    assert!(
        reason.contains("used 46080 MiB") && reason.contains("share of 0.5 is 40960 MiB"),
        "{reason}"
    );
    let log = shown(&["logs", &greedy]);
    assert!(log.contains("share 0.5, 42949672960 bytes, JAX 0.375"), "{log}");

    // The neighbour's process does not keep the stopped worker from being released.
    host.until(&cluster, "one share left", |node| memory_used(node) == [Some(30)]);
    assert!(shown(&["nodes", "ls"]).contains("0.5/2"));
    open_barrier(&cluster, "go");
    let run = cluster.wait_over(&modest, OVER);
    assert_eq!((&run["state"], attempts(&run).len()), (&Value::from("succeeded"), 1), "{run}");
}

#[test]
fn mig_profile_selects_its_instance() {
    let (cluster, mut hosts) = cluster(1, 2);
    let instance = |profile: &str| MigInstance {
        uuid: format!("MIG-{profile}"),
        name: format!("NVIDIA H100 80GB HBM3 MIG {profile}"),
        memory_bytes: 20 << 30,
        memory_used_bytes: 0,
    };
    let instances = ["1g.20gb", "2g.20gb", "3g.40gb"].map(instance);
    hosts[0].play(|scene| scene.gpus[1].slices = Some(instances.into()));
    hosts[0].until(&cluster, "the instances", |node| node.to_string().contains("MIG-2g.20gb"));
    let run = submit_part(&cluster, "mig", "{ mig: 2g.20gb }", "true");
    let run = cluster.wait_over(&run, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    assert_eq!(attempts(&run)[0]["workers"][0]["devices"][0], "MIG-2g.20gb", "{run}");
}

#[test]
#[ignore = "long: waits for several series of device samples"]
fn shared_gpu_reports_foreign_processes_unchecked_memory_and_faults() {
    let (cluster, mut hosts) = cluster(1, 1);
    let host = &mut hosts[0];
    host.play(|scene| scene.gpus[0].by_file = true);
    let blind = submit_part(&cluster, "blind", "0.25", "use unknown; use 70; await go");
    let is_warned =
        |node: &Value| node["devices"][0]["warning"].to_string().contains("not enforced");
    host.until(&cluster, "the warning", is_warned);
    open_barrier(&cluster, "go");
    let run = cluster.wait_over(&blind, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    assert!(run.to_string().contains("GPU memory shares were not enforced"), "{run}");

    let runs = ["a", "b"].map(|name| submit_part(&cluster, name, "0.25", "use 5; await never"));
    host.until(&cluster, "both shares in use", |node| memory_used(node) == [Some(5), Some(5)]);
    let foreign = GpuProcess { pid: std::process::id(), memory_bytes: Some(50 << 30) };
    host.play(|scene| scene.gpus[0].processes = vec![foreign]);
    let node = host.until(&cluster, "the foreign process", |node| node["devices"][0]["busy"] != "");
    assert_eq!(memory_used(&node), [Some(5), Some(5)], "{node}");

    host.xid(0, 95);
    for run in runs {
        wait_for(&format!("the fault to end {run}"), OVER, || {
            let now = cluster.run(&run)?;
            let is_hit =
                attempts(&now)[0]["outcome"] == "error" && now.to_string().contains("XID 95");
            if is_hit { Ok(()) } else { Err(now.to_string()) }
        });
    }
}
