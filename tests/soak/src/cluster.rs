//! The group that is tested, and its hosts. Their GPUs are used by whoever has their file open, for as long as he lives.

use std::path::PathBuf;

use runyard_fake_driver::{DriverScenario, FakeGpu, SCENE_VARIABLE, library};
use runyard_harness::{HaCluster, HaClusterOptions};
use tempfile::TempDir;

use crate::{SoakPlan, leaks};

/// Hosts, each with an agent.
const HOSTS: u32 = 2;
/// Of each host.
pub(crate) const GPUS: u32 = 8;
/// Coordinators where they fail, too.
const PEERS: u32 = 3;
/// Ports that stages listen on, one after the other.
const PORTS: u16 = 200;

/// A group at work.
pub(crate) struct SoakCluster {
    pub(crate) group: HaCluster,
    /// In the names of all runs and of what they leave.
    pub(crate) word: String,
    pub(crate) hosts: Vec<SoakHost>,
    /// The program that was given. Agents and coordinators are a copy where upgrades replace it.
    pub(crate) given: PathBuf,
    pub(crate) containers: Option<crate::PodmanConfig>,
    /// For stages that listen.
    pub(crate) ports: Vec<u16>,
    /// What the group has no place for.
    _own: TempDir,
}

/// A node, and what its driver tells.
pub(crate) struct SoakHost {
    pub(crate) name: String,
    pub(crate) scene: DriverScenario,
    file: PathBuf,
}

impl SoakHost {
    /// Changes driver and devices.
    pub(crate) fn play(&mut self, change: impl FnOnce(&mut DriverScenario)) {
        change(&mut self.scene);
        self.scene.write(&self.file);
    }
}

impl SoakCluster {
    /// Starts it, and waits until all is ready.
    pub(crate) fn start(plan: &SoakPlan) -> Self {
        let own = tempfile::Builder::new().prefix("runyard-test-").tempdir().expect("a folder");
        let text = |path: PathBuf| path.to_str().expect("text").to_owned();
        let program = own.path().join("runyard");
        match plan.until.is_soak() {
            // An upgrade writes to its place.
            true => drop(fs_err::copy(&plan.program, &program).expect("copied")),
            false => fs_err::os::unix::fs::symlink(&plan.program, &program).expect("linked"),
        }
        let mut agents_env =
            plan.containers.as_ref().map_or_else(Default::default, |c| c.env.clone());
        agents_env.insert("RUNYARD_NVML_LIB".into(), text(library()));
        agents_env.insert(SCENE_VARIABLE.into(), text(own.path().join("{node}.json")));
        // Processors are a share, not a limit, and most stages do nothing.
        let offer = vec!["--cpus".into(), "8".into()];
        let surroundings = HaClusterOptions { agents_env, offer, ..HaClusterOptions::default() };
        let peers = if plan.until.is_soak() { PEERS } else { 1 };
        let mut group = HaCluster::start_in(surroundings, &program, peers, 0);
        let held = group.folder("hold");
        for (name, script) in
            [("unkind.sh", include_str!("unkind.sh")), ("count.sh", include_str!("count.sh"))]
        {
            fs_err::write(held.join(name), script).expect("written");
        }
        let hosts = (1..=HOSTS).map(|number| {
            let gpu = |index| FakeGpu { by_file: true, ..FakeGpu::new(100 * number + index) };
            let name = format!("node-{number}");
            let file = own.path().join(format!("{name}.json"));
            let mut host = SoakHost { name, scene: DriverScenario::of((0..GPUS).map(gpu)), file };
            for gpu in &host.scene.gpus {
                fs_err::write(held.join(&gpu.uuid), "").expect("written");
            }
            host.play(|_| {});
            group.begin_agent(&host.name);
            host
        });
        let hosts: Vec<SoakHost> = hosts.collect();
        group.wait_nodes(hosts.len());
        // Of equal length, so that none is a part of another.
        let word = format!("soak{:07}", std::process::id());
        let (given, containers) = (plan.program.clone(), plan.containers.clone());
        Self { group, word, hosts, given, containers, ports: free_ports(), _own: own }
    }

    /// The folders of a host's workers, as the shims have them.
    pub(crate) fn workers(&self, host: &str) -> PathBuf {
        self.group.home(host).join("workers")
    }
}

/// Ports that nobody has, out of those that the kernel gives to nobody. Campaigns beside this one have others.
fn free_ports() -> Vec<u16> {
    let first = 20_000 + (std::process::id() % 50) as u16 * PORTS;
    let is_free = |port: &u16| leaks::ports(&[*port]).is_empty();
    (first..first + PORTS).filter(is_free).collect()
}
