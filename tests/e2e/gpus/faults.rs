//! Tests devices and drivers that fail while in use.

use runyard_harness::processes_of;

use super::*;

const WAITS: &str = "while [ ! -e hold/go ]; do sleep 0.1; done";

#[test]
fn f37_gpu_falling_off_the_bus_moves_work_and_stops_placement_on_its_node() {
    let (cluster, mut hosts) = cluster(2, 1);
    let run = submit(&cluster, "lost", WAITS);
    let first = wait_attempt(&cluster, &run, 1);
    let (ill, well) = if first == hosts[0].name { (0, 1) } else { (1, 0) };
    hosts[ill].xid(0, 79);
    assert_eq!(wait_attempt(&cluster, &run, 2), hosts[well].name, "elsewhere");
    let now = cluster.run(&run).expect("described");
    let ended = &attempts(&now)[0];
    let reason = ended["reason"].as_str().expect("a reason");
    assert_eq!(ended["outcome"], "error", "{ended}");
    assert!(reason.contains("XID 79: the GPU has fallen off the bus"), "{reason}");

    // The fault appears in every command that an operator would check.
    let words = "XID 79: the GPU has fallen off the bus; reboot the host";
    let node = hosts[ill].until(&cluster, "its health", |node| node["health"] != "ok");
    assert!(node["health"].as_str().expect("text").contains(words), "{node}");
    assert!(node["devices"][0]["health"].as_str().expect("text").starts_with(words), "{node}");
    let listed = cluster.cli(cluster.root(), &["nodes", "ls"]).exits(0).stdout;
    assert!(listed.contains("XID 79"), "{listed}");
    let events = cluster.cli(cluster.root(), &["events"]).exits(0).stdout;
    let device = hosts[ill].scene.gpus[0].uuid.clone();
    assert!(events.contains(&format!("device {device} is unavailable: {words}")), "{events}");
    let doctor = cluster.cli(cluster.root(), &["doctor", "--node", &hosts[ill].name]).stdout;
    assert!(doctor.contains("XID 79"), "{doctor}");

    cluster.hold().release();
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
    // After a reset, the GPU is offered again.
    hosts[ill].play(|scene| scene.gpus[0].millijoules = Some(1));
    hosts[ill].until(&cluster, "the node to be well", |node| node["health"] == "ok");

    // A GPU that is still offered can also need an operator's attention.
    hosts[ill].xid(0, 63);
    let sign = "XID 63: a faulty memory row will be remapped";
    let node = hosts[ill].until(&cluster, "a sign", |node| node["devices"][0]["sign"] == sign);
    assert_eq!(node["health"], "ok");
    let listed = cluster.cli(cluster.root(), &["nodes", "ls"]).exits(0).stdout;
    assert!(listed.contains("! see GPU 0"), "{listed}");
    let events = cluster.cli(cluster.root(), &["events"]).exits(0).stdout;
    assert!(events.contains(&format!("device {device} has a warning: {sign}")), "{events}");
}

#[test]
fn f37_work_waits_for_reset_of_the_only_gpu() {
    let (cluster, mut hosts) = cluster(1, 1);
    // Retry immediately if any device is available.
    let run = submit_with(&cluster, "alone", WAITS, "retry: { backoff: 1ms }");
    wait_attempt(&cluster, &run, 1);
    hosts[0].xid(0, 46);
    hosts[0].until(&cluster, "an ill GPU that nobody has", |node| {
        let device = &node["devices"][0];
        device["health"] != "ok" && device["held_by"] == ""
    });
    let now = cluster.run(&run).expect("described");
    assert_eq!(attempts(&now).len(), 1, "{now}");
    wait_for("why it waits", OVER, || {
        let said = cluster.cli(cluster.root(), &["why", &run]);
        if said.stdout.contains("XID 46") { Ok(()) } else { Err(said.to_string()) }
    });

    hosts[0].play(|scene| scene.gpus[0].millijoules = Some(1));
    wait_attempt(&cluster, &run, 2);
    cluster.hold().release();
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
}

/// In the first attempt, the first worker ignores SIGTERM, as if stuck in the kernel, and the
/// second fails as a result.
const GANG: &str = r#"case "$RUNYARD_ATTEMPT:$NODE_RANK" in
  *.1:0) trap '' TERM; while :; do sleep 0.1; done ;;
  *.1:1) while [ ! -e hold/go ]; do sleep 0.1; done; exit 1 ;;
esac"#;

