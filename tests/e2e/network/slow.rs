//! F16: tests 1 Mbit/s links that must carry a snapshot and large entries, and high-latency links.

use std::fmt::Write as _;
use std::time::Duration;

use runyard_harness::{
    HaCluster, HaClusterOptions, LinkConditions, SeededRng, skip, wait_for, with_network,
    write_files,
};

use super::{
    BINARY, LONG, OVER, SHORT, done_in_one_go, hosts, never_lost, repository, start, wait_ready,
};

const KBIT: u32 = 1_000;
/// The size of each pipeline, which takes 1.5 s over such a link.
const BYTES: usize = 200_000;
/// On a busy host, all heartbeat responses may be late once. A regression would cause one election
/// per large entry.
const ELECTIONS_MAX: u64 = 1;
/// Conditions per link. Two links lie between any two hosts, so a round trip takes 400 ms.
const FAR: LinkConditions =
    LinkConditions { delay: Duration::from_millis(100), overtaken: 0, doubled: 0, lost: 0 };
/// The number of runs submitted sequentially under high latency.
const RUNS: usize = 5;
/// The number of large pipelines in the snapshot, and again as log entries.
const LARGE: usize = 5;

/// Submits an incompressible pipeline that requests more than any node has.
fn submit_large(group: &HaCluster, dice: &mut SeededRng) {
    let mut noise = String::new();
    while noise.len() < BYTES {
        let _ = write!(noise, "{:016x}", dice.between(0, u64::MAX));
    }
    let folder = group.folder("large");
    let text = format!(
        "version: 3\nname: large\nstages:\n  never: {{ run: \"true {noise}\", resources: {{ gpu: 64 }} }}\n"
    );
    write_files(&folder, &[("runyard.yaml", &text)]);
    group.submit(&folder);
}

/// Restores the cluster from a backup, so that coordinators that join later receive a snapshot.
fn begin_from_snapshot(group: &mut HaCluster) {
    let (home, key) = (group.home("c1"), group.root().join("kept.key"));
    fs_err::copy(home.join("sealing.key"), &key).expect("copied");
    group.cli(group.root(), &["backup", "save", "copy"]).exits(0);
    group.kill("c1");
    fs_err::remove_dir_all(&home).expect("removed");
    let (home, key) = (home.display().to_string(), key.display().to_string());
    let restore = ["backup", "restore", "copy", "--dir", &home, "--key", &key];
    group.cli(group.root(), &restore).exits(0);
    group.begin("c1");
}

#[test]
#[ignore = "long: sends a snapshot over 1 Mbit/s"]
fn f16_replication_over_slow_link_loses_neither_leader_nor_node() {
    with_network(|network| {
        let surroundings =
            HaClusterOptions { network: Some(network), ..HaClusterOptions::default() };
        let mut group = HaCluster::start_in(surroundings, BINARY, 1, 1);
        let mut dice = SeededRng::new();
        (0..LARGE).for_each(|_| submit_large(&group, &mut dice));
        begin_from_snapshot(&mut group);
        let long = repository(&group, "long", LONG);
        wait_ready(&group);
        let works = group.submit(&long);
        group.wait_state(&works, "running");
        for host in ["c1", "node-1"] {
            if let Err(lacks) = group.network().slow(host, KBIT) {
                return skip(lacks);
            }
        }

        // The second coordinator has the whole state before it votes. The third receives it while
        // the first two must keep exchanging heartbeats.
        group.add_second("c2");
        group.network().slow("c2", KBIT).expect("it was possible before");
        group.wait_voters(2);
        let before = (group.leader(), group.term());
        group.add("c3");
        group.network().slow("c3", KBIT).expect("it was possible before");
        group.wait_voters(3);
        assert_eq!((group.leader(), group.term()), before, "the snapshot cost an election");

        (0..LARGE).for_each(|_| submit_large(&group, &mut dice));
        let elections = group.term() - before.1;
        assert!(elections <= ELECTIONS_MAX, "entries cost {elections} elections");
        group.wait_in_step();
        wait_for("the node to be there", OVER, || {
            let nodes = super::nodes(&group)?;
            if nodes[0].1 == "ready" { Ok(()) } else { Err(format!("{nodes:?}")) }
        });
        group.hold().release();
        done_in_one_go(&group, &works);
        never_lost(&group);
        // The run's 1 MB output takes nine seconds to upload, and pings must get through in the
        // meantime.
        let said = fs_err::read_to_string(group.root().join("home/node-1.log")).expect("its log");
        assert!(!said.contains("upload failed; retrying"), "the upload was cut off: {said}");
    });
}

#[test]
#[ignore = "long: works over links with high latency"]
fn f16_high_latency_links_lose_neither_leader_nor_node() {
    with_network(|network| {
        let network = match network.relayed() {
            Ok(network) => network,
            Err(lacks) => return skip(lacks),
        };
        let group = start(network, 1);
        let (long, short) = (repository(&group, "long", LONG), repository(&group, "short", SHORT));
        let works = group.submit(&long);
        group.wait_state(&works, "running");
        let before = group.term();
        hosts(&group).iter().for_each(|host| group.network().disturb(host, FAR));

        let runs: Vec<String> = (0..RUNS).map(|_| group.submit(&short)).collect();
        runs.iter().for_each(|run| drop(group.wait_state(run, "succeeded")));
        assert!(super::nodes(&group).is_ok_and(|nodes| nodes[0].1 == "ready"));
        let elections = group.term() - before;
        assert!(elections <= ELECTIONS_MAX, "the distance cost {elections} elections");
        group.hold().release();
        done_in_one_go(&group, &works);
        never_lost(&group);
    });
}
