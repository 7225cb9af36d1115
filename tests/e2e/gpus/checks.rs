//! Tests the short GPU self-test that runs between jobs.

use runyard_fake_driver::ComputeBehavior;

use super::*;

#[test]
#[ignore = "long: waits for self-tests between jobs"]
fn idle_check_finds_miscomputing_gpu_and_reports_it_to_its_last_user() {
    let (cluster, mut hosts) = cluster(1, 2);
    let host = &mut hosts[0];
    host.play(|scene| scene.gpus[1].compute = ComputeBehavior::Wrongly);
    host.kill();
    host.start(&cluster, &["--gpu-checks", "10s"]);
    let health = |node: &Value, index: usize| {
        node["devices"][index]["health"].as_str().unwrap_or_default().to_owned()
    };
    let is_checked = |node: &Value| {
        let passed = |index: usize| node["devices"][index]["check"]["passed"].as_bool();
        (passed(0), passed(1)) == (Some(true), Some(false))
    };
    let node = host.until(&cluster, "both to be checked", is_checked);
    assert!(health(&node, 1).starts_with("the device returns wrong results: "), "{node}");
    assert_eq!(health(&node, 0), "ok");

    // The other GPU fails while in use: the run that used it is warned, and it is no longer
    // offered.
    let run = submit(&cluster, "trusting", "while [ ! -e hold/go ]; do sleep 0.1; done");
    wait_attempt(&cluster, &run, 1);
    host.play(|scene| scene.gpus[0].compute = ComputeBehavior::Wrongly);
    // Real time is the input: only a job that held its GPU this long is followed by a check.
    std::thread::sleep(Duration::from_secs(3));
    cluster.hold().release();
    let over = cluster.wait_over(&run, OVER);
    let task = &over["stages"][0]["tasks"][0];
    let warning = task["warning"].as_str().expect("a warning");
    assert_eq!(over["state"], "succeeded", "{over}");
    assert!(warning.contains("verify this stage's results: GPU 0"), "{over}");
    assert!(warning.contains("the device returns wrong results"), "{warning}");
    host.until(&cluster, "no GPU to be offered", |node| health(node, 0) != "ok");

    let doctor = cluster.cli(cluster.root(), &["doctor", "--node", &host.name]).stdout;
    for words in ["the device returns wrong results", "disk speed", "coordinator latency"] {
        assert!(doctor.contains(words), "{words}:\n{doctor}");
    }
}
