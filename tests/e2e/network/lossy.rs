//! F15: tests links that flap, lose half of their packets, duplicate and reorder packets, or die
//! silently.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use runyard_harness::{HaCluster, LinkConditions, scaled_timeout, skip, wait_for, with_network};

use super::{LONG, SHORT, done_in_one_go, hosts, others, repository, start, wait_ready};

/// The number of flaps, each half a second down and half a second up.
const FLAPS: usize = 10;
const FLAP: Duration = Duration::from_millis(500);
/// How long packets are lost. Like [`FLAP`], this real time is the test's input.
const LOSSY: Duration = Duration::from_secs(12);
/// Conditions per link. Two links lie between any two hosts, so 30% of packets are lost and a third
/// are duplicated.
const BAD: LinkConditions =
    LinkConditions { delay: Duration::from_millis(5), overtaken: 25, doubled: 20, lost: 16 };
/// The CLI retries for 30 s without a response, and its last call may take 20 s. The rest is slack
/// for a busy host.
const ANSWERED: Duration = Duration::from_secs(90);
/// Pings close a dead connection within 13 s; where they cannot, the kernel does so after 20 s.
const CUT: Duration = Duration::from_secs(30);

/// Submits continuously while `happens` runs. Returns the acknowledged runs and the number of
/// failed calls.
fn submit_during(group: &HaCluster, folder: &Path, happens: impl FnOnce()) -> (Vec<String>, usize) {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let submit = || {
            let (mut runs, mut failed) = (Vec::new(), 0);
            while !is_over.load(Ordering::Relaxed) {
                let begun = Instant::now();
                let said = group.cli(folder, &["run", "-d"]);
                assert!(
                    begun.elapsed() < scaled_timeout(ANSWERED),
                    "no answer for {:?}: {said}",
                    begun.elapsed()
                );
                match said.code {
                    Some(0) => runs.push(said.stdout.trim().to_owned()),
                    Some(_) if said.stderr.contains("error") => failed += 1,
                    _ => panic!("no clean error: {said}"),
                }
            }
            (runs, failed)
        };
        let callers = [scope.spawn(submit), scope.spawn(submit)];
        happens();
        is_over.store(true, Ordering::Relaxed);
        let ended = callers.map(|caller| caller.join().expect("each call is answered"));
        let failed = ended.iter().map(|(_, failed)| failed).sum();
        (ended.into_iter().flat_map(|(runs, _)| runs).collect(), failed)
    })
}

/// Returns the warnings about unreachable peers that these coordinators logged.
fn cuts_told(group: &HaCluster, names: &[String]) -> Vec<String> {
    let log = |name: &String| fs_err::read_to_string(group.home(name).with_extension("log"));
    let logs: String = names.iter().map(|name| log(name).expect("its log")).collect();
    logs.lines()
        .filter(|line| line.contains("connection to peer failed"))
        .map(str::to_owned)
        .collect()
}

/// Silently disconnects a follower. Its connections must still close, and each coordinator that
/// loses a peer logs it once.
fn a_follower_vanishes(group: &HaCluster) {
    let (network, leader) = (group.network(), group.leader());
    let gone = others(group, &leader).remove(0);
    let rest = others(group, &gone);
    wait_for("the two to be connected", CUT, || {
        network.connections(&leader, &gone).pop().ok_or("they are not".to_owned())
    });
    let told_before = cuts_told(group, &group.names()).len();

    rest.iter().for_each(|other| network.cut(other, &gone));
    for (on, with) in rest.iter().flat_map(|other| [(other, &gone), (&gone, other)]) {
        wait_for(&format!("{on} to give up its connections with {with}"), CUT, || {
            let open = network.connections(on, with);
            if open.is_empty() { Ok(()) } else { Err(open.join("\n")) }
        });
    }
    assert!(cuts_told(group, &group.names()).len() > told_before, "nobody says so");
    // The follower has two connections to each peer, and has redialed many times.
    let mut vain = cuts_told(group, &[gone]);
    vain.retain(|line| line.contains("timed out after"));
    assert!(vain.len() <= 2 * rest.len(), "{vain:#?}");
}

#[test]
#[ignore = "long: waits out flapping, lossy and dead links"]
fn f15_requests_finish_in_time_and_cluster_recovers_on_flapping_or_lossy_network() {
    with_network(|network| {
        let group = start(network, 1);
        let network = group.network();
        let (long, short) = (repository(&group, "long", LONG), repository(&group, "short", SHORT));
        let works = group.submit(&long);
        group.wait_state(&works, "running");

        let (mut acknowledged, failed) = submit_during(&group, &short, || {
            // Flap each coordinator in turn, whichever is the leader by then.
            for flapping in group.names().iter().cycle().take(FLAPS) {
                others(&group, flapping).iter().for_each(|other| network.cut(flapping, other));
                std::thread::sleep(FLAP);
                network.heal();
                std::thread::sleep(FLAP);
            }
        });
        println!(
            "links that flap: {} runs acknowledged, {failed} calls failed",
            acknowledged.len()
        );
        assert!(!acknowledged.is_empty(), "there was no progress, and {failed} calls failed");
        group.wait_in_step();

        let (lossy, failed) = submit_during(&group, &short, || {
            group.names().iter().for_each(|name| network.lose(name, 50));
            std::thread::sleep(LOSSY);
            network.heal();
        });
        println!(
            "half of all packets lost: {} runs acknowledged, {failed} calls failed",
            lossy.len()
        );
        acknowledged.extend(lossy);
        group.wait_in_step();

        a_follower_vanishes(&group);
        network.heal();
        group.wait_in_step();

        let count = acknowledged.len();
        acknowledged.sort_unstable();
        acknowledged.dedup();
        assert_eq!(acknowledged.len(), count, "each has a name of its own: {acknowledged:?}");
        wait_ready(&group);
        group.hold().release();
        done_in_one_go(&group, &works);
        acknowledged.iter().for_each(|run| drop(group.wait_state(run, "succeeded")));
    });
}

#[test]
#[ignore = "long: works over a link that loses packets"]
fn f15_packet_loss_duplication_and_reordering_neither_lose_nor_repeat_work() {
    with_network(|network| {
        let network = match network.relayed() {
            Ok(network) => network,
            Err(lacks) => return skip(lacks),
        };
        let group = start(network, 1);
        let (long, short) = (repository(&group, "long", LONG), repository(&group, "short", SHORT));
        let works = group.submit(&long);
        group.wait_state(&works, "running");

        let (acknowledged, failed) = submit_during(&group, &short, || {
            hosts(&group).iter().for_each(|host| group.network().disturb(host, BAD));
            std::thread::sleep(LOSSY);
            group.network().heal();
        });
        println!("{} runs acknowledged, {failed} calls failed", acknowledged.len());
        assert!(!acknowledged.is_empty(), "there was no progress, and {failed} calls failed");
        group.wait_in_step();
        acknowledged.iter().for_each(|run| drop(group.wait_state(run, "succeeded")));

        // A failed call may still have created a run, but no call created two.
        let all = group.cli(group.root(), &["ps", "--all", "-q"]).exits(0).stdout;
        let made = all.lines().filter(|name| name.starts_with("short-")).count();
        let calls = acknowledged.len() + failed;
        assert!(
            (acknowledged.len()..=calls).contains(&made),
            "{calls} calls made {made} runs, and {} were acknowledged",
            acknowledged.len()
        );
        wait_ready(&group);
        group.hold().release();
        done_in_one_go(&group, &works);
    });
}
