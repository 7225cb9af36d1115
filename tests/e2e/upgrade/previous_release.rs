//! Tests the upgrade guide's steps from the previous release's own binary, while a training runs and a deployment serves.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use runyard_harness::{
    HaCluster, exclusive_host, free_address, http_request, program_copy, scaled_timeout, wait_for,
    write_files,
};
use serde_json::Value;

use super::{BINARY, OVER, SHORT, binary_named_by, replace};

const NODES: [&str; 2] = ["node-1", "node-2"];
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Has a task on each node, which counts until it is released.
const TRAIN: &str = r#"version: 3
name: train
stages:
  work:
    run: |
      i=0
      while [ ! -e hold/go ]; do i=$((i+1)); echo "line $i"; sleep 0.1; done
      echo "$i" > lines
    matrix: { axes: { part: [1, 2] } }
    resources: { gpu: 1, cpu: 0.2 }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { lines: lines }
"#;

/// Its result is cached by the previous release, which records no reads.
const CACHED: &str = "version: 3
name: cached
stages:
  train: { run: sh train.sh, resources: { cpu: 0.2 }, outputs: { model: model } }
";

/// Each replica answers with the time of its start.
const SERVE: &str = r#"version: 3
name: shop
stages:
  serve:
    resources: { cpu: 0.2, memory: 64MB }
    deploy:
      name: shop
      model: shop@champion
      replicas: 2
      run: date +%s%N > started && exec python3 -S -m http.server "$PORT" --bind "$HOST" 2>/dev/null
      ready: { path: /started }
"#;

/// A client of one gateway, which sends one request after another and repeats none. It stops when it is dropped.
pub(crate) struct Traffic {
    responses: Receiver<io::Result<(u16, String)>>,
    bodies: BTreeSet<String>,
}

impl Traffic {
    pub(crate) fn start(request: impl Fn() -> io::Result<(u16, String)> + Send + 'static) -> Self {
        wait_for("the gateway to serve", OVER, || match request() {
            Ok((200, _)) => Ok(()),
            other => Err(format!("{other:?}")),
        });

        let (sender, responses) = mpsc::channel();
        std::thread::spawn(move || {
            while sender.send(request()).is_ok() {
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        Self { responses, bodies: BTreeSet::new() }
    }

    /// Checks every response so far, and some further ones.
    #[track_caller]
    pub(crate) fn assert_served(&mut self, step: &str) {
        let mut responses: Vec<_> = self.responses.try_iter().collect();
        for _ in 0..20 {
            responses.push(self.responses.recv_timeout(scaled_timeout(OVER)).expect("a response"));
        }

        for response in responses {
            match response {
                Ok((200, body)) => self.bodies.insert(body),
                other => panic!("a request failed during {step}: {other:?}"),
            };
        }
    }
}

/// Starts an agent with a gateway on each node. Each has its own copy of `previous`, which the upgrade replaces.
fn start_agents(cluster: &mut HaCluster, previous: &Path) -> [SocketAddr; 2] {
    let gateways = NODES.map(|node| {
        let gateway = free_address();
        let flags = format!("--simulate-gpus 1 --cpus 2 --gateway {gateway}");
        cluster.options_mut().offer = flags.split(' ').map(str::to_owned).collect();
        cluster.switch_to(program_copy(previous, cluster.root().join(format!("runyard-{node}"))));
        cluster.begin_agent(node);
        gateway
    });

    cluster.switch_to(previous);
    cluster.wait_nodes(NODES.len());
    gateways
}

fn pipeline_folder(cluster: &HaCluster, name: &str, pipeline: &str) -> PathBuf {
    let folder = cluster.folder(name);
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(pipeline))]);
    folder
}

pub(crate) fn json(cluster: &HaCluster, arguments: &[&str]) -> Value {
    cluster.cli(cluster.root(), &[arguments, &["-o", "json"]].concat()).exits(0).json()
}

fn tasks(run: &Value) -> &[Value] {
    run["stages"][0]["tasks"].as_array().expect("tasks")
}

/// Waits until this many of the coordinators and the agents report the current version.
#[track_caller]
pub(crate) fn wait_upgraded(cluster: &HaCluster, count: usize) {
    wait_for(&format!("{count} upgraded daemons"), OVER, || {
        let lists = [json(cluster, &["cluster", "status"]), json(cluster, &["nodes", "ls"])];
        let daemons = lists.iter().flat_map(|list| list["items"].as_array().expect("items"));
        let upgraded = daemons.filter(|daemon| daemon["version"] == VERSION).count();
        if upgraded == count { Ok(()) } else { Err(format!("{lists:?}")) }
    });
}

