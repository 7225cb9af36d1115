//! Tests `runyard doctor` run on the host itself, next to the agent.

use runyard_fake_driver::ComputeBehavior;

use super::*;

/// A script that holds the GPU's file open, which is how the driver identifies its user.
const WORKS: &str = r#"exec 9>"$CUDA_VISIBLE_DEVICES"
while [ ! -e hold/go ]; do sleep 0.1 9>&-; done"#;

/// Runs `doctor` on the host and returns its exit code and output.
fn doctor(cluster: &Cluster, host: &Host) -> (Option<i32>, String) {
    let mut command = cluster.command(cluster.root(), &["doctor"]);
    host.give_driver(&mut command);
    command.env("RUNYARD_AGENT_DIR", host.dir.join("state"));
    let output = command.output().expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
#[ignore = "long: waits for GPUs to be withheld"]
fn local_doctor_reports_gpus_withheld_by_agent_without_releasing_them() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    // The fake driver also finds the processes of other tests, so no other may have these UUIDs.
    let host = &mut Host::join(&cluster, 23, 3);
    cluster.wait_nodes("ready", 1);
    host.play(|scene| scene.gpus.iter_mut().for_each(|gpu| gpu.by_file = true));
    let run = submit(&cluster, "works", WORKS);
    wait_attempt(&cluster, &run, 1);
    let is_held = |node: &Value, at: usize| {
        node["devices"][at]["held_by"].as_str().is_some_and(|worker| !worker.is_empty())
    };
    let node = host.until(&cluster, "one to be held", |node| (0..3).any(|at| is_held(node, at)));
    let free: Vec<usize> = (0..3).filter(|at| !is_held(&node, *at)).collect();
    let [silent, fails] = free[..] else { panic!("{node}") };

    // One GPU reports an error only once. The other has recovered, but the agent has not noticed
    // yet.
    host.play(|scene| scene.gpus[fails].compute = ComputeBehavior::Fails(214));
    cluster.cli(cluster.root(), &["doctor", "--node", &host.name]).exits(1);
    host.play(|scene| scene.gpus[fails].compute = ComputeBehavior::Rightly);
    host.xid(silent, 119);
    let ill = |node: &Value| free.iter().filter(|at| node["devices"][at]["health"] != "ok").count();
    host.until(&cluster, "two to be withheld", |node| ill(node) == 2);
    let file = host.dir.join("state/devices.json");
    let noted = wait_for("the faults to be noted", OVER, || {
        let text = fs_err::read_to_string(&file).map_err(|error| error.to_string())?;
        if text.contains("119") { Ok(text) } else { Err(text) }
    });
    let (code, found) = doctor(&cluster, host);
    assert_eq!(code, Some(1), "{found}");
    for words in
        ["XID 119: the GPU system processor", "the self-test failed with an error", "disk speed"]
    {
        assert!(found.contains(words), "{words}: {found}");
    }
    assert_eq!(fs_err::read_to_string(&file).expect("it is there"), noted, "it only looks");
    assert_eq!(ill(&host.node(&cluster)), 2, "they are withheld as before");

    // Reset both. The third GPU being in use is not a finding.
    host.play(|scene| scene.gpus.iter_mut().for_each(|gpu| gpu.millijoules = Some(1)));
    host.until(&cluster, "all to be well", |node| ill(node) == 0);
    let (_, found) = doctor(&cluster, host);
    assert!(found.contains("3, all healthy"), "{found}");
    cluster.hold().release();
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
}
