//! Tests a cluster that grows from one coordinator to five, temporarily loses two, and shrinks to
//! one, all under client load.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use runyard_harness::{CliOutput, CliRunner, HaCluster, scaled_timeout, wait_for, write_files};
use serde_json::Value;

use super::{BINARY, OVER, SHORT};

/// A pipeline that requests more than any node has, so its runs stay pending.
const WAITS: &str =
    "version: 3\nname: waits\nstages:\n  never: { run: \"true\", resources: { gpu: 64 } }\n";
const PAUSE: Duration = Duration::from_millis(200);
/// The maximum duration of a call: enough for a few elections.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A client that submits and reads continuously, with a new process for each call.
struct Client {
    /// Starts with the first coordinator's address and discovers the others.
    caller: CliRunner,
    /// Names of the runs whose submission was acknowledged.
    runs: Mutex<BTreeSet<String>>,
    /// Duration of the slowest call.
    longest: Mutex<Duration>,
    is_over: AtomicBool,
}

impl Client {
    /// Runs a command that must succeed: a failover may delay it but not fail it.
    fn call(&self, folder: &Path, args: &[&str]) -> CliOutput {
        let begun = Instant::now();
        let said = self.caller.cli(folder, args).exits(0);
        let mut longest = self.longest.lock().expect("no panic");
        *longest = begun.elapsed().max(*longest);
        said
    }

    fn submit(&self, folder: &Path) {
        while !self.is_over.load(Ordering::Relaxed) {
            let name = self.call(folder, &["run", "-d"]).stdout.trim().to_owned();
            assert!(self.runs.lock().expect("no panic").insert(name), "each has a name of its own");
            std::thread::sleep(PAUSE);
        }
    }

    /// Lists runs repeatedly, checking that each response includes every run acknowledged before
    /// the request.
    fn read(&self, folder: &Path) {
        while !self.is_over.load(Ordering::Relaxed) {
            let known = self.runs.lock().expect("no panic").clone();
            let listed = names(&self.call(folder, &["ps", "--all", "--stale=never", "-q"]));
            assert!(known.is_subset(&listed), "missing: {:?}", known.difference(&listed));
            std::thread::sleep(PAUSE);
        }
    }
}

fn names(said: &CliOutput) -> BTreeSet<String> {
    said.stdout.lines().map(str::to_owned).collect()
}

/// Returns the `cluster status` entry of the coordinator `id`.
fn peer(group: &HaCluster, id: &str) -> Result<Value, String> {
    let said = group.cli(group.root(), &["cluster", "status", "-o", "json"]);
    if said.code != Some(0) {
        return Err(said.to_string());
    }
    let status = said.json();
    let peers = status["items"].as_array().cloned().unwrap_or_default();
    peers.into_iter().find(|peer| peer["id"] == id).ok_or_else(|| status.to_string())
}

/// Kills the leader and one follower out of five, completes a run on the rest, then restarts both.
/// Returns the run's name.
fn lose_two(group: &mut HaCluster) -> String {
    group.begin_agent("node-1");
    group.wait_nodes(1);
    let leader = group.leader();
    let other = group.names().into_iter().find(|name| *name != leader).expect("a follower");
    let lost = [leader, other];
    lost.iter().for_each(|name| group.kill(name));
    let short = group.folder("short");
    write_files(&short, &[("runyard.yaml", SHORT)]);
    let run = group.submit(&short);
    group.wait_state(&run, "succeeded");
    for name in &lost {
        group.begin(name);
        wait_for(&format!("{name} to know what it has missed"), OVER, || {
            let said = group.cli_at(name, &["ps", "--all", "--stale=never", "-q"]);
            if names(&said).contains(&run) { Ok(()) } else { Err(said.to_string()) }
        });
    }
    group.wait_voters(5);
    run
}

fn change(group: &mut HaCluster, client: &Client) {
    let root = group.root().to_owned();
    let made = |group: &HaCluster, args: &[&str]| {
        group.cli(&root, &[&["cluster"], args, &["-o", "json"]].concat()).exits(0).json()
    };

    // Adding the same host twice leaves only one pending invitation.
    let first = made(group, &["add", "c2"]);
    let second = made(group, &["add", "c2"]);
    assert_ne!(first["token"], second["token"]);
    let status = group.cli(&root, &["cluster", "status", "-o", "json"]).exits(0).json();
    assert_eq!(status["awaited"].as_array().map(Vec::len), Some(1), "{status}");
    group.add_by("c2", &second);
    let follows = group.id("c2");
    wait_for("the second one to wait for a third", OVER, || {
        let peer = peer(group, &follows)?;
        if peer["waits_for"] == "a third" { Ok(()) } else { Err(peer.to_string()) }
    });
    group.add("c3");
    group.wait_voters(3);
    group.add("c4");
    group.add("c5");
    group.wait_voters(5);
    let run = lose_two(group);
    client.runs.lock().expect("no panic").insert(run);

    // Replace the leader.
    let old = group.leader();
    let id = group.id(&old);
    let replaced = made(group, &["replace", &id]);
    let waits = peer(group, &id).expect("it is known");
    assert_eq!(waits["successor"], "", "{waits}");
    group.add_by("c6", &replaced);
    let successor = group.id("c6");
    wait_for("the old one to be replaced", OVER, || {
        let peer = peer(group, &id)?;
        let is_done = peer["role"] == "removed" && peer["successor"] == successor.as_str();
        if is_done { Ok(()) } else { Err(peer.to_string()) }
    });
    assert_eq!(made(group, &["replace", &id])["peer"], successor.as_str(), "it is done");
    wait_for("the old one to say so itself", OVER, || {
        let said = group.cli_at(&old, &["ps"]);
        let is_told = said.stderr.contains("permanently removed from the cluster");
        if is_told { Ok(()) } else { Err(said.to_string()) }
    });
    group.forget(&old);
    group.wait_voters(5);

    while let [.., _, last] = group.names().as_slice() {
        group.remove(last);
    }
    group.wait_voters(1);
}

#[test]
#[ignore = "long: five coordinators under load"]
fn f18_cluster_grows_to_five_and_shrinks_while_serving_clients() {
    let mut group = HaCluster::start(BINARY, 1, 0);
    let folder = group.folder("waits");
    write_files(&folder, &[("runyard.yaml", WAITS)]);
    let client = Client {
        caller: group.caller().log_in(group.address("c1")),
        runs: Mutex::default(),
        longest: Mutex::default(),
        is_over: AtomicBool::new(false),
    };
    std::thread::scope(|scope| {
        let clients = [
            scope.spawn(|| client.submit(&folder)),
            scope.spawn(|| client.submit(&folder)),
            scope.spawn(|| client.read(&folder)),
        ];
        let changed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            change(&mut group, &client);
        }));
        client.is_over.store(true, Ordering::Relaxed);
        for client in clients {
            client.join().expect("no call failed");
        }
        changed.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    let runs = client.runs.into_inner().expect("no panic");
    let longest = client.longest.into_inner().expect("no panic");
    println!("{} runs were submitted; the longest call took {longest:?}", runs.len());
    assert!(longest < scaled_timeout(PAUSE_MAX), "nothing was answered for {longest:?}");
    let listed = names(&group.cli(&folder, &["ps", "--all", "-q"]).exits(0));
    assert_eq!(listed, runs, "none is lost, and none is there twice");
}
