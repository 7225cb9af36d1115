//! Tests nodes whose driver lists GPUs on which CUDA does not start.

use runyard_fake_driver::ComputeBehavior;

use super::*;

#[test]
#[ignore = "long: runs ten tasks and waits for CUDA probes"]
fn node_without_cuda_takes_no_gpu_work_and_failures_there_are_excused() {
    let (cluster, mut hosts) = cluster(2, 1);
    let not_ready =
        |scene: &mut DriverScenario| scene.gpus[0].compute = ComputeBehavior::NoCuda(802);
    hosts[0].kill();
    hosts[0].play(not_ready);
    hosts[0].start(&cluster, &[]);
    let is_withheld = |node: &Value| {
        node["devices"][0]["health"]
            .as_str()
            .is_some_and(|why| why.contains("nvidia-fabricmanager"))
    };
    hosts[0].until(&cluster, "its GPU to be withheld", is_withheld);
    let runs: Vec<_> =
        (0..10).map(|number| submit(&cluster, &format!("task-{number}"), "true")).collect();
    for run in runs {
        let over = cluster.wait_over(&run, OVER);
        assert_eq!(attempts(&over)[0]["workers"][0]["node"], hosts[1].name.as_str(), "{over}");
    }

    // The fabric manager of the second node stops under a stage, and that of the first starts.
    let script = "[ -e hold/go ] && exit 0\nwhile [ ! -e hold/go ]; do sleep 0.1; done; exit 1";
    let run = submit_with(&cluster, "hit", script, "retry: { backoff: 1ms }");
    wait_attempt(&cluster, &run, 1);
    hosts[1].play(not_ready);
    hosts[0].play(|scene| scene.gpus[0].compute = ComputeBehavior::Rightly);
    cluster.hold().release();
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    assert_eq!(attempts(&over)[0]["outcome"], "error", "{over}");
    assert_eq!(attempts(&over)[1]["workers"][0]["node"], hosts[0].name.as_str(), "{over}");
}