#[test]
fn f37_gang_retries_elsewhere_after_gpu_fault_even_if_another_worker_exits_first() {
    let (cluster, mut hosts) = cluster(3, 1);
    let run = submit_with(&cluster, "gang", GANG, "nodes: 2");
    let first = wait_attempt(&cluster, &run, 1);
    cluster.hold().release();
    let ill = hosts.iter_mut().find(|host| host.name == first).expect("it is one of them");
    ill.xid(0, 79);
    let over = cluster.wait_over(&run, OVER);
    assert_eq!((&over["state"], attempts(&over).len()), (&"succeeded".into(), 2), "{over}");
    let [ended, again] = attempts(&over) else { panic!("{over}") };
    let reason = ended["reason"].as_str().expect("a reason");
    assert_eq!(ended["outcome"], "error", "{ended}");
    assert!(reason.contains("XID 79: the GPU has fallen off the bus"), "{reason}");
    let workers = again["workers"].as_array().expect("workers");
    assert!(workers.iter().all(|worker| worker["node"] != first.as_str()), "{again}");
}

#[test]
fn f37_application_caused_xid_is_a_failure_and_is_not_retried() {
    let (cluster, mut hosts) = cluster(1, 1);
    cluster.cli(cluster.root(), &["nodes", "label", "gpu-1", "gpu-hour=3600EUR"]).exits(0);
    let name = submit(&cluster, "own", &format!("{WAITS}; exit 3"));
    wait_attempt(&cluster, &name, 1);
    hosts[0].play(|scene| scene.gpus[0].memory_used_bytes = 3 << 30);
    let reads = |node: &Value| node["devices"][0]["last"]["memory_used_bytes"] == 3_u64 << 30;
    hosts[0].until(&cluster, "a reading", reads);
    hosts[0].play(|scene| {
        scene.gpus[0].memory_used_bytes = 4 << 20;
        scene.gpus[0].millijoules = Some(5_250_000);
    });
    hosts[0].xid(0, 31);
    let warned =
        |node: &Value| node["devices"][0]["warning"].as_str().is_some_and(|text| !text.is_empty());
    let node = hosts[0].until(&cluster, "a warning", warned);
    assert_eq!((&node["health"], &node["devices"][0]["health"]), (&"ok".into(), &"ok".into()));
    cluster.hold().release();
    let run = cluster.wait_over(&name, OVER);
    let only = attempts(&run);
    assert_eq!((only.len(), &only[0]["outcome"]), (1, &Value::from("failure")), "{run}");
    let said = cluster.cli(cluster.root(), &["metrics", &name, "--gpu", "-o", "json"]).exits(0);
    let used = &said.json()["used"][0];
    assert_eq!(
        (&used["device"], &used["node"]),
        (&hosts[0].scene.gpus[0].uuid.as_str().into(), &"gpu-1".into())
    );
    assert_eq!(used["memory_peak_bytes"], 3_u64 << 30, "{used}");
    assert!(used["energy_joules"].as_f64().is_some_and(|joules| joules >= 250.0), "{used}");
    assert!(run["cost_micros"]["EUR"].as_u64().is_some_and(|micros| micros > 0), "{run}");
    let reason = only[0]["reason"].as_str().expect("a reason");
    assert!(reason.starts_with("exit status 3; GPU 0") && reason.contains("XID 31"), "{reason}");
}

#[test]
#[ignore = "long: waits out the timeout of driver calls"]
fn f38_hung_gpu_driver_blocks_neither_agent_nor_worker_and_helper_dies_with_agent() {
    let (cluster, mut hosts) = cluster(1, 1);
    let host = &mut hosts[0];
    let run = submit(&cluster, "calm", WAITS);
    wait_attempt(&cluster, &run, 1);
    host.play(|scene| scene.trouble = Some(DriverFault::Hangs));
    let is_ill = |node: &Value| node["devices"][0]["health"] != "ok";
    let node = host.until(&cluster, "no answer", is_ill);
    assert!(
        node["devices"][0]["health"].as_str().expect("text").contains("the request timed out"),
        "{node}"
    );
    assert_eq!(node["liveness"], "ready");
    assert_eq!(attempts(&cluster.run(&run).expect("described"))[0]["state"], "running");

    host.play(|scene| scene.trouble = None);
    host.until(&cluster, "its return", |node| !is_ill(node));
    let callers = |dir: &Path| {
        processes_of(dir).into_iter().filter(|line| line.contains("__devices")).collect::<Vec<_>>()
    };
    // A CUDA probe may still be running beside the helper.
    host.until(&cluster, "one caller", |_| callers(&host.dir).len() == 1);
    host.play(|scene| scene.trouble = Some(DriverFault::Hangs));
    host.kill();
    wait_for("the caller's end", OVER, || match callers(&host.dir) {
        left if left.is_empty() => Ok(()),
        left => Err(left.join("\n")),
    });
    // The worker keeps running until the next agent starts.
    host.play(|scene| scene.trouble = None);
    host.start(&cluster, &[]);
    cluster.hold().release();
    let run = cluster.wait_over(&run, OVER);
    assert_eq!((&run["state"], attempts(&run).len()), (&Value::from("succeeded"), 1), "{run}");
}
