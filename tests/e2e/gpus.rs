//! GPUs through the whole product, by a driver that does what a test scripts: faults and what follows from them for
//! devices, nodes and work.

mod checks;
mod doctor;
mod drivers;
mod faults;
mod idle;
mod limits;
mod reuse;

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

/// A node whose driver plays scenes.
struct Host {
    name: String,
    dir: PathBuf,
    scene: DriverScenario,
    agent: Option<Child>,
    _sweep: ProcessSweeper,
}

impl Host {
    /// Joins a cluster with devices whose uuids differ from those of other hosts.
    fn join(cluster: &Cluster, number: u32, gpus: u32) -> Self {
        let name = format!("gpu-{number}");
        let said = cluster.cli(cluster.root(), &["token", "create", "agent", &name, "-o", "json"]);
        let token = said.exits(0).json()["token"].as_str().expect("a token").to_owned();
        let dir = cluster.folder(&name);
        // By a name of its own, so that the process that opens it is known as this host's.
        let own = dir.join("libnvidia-ml.so.1");
        std::os::unix::fs::symlink(library(), own).expect("a link");
        let scene = DriverScenario::of((0..gpus).map(|index| FakeGpu::new(100 * number + index)));
        let mut host = Self { name, scene, agent: None, _sweep: ProcessSweeper::of(&dir), dir };
        host.play(|_| {});
        host.start(cluster, &["--join", &format!("{token}@{}", cluster.address())]);
        host
    }

    fn start(&mut self, cluster: &Cluster, more: &[&str]) {
        // Where `Hold` has its files.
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

    /// Kills the agent with -9, and waits until it is gone.
    fn kill(&mut self) {
        let mut agent = self.agent.take().expect("it runs");
        agent.kill().expect("it lives");
        agent.wait().expect("it ends");
    }

    /// Changes driver and devices.
    fn play(&mut self, change: impl FnOnce(&mut DriverScenario)) {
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

    /// Waits until the group sees the node so.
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

/// A group with so many hosts of so many devices.
fn cluster(hosts: u32, gpus: u32) -> (Cluster, Vec<Host>) {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let hosts: Vec<Host> = (1..=hosts).map(|number| Host::join(&cluster, number, gpus)).collect();
    cluster.wait_nodes("ready", hosts.len());
    (cluster, hosts)
}

/// Submits a pipeline of one stage `train` with a GPU that does this; returns the run's name.
#[track_caller]
fn submit(cluster: &Cluster, name: &str, script: &str) -> String {
    submit_with(cluster, name, script, "")
}

/// The same of a stage with one more line in the file.
#[track_caller]
fn submit_with(cluster: &Cluster, name: &str, script: &str, line: &str) -> String {
    let folder = cluster.folder(&format!("repository-{name}"));
    let script = script.replace('\n', "\n      ");
    let pipeline = format!(
        "version: 1\nname: {name}\nstages:\n  train:\n    run: |\n      {script}\n    cache: false\n    \
         resources: {{ gpu: 1, cpu: 0.1 }}\n    inputs: {{ hold: {{ from: \"mount:HOLD\", at: hold }} }}\n    {line}\n"
    );
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(&pipeline))]);
    cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
}

/// The attempts of its only task.
fn attempts(run: &Value) -> &[Value] {
    run["stages"][0]["tasks"][0]["attempts"].as_array().map_or(&[], Vec::as_slice)
}

/// Waits until an attempt of it runs, and returns the node that has it.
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
