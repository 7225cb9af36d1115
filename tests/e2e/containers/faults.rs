//! Tests containers that crash, run out of memory or are stopped.

use super::*;

/// Waits until no container is left.
#[track_caller]
fn wait_none(podman: &Podman) {
    wait_for("no container", OVER, || match podman.containers() {
        left if left.is_empty() => Ok(()),
        left => Err(left.join(", ")),
    });
}

#[test]
fn f31_container_out_of_memory_is_reported_with_peak_usage() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(1);
    let name = submit(
        &cluster,
        "greedy",
        "  eat: { run: 'echo eats; tail /dev/zero', image: IMAGE, resources: { memory: 64MB } }\n",
    );
    let run = cluster.wait_over(&name, OVER);
    let reason = task(&run, "eat")["attempts"][0]["reason"].as_str().expect("a reason").to_owned();
    assert!(reason.starts_with("out of memory: used 6"), "{reason}");
    assert_eq!(task(&run, "eat")["attempts"].as_array().map(Vec::len), Some(1), "its own failure");
    wait_none(&podman);
}

#[test]
#[ignore = "long: `child_of_a_shell_gets_grace_period_*` covers both cases"]
fn stopped_container_gets_sigterm_then_is_killed_after_grace_period() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(1);
    let waits = |trap: &str| {
        format!(
            "  one: {{ run: \"trap '{trap}' TERM; echo ready; while :; do sleep 0.1; done\", image: IMAGE }}\n"
        )
    };
    for (name, trap) in [("kind", "echo heard; exit 0"), ("deaf", "echo heard")] {
        let run = submit(&cluster, name, &waits(trap));
        wait_said(&cluster, &run, "ready");
        cluster.cli(cluster.root(), &["cancel", &run]).exits(0);
        assert_eq!(cluster.wait_over(&run, OVER)["state"], "cancelled");
        wait_said(&cluster, &run, "heard");
        wait_none(&podman);
    }
}

#[test]
fn child_of_a_shell_gets_grace_period_with_and_without_container() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(1);
    let stage = |name: &str| {
        format!(
            "  {name}:
    run: |
      sh -c \"trap 'sleep 1; echo saved; exit 0' TERM; echo ready; while :; do sleep 0.1; done\"
      echo went on
    resources: {{ cpu: 0.1, memory: 100MB }}
"
        )
    };
    // This container ignores SIGTERM, so it must be killed after the grace period.
    let deaf = "  deaf:
    run: trap 'echo heard' TERM; echo ready; while :; do sleep 0.1; done
    image: IMAGE
    resources: { cpu: 0.1, memory: 100MB }
";
    let stages = stage("process") + &stage("container") + "    image: IMAGE\n" + deaf;
    let run = submit(&cluster, "saving", &stages);
    let both = ["process", "container"].map(|stage| format!("{run}/{stage}"));
    both.iter().for_each(|stage| wait_said(&cluster, stage, "ready"));
    wait_said(&cluster, &format!("{run}/deaf"), "ready");
    cluster.cli(cluster.root(), &["cancel", &run]).exits(0);
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "cancelled");
    for stage in both {
        wait_said(&cluster, &stage, "saved");
        let said = cluster.cli(cluster.root(), &["logs", &stage, "--no-follow"]).exits(0).stdout;
        assert!(!said.contains("went on"), "{stage}: {said}");
    }
    wait_said(&cluster, &format!("{run}/deaf"), "heard");
    wait_none(&podman);
}

#[test]
fn f25_a_killed_shim_leaves_no_container_and_the_stage_is_tried_again() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(1);
    let script = "echo $RUNYARD_ATTEMPT; while [ ! -e hold/go ]; do sleep 0.1; done";
    let stage = format!(
        "  one: {{ run: '{script}', image: IMAGE, inputs: {{ hold: {{ from: \"mount:HOLD\", at: hold }} }} }}\n"
    );
    let name = submit(&cluster, "orphan", &stage);
    wait_said(&cluster, &name, &format!("{name}/one.1"));
    assert_eq!(podman.containers().len(), 1);
    cluster.kill_shim("node-1").expect("it lives");
    wait_said(&cluster, &name, &format!("{name}/one.2"));
    let left = podman.containers();
    assert!(left.len() == 1 && left[0].contains("one.2"), "{left:?}");
    cluster.hold().release();
    let run = cluster.wait_over(&name, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    wait_none(&podman);
}

#[test]
fn f24_container_survives_agent_death_and_orphans_are_removed_on_restart() {
    let Some(podman) = Podman::here() else { return };
    let mut cluster = podman.cluster(1);
    let stage = "  one: { run: 'echo ready; while [ ! -e hold/go ]; do sleep 0.1; done; echo on', image: IMAGE, inputs: { hold: { from: \"mount:HOLD\", at: hold } } }\n";
    let name = submit(&cluster, "lasting", stage);
    wait_said(&cluster, &name, "ready");
    let label = podman.run(&["ps", "--format", "{{index .Labels \"runyard.agent\"}}"]);
    cluster.kill("node-1");
    // Simulate a container that an agent began to start but never recorded.
    let label = format!("--label=runyard.agent={}", label.trim());
    podman.run(&[
        "run",
        "-d",
        &label,
        "--name=runyard-stray",
        "--network=host",
        IMAGE,
        "sleep",
        "1000",
    ]);
    cluster.start("node-1");
    wait_for("the stray to go", OVER, || match podman.containers() {
        left if left.len() == 1 && left[0].contains("one.1") => Ok(()),
        left => Err(left.join(", ")),
    });
    cluster.hold().release();
    let run = cluster.wait_over(&name, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    assert_eq!(task(&run, "one")["attempts"].as_array().map(Vec::len), Some(1));
    wait_said(&cluster, &name, "on");
    wait_none(&podman);
}
