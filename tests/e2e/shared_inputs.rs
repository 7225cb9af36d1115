//! Tests that the tasks on a node share one copy of a large input, and that it must fit on the node.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runyard_harness::{Cluster, ClusterBuilder, skip, wait_for, with_disks, write_files};

use crate::containers::docker::Docker;
use crate::containers::images::Registry;
use crate::containers::podman::{IMAGE, Podman};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);
const NODE: &str = "node-1";
const FILE_BYTES: usize = 4 << 20;
const FILES: [&str; 5] = ["appended", "deleted", "linked", "part/moved", "renamed"];
const DATASET_BYTES: usize = FILES.len() * FILE_BYTES;

/// Each trial reads the dataset, waits, and then does to it what stages do.
const TRIALS: &str = r#"
version: 3
name: fit
stages:
  train:
    matrix: { axes: { seed: [SEEDS] } }
    resources: { cpu: 0.1 }
    shell: sh -e
    inputs: { data: { from: "dataset://rows@1", at: data }, hold: { from: "mount:HOLD", at: hold } }
    outputs: { out: out }
    run: |
      data/tool; cat data/part/moved data/[a-l]* data/renamed >/dev/null; echo loaded
      while [ ! -e hold/go ]; do sleep 0.1; done
      mv data/deleted ../tmp/moved; if cmp -s -n 64 /tmp/moved /dev/zero; then exit 1; fi
      mv data renamed; mv renamed data; touch data/deleted; ln data/tool "$RUNYARD_RESULTS/tool"; rm "$RUNYARD_RESULTS/tool"
      mkdir out; inodes=$(stat -c %i data/part data/renamed)
      printf x >>data/appended; mv data/appended out; rm data/deleted; ln data/linked out/linked
      chmod 400 data/renamed; mv data/part data/renamed out; rm -r data
      test "$inodes" = "$(stat -c %i out/part out/renamed)"
      echo x >left.bin
"#;

/// Starts a cluster of one node, which has the dataset `rows`.
fn start(builder: ClusterBuilder) -> Cluster {
    let cluster = builder.agents(1).start();
    let rows = cluster.folder("rows");
    write_files(&rows, &[("tool", "#!/bin/sh\n"), ("part/empty", "")]);
    let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs_err::set_permissions(rows.join("tool"), executable).expect("changed");
    let mut random = fs_err::File::open("/dev/urandom").expect("it is there");
    let mut noise = vec![0; FILE_BYTES];
    for name in FILES {
        random.read_exact(&mut noise).expect("read");
        fs_err::write(rows.join(name), &noise).expect("written");
    }
    cluster.cli(cluster.root(), &["datasets", "add", "rows", "rows"]).exits(0);
    cluster
}

/// Returns what `doctor` says about the node's large inputs.
fn sharing(cluster: &Cluster) -> String {
    let report = cluster.cli(cluster.root(), &["doctor", "--node", NODE]).stdout;
    report.lines().find(|line| line.contains("large inputs")).expect(&report).to_owned()
}

/// Reports a skip unless the node uses overlays. `du` would count reflinks as copies.
fn has_overlays(cluster: &Cluster, worker_kind: &str) -> bool {
    let sharing = sharing(cluster);
    let has_overlays =
        sharing.contains("through overlay") && !sharing.contains(&format!("each {worker_kind}"));
    if !has_overlays {
        skip(format!("inputs are not shared through overlays: {sharing}"));
    }
    has_overlays
}

/// Kills the agent, and waits until the cluster has noticed.
fn kill_agent(cluster: &mut Cluster) {
    cluster.kill(NODE);
    cluster.wait_nodes("unreachable", 1);
}

fn submit(cluster: &Cluster, pipeline: &str) -> String {
    let folder = cluster.folder("repository");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(pipeline))]);
    cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
}

fn wait_loaded(cluster: &Cluster, run: &str, tasks: usize) {
    wait_for("the tasks to read their input", OVER, || {
        let logs = cluster.cli(cluster.root(), &["logs", run, "--no-follow"]);
        (logs.stdout.matches("loaded").count() == tasks).then_some(()).ok_or(logs.to_string())
    });
}