fn start_training(cluster: &HaCluster) -> String {
    let run = cluster.submit(&pipeline_folder(cluster, "train", TRAIN));
    wait_for("a training on each node", OVER, || {
        let described = json(cluster, &["describe", &run]);
        let is_running = tasks(&described).iter().all(|task| task["state"] == "running");
        if is_running { Ok(()) } else { Err(described.to_string()) }
    });
    run
}

fn deploy(cluster: &HaCluster) {
    let folder = pipeline_folder(cluster, "shop", SERVE);
    write_files(&folder, &[("model/weights", "1")]);
    cluster.cli(&folder, &["models", "add", "shop", "model"]).exits(0);
    cluster.cli(&folder, &["models", "alias", "shop@champion", "1"]).exits(0);
    cluster.wait_state(&cluster.submit(&folder), "succeeded");
}

/// Runs the pipeline in `folder`, and returns whether its first stage came from the cache.
#[track_caller]
fn is_restored(cluster: &HaCluster, folder: &Path) -> bool {
    let run = cluster.wait_state(&cluster.submit(folder), "succeeded");
    tasks(&run)[0]["cached"] == true
}

/// Checks that no task started again, and that each log has all the lines that its task counted.
fn assert_training_is_whole(cluster: &HaCluster, run: &str) {
    let done = cluster.wait_state(run, "succeeded");
    cluster.cli(cluster.root(), &["artifacts", "get", run, "--into", "outputs"]).exits(0);

    for (number, task) in tasks(&done).iter().enumerate() {
        assert_eq!(task["attempts"].as_array().map(Vec::len), Some(1), "{done}");

        let output = cluster.root().join(format!("outputs/work/part={}/lines/lines", number + 1));
        let count = fs_err::read_to_string(output).expect("the output");
        let count: u32 = count.trim().parse().expect("a number");
        let log = cluster.cli(cluster.root(), &["logs", &format!("{run}/work[{number}]")]);
        let expected = (1..=count).map(|line| format!("line {line}"));
        assert!(log.stdout.lines().eq(expected), "expected {count} lines in {log}");
    }
}

#[test]
#[ignore = "long: needs the previous release's binary"]
fn f20_rolling_upgrade_from_previous_release_loses_no_work_and_no_request() {
    let _host = exclusive_host();
    let Some(previous) = binary_named_by("RUNYARD_TEST_PREVIOUS_BINARY") else { return };
    let mut cluster = HaCluster::start(&previous, 3, 0);
    let gateways = start_agents(&mut cluster, &previous);
    wait_upgraded(&cluster, 0);
    let previous_cli = cluster.caller();
    let short = pipeline_folder(&cluster, "short", SHORT);
    let cached = pipeline_folder(&cluster, "cached", CACHED);
    write_files(&cached, &[("train.sh", "echo 1 > model"), ("README.md", "never opened")]);
    assert!(!is_restored(&cluster, &cached));

    let training = start_training(&cluster);
    deploy(&cluster);
    let mut clients =
        gateways.map(|gateway| Traffic::start(move || http_request(gateway, "/shop/started")));
    let mut assert_served = |step: &str| {
        for client in &mut clients {
            client.assert_served(step);
        }
    };

    // The leader is last. Each coordinator stops while a submission is in flight, which must then run.
    let (mut coordinators, leader) = (cluster.names(), cluster.leader());
    coordinators.sort_by_key(|name| *name == leader);
    for (name, upgraded) in coordinators.iter().zip(1..) {
        let run = replace(&mut cluster, name, Path::new(BINARY), &short);
        wait_upgraded(&cluster, upgraded);
        cluster.wait_in_step();
        cluster.wait_state(&run, "succeeded");
        assert_served(&format!("the upgrade of {name}"));
    }

    let current = program_copy(Path::new(BINARY), cluster.root().join("current"));
    let upgrade = ["nodes", "upgrade", "--settle", "1s", "--to", &current.to_string_lossy()];
    cluster.cli(cluster.root(), &upgrade).exits(0);
    wait_upgraded(&cluster, coordinators.len() + NODES.len());
    assert_served("the upgrade of the agents");

    cluster.cli(cluster.root(), &["cluster", "finalize"]).exits(0);
    previous_cli.cli(&short, &["run", "--wait"]).exits(0);
    assert!(is_restored(&cluster, &cached), "the upgrade has made a stage run again");
    write_files(&cached, &[("train.sh", "echo 2 > model")]);
    assert!(!is_restored(&cluster, &cached), "the previous release's result is stale");
    cluster.hold().release();
    assert_training_is_whole(&cluster, &training);
    assert_served("the last steps");

    let starts: BTreeSet<_> = clients.iter().flat_map(|client| &client.bodies).collect();
    assert!(starts.len() <= 2, "a replica has started again: {starts:?}");
    let runs = json(&cluster, &["ps", "-a"]);
    assert_eq!(runs["items"].as_array().map(Vec::len), Some(9), "a run was repeated: {runs}");
}
