//! Tests stages that require more than a node's driver or devices support.

use super::*;

fn write(cluster: &Cluster, name: &str, gpu: &str) -> PathBuf {
    let folder = cluster.folder(name);
    let pipeline = format!(
        "version: 3\nname: {name}\nstages:\n  train: {{ run: 'true', resources: {{ gpu: {gpu}, cpu: 0.1 }} }}\n"
    );
    write_files(&folder, &[("runyard.yaml", &pipeline)]);
    folder
}

#[test]
fn unsupported_cuda_version_is_reported_at_submit_with_node_and_remedy() {
    let (cluster, mut hosts) = cluster(1, 1);
    // The fake driver supports CUDA 12.4, and the device is an H100.
    let new = write(&cluster, "new", "{ cuda: 12.6 }");
    let why = "stage train: no node can run it: gpu-1 has CUDA 12.4 (wanted: 12.6 or newer); update the node's GPU driver";
    let refused = cluster.cli(&new, &["run", "-d", "--strict"]);
    assert!(refused.code != Some(0) && refused.stderr.contains(why), "{refused}");
    let planned = cluster.cli(&new, &["plan"]).exits(0);
    let told = format!("{}{}", planned.stdout, planned.stderr);
    assert!(told.contains("no GPU with CUDA 12.6 or newer"), "{told}");
    let warned = cluster.cli(&new, &["run", "-d"]).exits(0);
    assert!(warned.stderr.contains(why), "{warned}");
    let run = warned.stdout.trim();
    wait_for("the reason", OVER, || {
        let said = cluster.cli(cluster.root(), &["why", run]);
        match said.stdout.contains("update the GPU driver on gpu-1") {
            true => Ok(()),
            false => Err(said.to_string()),
        }
    });

    let old = write(&cluster, "old", "{ cuda: 12.2, driver: 535, compute-capability: 8.0.. }");
    let run = cluster.cli(&old, &["run", "-d", "--strict"]).exits(0).stdout.trim().to_owned();
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");

    // Replace the host's GPU with another model.
    hosts[0].kill();
    hosts[0].play(|scene| scene.gpus[0].compute_capability = Some([7, 5]));
    hosts[0].start(&cluster, &[]);
    wait_for("the refusal", OVER, || {
        let refused = cluster.cli(&old, &["run", "-d", "--strict"]);
        let why = "gpu-1 has compute capability 7.5 (wanted: 8.0 or newer)";
        match refused.code != Some(0) && refused.stderr.contains(why) {
            true => Ok(()),
            false => Err(refused.to_string()),
        }
    });
}