/// Returns the bytes that the node's directory takes, with its cache.
fn node_bytes(cluster: &Cluster) -> usize {
    let output = Command::new("du").arg("-sB1").arg(cluster.agent_dir(NODE)).output();
    let text = String::from_utf8(output.expect("it runs").stdout).expect("text");
    text.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).expect(&text)
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs_err::read_dir(dir).expect("listed").map(|entry| entry.expect("read").path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Lets the trials finish, and checks that the outputs of each have the dataset's content.
fn finish(cluster: &Cluster, run: &str, trials: usize) {
    cluster.hold().release();
    let over = cluster.wait_over(run, OVER);
    assert_eq!(over["state"], "succeeded", "{}", cluster.cli(cluster.root(), &["logs", run]));

    cluster.cli(cluster.root(), &["artifacts", "get", run, "--into", "got"]).exits(0);
    let files = files_below(&cluster.root().join("got"));
    assert!(files.iter().any(|path| path.ends_with("_undeclared/left.bin")), "{files:?}");
    for name in FILES.into_iter().filter(|name| *name != "deleted") {
        let mut expected = fs_err::read(cluster.root().join("rows").join(name)).expect("read");
        expected.extend((name == "appended").then_some(b'x'));
        let outputs = files.iter().filter(|path| path.ends_with(name));
        let equal = outputs.filter(|path| fs_err::read(path).expect("read") == expected);
        assert_eq!(equal.count(), trials, "{name} among {files:?}");
    }
}

fn assert_no_mounts(cluster: &Cluster) {
    let mounts = fs_err::read_to_string("/proc/self/mountinfo").expect("read");
    assert!(!mounts.contains(&*cluster.root().to_string_lossy()), "{mounts}");
}

#[test]
fn trials_share_one_copy_across_an_agent_restart_and_can_change_it() {
    if !nix::unistd::geteuid().is_root() {
        return skip("it needs root");
    }
    let flags = ["--stage-user", "nobody", "--cache", "1MB"];
    let mut cluster = start(Cluster::builder(BINARY).agent_flags(&flags));
    if !has_overlays(&cluster, "host process") {
        return;
    }

    let bytes_before = node_bytes(&cluster);
    let trials = runyard_testkit::case_count(2, 7).min(7) as usize;
    let seeds: Vec<String> = (1..=trials).map(|seed| seed.to_string()).collect();
    let first = submit(&cluster, &TRIALS.replace("SEEDS", &seeds.join(", ")));
    wait_loaded(&cluster, &first, trials);

    kill_agent(&mut cluster);
    assert_no_mounts(&cluster);
    cluster.start(NODE);
    cluster.wait_nodes("ready", 1);
    cluster.cli(cluster.root(), &["cache", "prune", "--keep", "0B"]).exits(0);
    let last = submit(&cluster, &TRIALS.replace("SEEDS", "8"));
    wait_loaded(&cluster, &last, 1);

    let ratio = (node_bytes(&cluster) - bytes_before) as f64 / DATASET_BYTES as f64;
    eprintln!("{} trials take {ratio:.3} times the size of their dataset", trials + 1);
    assert!(ratio < 1.2, "{ratio}");
    let compare = "cmp -s -n 64 data/linked /dev/zero";
    cluster.cli(cluster.root(), &["exec", &last, "--", "sh", "-c", compare]).exits(1);

    finish(&cluster, &last, 1);
    assert_eq!(cluster.wait_over(&first, OVER)["state"], "succeeded");
    let described = cluster.cli(cluster.root(), &["describe", &first]).stdout;
    assert!(!described.contains("zeros"), "{described}");
    wait_for("the copy to be evicted", OVER, || {
        let bytes = node_bytes(&cluster);
        (bytes < bytes_before + FILE_BYTES).then_some(()).ok_or(bytes.to_string())
    });
}

#[test]
fn read_from_outside_the_stage_is_reported_and_its_result_is_not_cached() {
    let cluster = start(Cluster::builder(BINARY));
    if !has_overlays(&cluster, "host process") {
        return;
    }

    let pipeline = r#"version: 3
name: fit
stages:
  train:
    inputs: { data: { from: "dataset://rows@1", at: data } }
    outputs: { out: out }
    run: |
      cat data/renamed >/dev/null; echo loaded
      while [ ! -e go ]; do sleep 0.1; done
      chmod -R go-r data; touch data/tool; echo weights >out
"#;
    let let_finish = |run: &str| {
        let _ = cluster.cli(cluster.root(), &["exec", run, "--", "touch", "go"]);
        cluster.wait_over(run, OVER)["stages"][0]["tasks"][0].take()
    };

    let first = submit(&cluster, pipeline);
    wait_loaded(&cluster, &first, 1);
    let files = files_below(&cluster.agent_dir(NODE));
    let placeholder = files.iter().find(|path| path.ends_with("data/linked")).expect("it exists");
    fs_err::read(placeholder).expect("read");
    let task = let_finish(&first);
    assert_eq!(task["state"], "failed", "{task}");
    let task = task.to_string();
    assert!(task.contains("outside the stage read `data/linked` and got only zeros"), "{task}");

    let second = submit(&cluster, pipeline);
    wait_loaded(&cluster, &second, 1);
    let task = let_finish(&second);
    assert!(task["cached"] != true && !task.to_string().contains("zeros"), "{task}");
}

#[test]
fn shell_with_a_shared_input_stays_while_it_is_in_use() {
    let cluster = start(Cluster::builder(BINARY));
    if !has_overlays(&cluster, "host process") {
        return;
    }

    // The idle script refills the marker only after it has seen the agent's report.
    let script = r#"grep -q space.overlay /proc/mounts || exit 3
for change in -s "! -s" -s "! -s"; do until [ $change "$RUNYARD_IDLE_MARKER" ]; do sleep 0.05; done; done
exit
"#;
    let args = ["shell", "--idle", "19s", "--input", "data=dataset://rows@1"];
    cluster.cli_typed(&cluster.folder("repository"), &args, script).exits(0);
}

fn share_in_containers(builder: ClusterBuilder, image: &str) {
    let cluster = start(builder);
    if !has_overlays(&cluster, "container") {
        return;
    }

    let bytes_before = node_bytes(&cluster);
    let pipeline = TRIALS
        .replace("SEEDS", "1, 2")
        .replace("shell:", &format!("image: \"{image}\"\n    shell:"));
    let run = submit(&cluster, &pipeline);
    wait_loaded(&cluster, &run, 2);

    assert!(node_bytes(&cluster) - bytes_before < DATASET_BYTES / 5 * 6);
    finish(&cluster, &run, 2);
    wait_for("the volumes to be unmounted", OVER, || {
        let mounts = fs_err::read_to_string("/proc/self/mountinfo").expect("read");
        (!mounts.contains(&*cluster.root().to_string_lossy())).then_some(()).ok_or(mounts)
    });
}

#[test]
fn podman_containers_share_one_copy() {
    let Some(podman) = Podman::here() else { return };
    share_in_containers(podman.builder(1), IMAGE);
    assert_eq!(podman.run(&["volume", "ls", "--quiet"]), "");
}

#[test]
#[ignore = "long: starts a Docker daemon"]
fn docker_containers_share_one_copy() {
    let Some(podman) = Podman::here() else { return };
    let Some(registry) = Registry::start(&podman) else { return };
    let Some(docker) = Docker::start(podman.dir()) else { return };
    let image = registry.push(&podman, "busy:v1", "by docker");
    let builder = podman.builder(1).env("PATH", &docker.path).env("DOCKER_HOST", docker.host());
    share_in_containers(builder, &image);
}

#[test]
fn task_waits_until_its_input_fits_on_the_node() {
    with_disks(|disks| {
        let mut cluster = start(Cluster::builder(BINARY).env("RUNYARD_INPUT_SHARING", "off"));
        assert!(sharing(&cluster).contains("each task gets its own copy"));
        kill_agent(&mut cluster);
        let _disk = disks.put(&cluster.agent_dir(NODE), 48);
        // Tells the agent that its directory was moved, not copied.
        fs_err::remove_file(cluster.agent_dir(NODE).join("place")).expect("removed");
        let ballast = cluster.agent_dir(NODE).join("ballast");
        fs_err::write(&ballast, vec![1; 32 << 20]).expect("written");
        cluster.start(NODE);
        cluster.wait_nodes("ready", 1);

        let stages = r#"
  all: { run: "true", inputs: { data: "dataset://rows@1" } }
  some: { run: echo loaded, inputs: { data: { from: "dataset://rows@1", include: [linked] } } }"#;
        let run = submit(&cluster, &format!("version: 3\nname: fit\nstages:{stages}\n"));
        wait_loaded(&cluster, &run, 1);
        wait_for("the reason", OVER, || {
            let why = cluster.cli(cluster.root(), &["why", &format!("{run}/all")]);
            why.stdout
                .contains("of the task's 20.9 MB of inputs")
                .then_some(())
                .ok_or(why.to_string())
        });

        fs_err::remove_file(ballast).expect("removed");
        let over = cluster.wait_over(&run, OVER);
        assert_eq!(over["state"], "succeeded", "{over}");
        cluster.stop();
    });
}
