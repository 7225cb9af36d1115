//! Tests that devices are only offered when they are empty.

use runyard_fake_driver::GpuProcess;

use super::*;

#[test]
fn gpu_with_leftover_memory_is_not_given_to_the_next_task() {
    let (cluster, mut hosts) = cluster(1, 1);
    let host = &mut hosts[0];
    let first = submit(&cluster, "leaves", "while [ ! -e hold/go ]; do sleep 0.1; done");
    wait_attempt(&cluster, &first, 1);
    host.play(|scene| scene.gpus[0].memory_used_bytes = 32 << 30);
    cluster.hold().release();
    // The run's result does not wait for its device to be released.
    assert_eq!(cluster.wait_over(&first, OVER)["state"], "succeeded");
    let next = submit(&cluster, "next", "true");
    let why = wait_for("the reason in words", OVER, || {
        let why = cluster.cli(cluster.root(), &["why", &next]).stdout;
        let worker = format!("{first}/train");
        if why.contains(&worker) { Ok(why) } else { Err(why) }
    });
    assert!(!why.is_empty());
    let is_told = |text: &str| text.contains("is still in use") && text.contains("32");
    wait_for("the event", OVER, || {
        let events = cluster.cli(cluster.root(), &["events"]).exits(0).stdout;
        if is_told(&events) { Ok(()) } else { Err(events) }
    });
    assert_eq!(attempts(&cluster.run(&next).expect("described")).len(), 0);
    host.play(|scene| scene.gpus[0].memory_used_bytes = 4 << 20);
    assert_eq!(cluster.wait_over(&next, OVER)["state"], "succeeded");
}

#[test]
fn gpu_used_by_foreign_process_is_busy_until_that_process_ends() {
    let (cluster, mut hosts) = cluster(1, 2);
    let host = &mut hosts[0];
    let other = GpuProcess { pid: std::process::id(), memory_bytes: Some(1 << 30) };
    host.play(|scene| {
        for gpu in &mut scene.gpus {
            gpu.processes = vec![other];
        }
    });
    let busy = |node: &Value| {
        let devices = node["devices"].as_array().expect("devices");
        devices
            .iter()
            .filter(|one| one["busy"].as_str().is_some_and(|text| !text.is_empty()))
            .count()
    };
    let node = host.until(&cluster, "both to be busy", |node| busy(node) == 2);
    assert_eq!(node["health"], "ok", "that is no fault");
    let run = submit(&cluster, "waits", "true");
    let words = format!("busy (pid {}, ", other.pid);
    let shown = cluster.cli(cluster.root(), &["nodes", "get", &host.name]).exits(0).stdout;
    assert!(shown.contains(&words), "{shown}");
    wait_for("the reason in words", OVER, || {
        let why = cluster.cli(cluster.root(), &["why", &run]).stdout;
        if why.contains("busy") { Ok(()) } else { Err(why) }
    });
    assert_eq!(attempts(&cluster.run(&run).expect("described")).len(), 0);
    host.play(|scene| scene.gpus[1].processes.clear());
    let run = cluster.wait_over(&run, OVER);
    assert_eq!(run["state"], "succeeded");
    assert_eq!(attempts(&run)[0]["workers"][0]["devices"][0], host.scene.gpus[1].uuid.as_str());
}
