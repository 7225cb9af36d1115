//! Tests evicting a stage that runs in a container.

use super::*;

#[test]
fn container_training_checkpoints_and_resumes_elsewhere_on_drain() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(2);
    let stage = "  one:
    run: |
      dir=$RUNYARD_CHECKPOINT_DIR
      if [ -e $dir/last/n ]; then echo \"again from $(cat $dir/last/n)\"; fi
      trap 'mkdir $dir/.new; echo 7 > $dir/.new/n; mv $dir/.new $dir/last; exit 9' USR1
      echo up
      while [ ! -e hold/go ]; do sleep 0.1; done
    image: IMAGE
    checkpoint: { grace: 1m }
    inputs: { hold: { from: \"mount:HOLD\", at: hold } }
";
    let name = submit(&cluster, "moved", stage);
    wait_said(&cluster, &name, "up");
    let run = cluster.run(&name).expect("it runs");
    let node =
        task(&run, "one")["attempts"][0]["workers"][0]["node"].as_str().expect("a node").to_owned();
    cluster.cli(cluster.root(), &["nodes", "drain", &node]).exits(0);
    wait_said(&cluster, &name, "again from 7");
    cluster.hold().release();
    assert_eq!(cluster.wait_over(&name, OVER)["state"], "succeeded");
}
