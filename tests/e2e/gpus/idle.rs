//! Tests stages that hold GPUs but leave them idle.

use super::*;

const WAITS: &str = "while [ ! -e hold/go ]; do sleep 0.1; done";

#[test]
#[ignore = "long: waits out idle rules of 30 s"]
fn stage_with_idle_gpu_is_warned_or_stopped_per_its_policy() {
    let (cluster, mut hosts) = cluster(1, 3);
    let rule = |then: &str| format!("idle: {{ after: 30s, then: {then} }}");
    let warned = submit_with(&cluster, "warned", WAITS, &rule("warn"));
    let stopped = submit_with(&cluster, "stopped", WAITS, &rule("stop"));
    let [first, second] = [&warned, &stopped].map(|run| {
        wait_attempt(&cluster, run, 1);
        let now = cluster.run(run).expect("described");
        attempts(&now)[0]["workers"][0]["devices"][0].as_str().expect("a device").to_owned()
    });
    assert_ne!(first, second);
    // A GPU without utilization readings does not count as idle.
    let silent = submit_with(&cluster, "silent", WAITS, &rule("stop"));
    hosts[0].play(|scene| {
        let silent = scene.gpus.iter_mut().find(|gpu| gpu.uuid != first && gpu.uuid != second);
        silent.expect("the third").utilization_percent = None;
    });

    let run = cluster.wait_over(&stopped, OVER);
    let only = attempts(&run);
    assert_eq!((only.len(), &only[0]["outcome"]), (1, &Value::from("failure")), "{run}");
    let reason = only[0]["reason"].as_str().expect("a reason");
    assert!(reason.contains("was busy for less than 5% of 30s"), "{reason}");

    let words = "idle devices";
    let told = |arguments: &[&str]| {
        let said = wait_for(&format!("{arguments:?}"), OVER, || {
            let said = cluster.cli(cluster.root(), arguments).exits(0).stdout;
            if said.contains(words) { Ok(said) } else { Err(said) }
        });
        assert!(said.contains(&warned), "{said}");
    };
    told(&["ps"]);
    told(&["describe", &warned]);
    told(&["events"]);
    // The stage starts using its GPU again.
    hosts[0].play(|scene| {
        let used = scene.gpus.iter_mut().find(|gpu| gpu.uuid == first);
        used.expect("its device").utilization_percent = Some(100);
    });
    wait_for("the end of the warning", OVER, || {
        let said = cluster.cli(cluster.root(), &["ps"]).exits(0).stdout;
        if said.contains(words) { Err(said) } else { Ok(()) }
    });
    cluster.hold().release();
    for run in [warned, silent] {
        assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
    }
}
