//! F13: tests a cluster that is partitioned in two.

use runyard_harness::{wait_for, with_network};

use super::{LONG, OVER, SHORT, done_in_one_go, others, repository, start, wait_ready};

#[test]
#[ignore = "long: partitions a cluster and waits for it to heal"]
fn f13_minority_partition_serves_only_stale_reads_while_work_runs_on_both_sides() {
    with_network(|network| {
        let group = start(network, 2);
        let (long, short) = (repository(&group, "long", LONG), repository(&group, "short", SHORT));
        // One run lands on each node, since each needs a node's only GPU.
        let works = [group.submit(&long), group.submit(&long)];
        works.iter().for_each(|run| drop(group.wait_state(run, "running")));

        let alone = group.leader();
        let majority = others(&group, &alone);
        for here in [alone.as_str(), "node-1"] {
            for there in majority.iter().map(String::as_str).chain(["node-2"]) {
                group.network().cut(here, there);
            }
        }
        // The majority continues. The client can reach every coordinator, and is directed to one
        // that has a leader.
        let submitted = group.submit(&short);
        assert_ne!(group.leader(), alone);
        group.wait_state(&submitted, "succeeded");
        for other in &majority {
            let said = group.cli_at(other, &["ps", "--all"]).exits(0);
            assert!(said.stdout.contains(&submitted), "{said}");
        }

        // The old leader accepts no writes, never presents stale data as current, and promptly
        // explains why.
        let ask = &|call: [&str; 2]| group.cli_at(&alone, &call);
        std::thread::scope(|scope| {
            for call in [["cancel", &works[0]], ["ps", "--stale=never"]] {
                scope.spawn(move || {
                    let said = ask(call);
                    assert_ne!(said.code, Some(0), "{said}");
                    let whys = ["the cluster has no leader", "no quorum", "waiting for a majority"];
                    assert!(whys.iter().any(|why| said.stderr.contains(why)), "{said}");
                });
            }
        });
        let old = group.cli_at(&alone, &["ps", "--all", "--stale"]).exits(0);
        assert!(old.stderr.contains("this output may be up to"), "{old}");
        assert!(works.iter().all(|run| old.stdout.contains(run)), "{old}");
        assert!(!old.stdout.contains(&submitted), "{old}");

        group.network().heal();
        group.wait_in_step();
        wait_ready(&group);
        group.hold().release();
        works.iter().for_each(|run| done_in_one_go(&group, run));
        wait_for("the one that was alone to follow", OVER, || {
            let roles = group.roles()?;
            let votes = roles.values().filter(|role| ["leader", "voter"].contains(&role.as_str()));
            if votes.count() == 3 { Ok(()) } else { Err(format!("{roles:?}")) }
        });
    });
}
