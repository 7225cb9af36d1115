//! End-to-end GPU tests with a scripted fake driver: faults and their effects on devices, nodes and
//! work.

mod checks;
mod cuda_start;
mod doctor;
mod drivers;
mod faults;
mod idle;
mod limits;
mod reuse;
mod shares;
mod wheels;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use runyard_fake_driver::{
    DriverFault, DriverScenario, FakeGpu, SCENE_VARIABLE, XidEvent, library,
};
use runyard_harness::{Cluster, ProcessSweeper, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// A node with a scripted fake driver.
pub(crate) struct Host {
    name: String,
    dir: PathBuf,
    scene: DriverScenario,
    agent: Option<Child>,
    _sweep: ProcessSweeper,
}

impl Host {
    /// Joins a cluster with devices whose UUIDs differ from those of other hosts.
    pub(crate) fn join(cluster: &Cluster, number: u32, gpus: u32) -> Self {
        let name = format!("gpu-{number}");
        let said = cluster.cli(cluster.root(), &["token", "create", "agent", &name, "-o", "json"]);
        let token = said.exits(0).json()["token"].as_str().expect("a token").to_owned();
        let dir = cluster.folder(&name);
        // Use a per-host path, so that the process that loads the library can be attributed to this
        // host.
        let own = dir.join("libnvidia-ml.so.1");
        std::os::unix::fs::symlink(library(), own).expect("a link");
        let scene = DriverScenario::of((0..gpus).map(|index| FakeGpu::new(100 * number + index)));
        let mut host = Self { name, scene, agent: None, _sweep: ProcessSweeper::of(&dir), dir };
        host.play(|_| {});
        host.start(cluster, &["--join", &format!("{token}@{}", cluster.address())]);
        host
    }

    fn start(&mut self, cluster: &Cluster, more: &[&str]) {
        // The directory of the `StageBarrier` files.
        let held = cluster.root().join("hold");
        let mut command = Command::new(BINARY);
        command.args(["agent", "--node", &self.name, "--cpus", "4"]).args(more);
        command.arg("--dir").arg(self.dir.join("state")).arg("--mount").arg(held);
        self.give_driver(&mut command);
        let log = std::fs::File::create(self.dir.join("agent.log")).expect("a log");
        self.agent = Some(command.stdin(Stdio::null()).stderr(log).spawn().expect("it starts"));
    }

    fn give_driver(&self, command: &mut Command) {
        for library in ["RUNYARD_NVML_LIB", "RUNYARD_CUDA_LIB"] {
            command.env(library, self.dir.join("libnvidia-ml.so.1"));
        }
        command.env(SCENE_VARIABLE, self.dir.join("scene.json"));
    }

    /// Kills the agent with SIGKILL and waits for it to exit.
    fn kill(&mut self) {
        let mut agent = self.agent.take().expect("it runs");
        agent.kill().expect("it lives");
        agent.wait().expect("it ends");
    }

    /// Applies `change` to the fake driver and its devices.
    pub(crate) fn play(&mut self, change: impl FnOnce(&mut DriverScenario)) {
        change(&mut self.scene);
        self.scene.write(&self.dir.join("scene.json"));
    }

    fn xid(&mut self, gpu: usize, number: u64) {
        self.play(|scene| {
            let uuid = scene.gpus[gpu].uuid.clone();
            scene.xids.push(XidEvent { uuid, number });
        });
    }

    fn node(&self, cluster: &Cluster) -> Value {
        let said = cluster.cli(cluster.root(), &["nodes", "get", &self.name, "-o", "json"]);
        said.exits(0).json()
    }

    /// Waits until the cluster's view of the node satisfies `is_so`.
    #[track_caller]
    fn until(&self, cluster: &Cluster, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, OVER, || {
            let node = self.node(cluster);
            if is_so(&node) { Ok(node) } else { Err(node.to_string()) }
        })
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(agent) = &mut self.agent {
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

/// Starts a cluster of `hosts` nodes with `gpus` devices each.
fn cluster(hosts: u32, gpus: u32) -> (Cluster, Vec<Host>) {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let hosts: Vec<Host> = (1..=hosts).map(|number| Host::join(&cluster, number, gpus)).collect();
    cluster.wait_nodes("ready", hosts.len());
    (cluster, hosts)
}

/// Submits a pipeline with one GPU stage, `train`, that runs `script`. Returns the run's name.
#[track_caller]
fn submit(cluster: &Cluster, name: &str, script: &str) -> String {
    submit_with(cluster, name, script, "")
}

/// Like `submit`, but adds `line` to the stage.
#[track_caller]
fn submit_with(cluster: &Cluster, name: &str, script: &str, line: &str) -> String {
    let folder = cluster.folder(&format!("repository-{name}"));
    let script = script.replace('\n', "\n      ");
    let pipeline = format!(
        "version: 3\nname: {name}\nstages:\n  train:\n    run: |\n      {script}\n    cache: false\n    \
         resources: {{ gpu: 1, cpu: 0.1 }}\n    inputs: {{ hold: {{ from: \"mount:HOLD\", at: hold }} }}\n    {line}\n"
    );
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(&pipeline))]);
    cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
}

/// Returns the attempts of the run's only task.
fn attempts(run: &Value) -> &[Value] {
    run["stages"][0]["tasks"][0]["attempts"].as_array().map_or(&[], Vec::as_slice)
}

/// Waits until attempt `number` is running, and returns its node.
#[track_caller]
fn wait_attempt(cluster: &Cluster, run: &str, number: usize) -> String {
    wait_for(&format!("attempt {number} of {run}"), OVER, || {
        let now = cluster.run(run)?;
        match attempts(&now).get(number - 1) {
            Some(one) if one["state"] == "running" => {
                Ok(one["workers"][0]["node"].as_str().expect("a node").to_owned())
            }
            _ => Err(now.to_string()),
        }
    })
}
