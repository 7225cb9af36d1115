//! F14: tests one-way links, and two coordinators that are connected only through a third.

use std::time::{Duration, Instant};

use runyard_harness::{HaCluster, wait_for, with_network};

use super::{OVER, SHORT, others, repository, start};

/// One election to replace a leader that can no longer lead, plus one to spare.
const ELECTIONS_MAX: u64 = 2;
/// A leader that stays this long counts as stable.
const LASTS: Duration = Duration::from_secs(8);

/// Breaks links with `fail` and waits for a stable leader. New work must complete in the meantime.
fn settles(group: &HaCluster, what: &str, fail: impl FnOnce()) {
    let short = repository(group, "short", SHORT);
    let before = group.term();
    let at = Instant::now();
    fail();
    let run = group.submit(&short);
    println!("{what}: writes were out for {:?}", at.elapsed());
    let mut last = (String::new(), 0, Instant::now());
    wait_for("a leader that lasts", OVER, || {
        let now = (group.leader(), group.term());
        if now != (last.0.clone(), last.1) {
            last = (now.0, now.1, Instant::now());
        }
        let since = last.2.elapsed();
        if since >= LASTS { Ok(()) } else { Err(format!("{last:?}")) }
    });
    let elections = last.1 - before;
    assert!(elections <= ELECTIONS_MAX, "{what}: {elections} elections");
    group.wait_state(&run, "succeeded");
    // Each contacted coordinator either reached the leader or redirected its client.
    group.network().heal();
    group.wait_in_step();
}

#[test]
#[ignore = "long: watches several link failures for 8 s each"]
fn f14_asymmetric_and_partial_link_failures_leave_a_stable_leader() {
    with_network(|network| {
        let group = start(network, 1);
        let network = group.network();
        let leader = group.leader();
        let others_of = others(&group, &leader);
        settles(&group, "a follower hears nothing of its leader", || {
            network.cut_one_way(&leader, &others_of[0]);
        });
        let leader = group.leader();
        let others_of = others(&group, &leader);
        settles(&group, "a leader hears nobody", || {
            others_of.iter().for_each(|other| network.cut_one_way(other, &leader));
        });
        let leader = group.leader();
        let others_of = others(&group, &leader);
        settles(&group, "a leader is heard by nobody", || {
            others_of.iter().for_each(|other| network.cut_one_way(&leader, other));
        });
        let leader = group.leader();
        let others_of = others(&group, &leader);
        settles(&group, "a bridge whose end leads", || network.cut(&leader, &others_of[0]));
        let leader = group.leader();
        let others_of = others(&group, &leader);
        settles(&group, "a bridge whose middle leads", || {
            network.cut(&others_of[0], &others_of[1]);
        });
    });
}
