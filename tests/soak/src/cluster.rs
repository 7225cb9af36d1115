//! The cluster under test and its hosts. A process counts as using a fake GPU for as long as it has
//! the GPU's file open.

use std::path::PathBuf;

use runyard_fake_driver::{DriverScenario, FakeGpu, SCENE_VARIABLE, library};
use runyard_harness::{HaCluster, HaClusterOptions};
use tempfile::TempDir;

use crate::{SoakPlan, leaks};

/// Number of hosts, each with an agent.
const HOSTS: u32 = 2;
/// GPUs per host.
pub(crate) const GPUS: u32 = 8;
/// Number of coordinators in campaigns that inject coordinator faults.
const PEERS: u32 = 3;
/// Number of consecutive ports that stages listen on.
const PORTS: u16 = 200;

/// A running cluster under test.
pub(crate) struct SoakCluster {
    pub(crate) group: HaCluster,
    /// A unique tag in the names of all runs and of everything that they create.
    pub(crate) word: String,
    pub(crate) hosts: Vec<SoakHost>,
    /// The binary under test. In campaigns with upgrades, agents and coordinators run a copy, which
    /// the upgrades replace.
    pub(crate) given: PathBuf,
    pub(crate) containers: Option<crate::PodmanConfig>,
    /// Ports for stages to listen on.
    pub(crate) ports: Vec<u16>,
    /// Holds files that do not belong in the cluster's directory.
    _own: TempDir,
}

/// A node and its fake driver's scenario.
pub(crate) struct SoakHost {
    pub(crate) name: String,
    pub(crate) scene: DriverScenario,
    file: PathBuf,
}

impl SoakHost {
    /// Modifies the driver scenario and writes it to its file.
    pub(crate) fn play(&mut self, change: impl FnOnce(&mut DriverScenario)) {
        change(&mut self.scene);
        self.scene.write(&self.file);
    }
}

impl SoakCluster {
    /// Starts the cluster and waits until it is ready.
    pub(crate) fn start(plan: &SoakPlan) -> Self {
        let own = tempfile::Builder::new().prefix("runyard-test-").tempdir().expect("a folder");
        let text = |path: PathBuf| path.to_str().expect("text").to_owned();
        let program = own.path().join("runyard");
        match plan.until.is_soak() {
            // Use a copy, because an upgrade overwrites the binary.
            true => drop(fs_err::copy(&plan.program, &program).expect("copied")),
            false => fs_err::os::unix::fs::symlink(&plan.program, &program).expect("linked"),
        }
        let mut agents_env =
            plan.containers.as_ref().map_or_else(Default::default, |c| c.env.clone());
        if plan.containers.is_some() {
            agents_env.insert(runyard_harness::CONTAINER_ENGINE.into(), "podman".into());
        }
        agents_env.insert("RUNYARD_NVML_LIB".into(), text(library()));
        agents_env.insert(SCENE_VARIABLE.into(), text(own.path().join("{node}.json")));
        // CPU is a share, not a limit, and most stages are idle.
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
        // Fixed width, so that no campaign's tag is a substring of another's.
        let word = format!("soak{:07}", std::process::id());
        let (given, containers) = (plan.program.clone(), plan.containers.clone());
        Self { group, word, hosts, given, containers, ports: free_ports(), _own: own }
    }

    /// Returns the directory that holds a host's worker directories, as used by the shims.
    pub(crate) fn workers(&self, host: &str) -> PathBuf {
        self.group.home(host).join("workers")
    }
}

/// Returns free ports outside the kernel's ephemeral range. Concurrent campaigns use different
/// ranges.
fn free_ports() -> Vec<u16> {
    let first = 20_000 + (std::process::id() % 50) as u16 * PORTS;
    let is_free = |port: &u16| leaks::ports(&[*port]).is_empty();
    (first..first + PORTS).filter(is_free).collect()
}
