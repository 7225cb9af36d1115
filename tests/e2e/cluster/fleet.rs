//! F12: tests a leader failure with many agents. No live agent is declared lost, and dead agents
//! are detected.

use runyard_harness::{FakeFleet, HaClusterOptions, exclusive_host};

use super::*;

const AGENTS: usize = 60;
/// The maximum age of a fresh reading. GPUs are sampled every second.
const FRESH: Duration = Duration::from_secs(3);

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn leader_change_loses_no_agent_of_a_small_fleet() {
    change_leader_under(8, Duration::from_secs(5));
}

#[test]
#[ignore = "long: 60 agents"]
fn f12_leader_change_in_large_fleet_marks_only_dead_agents_as_missing() {
    let _host = exclusive_host();
    change_leader_under(AGENTS, Duration::from_secs(10));
}

/// Kills the leader of a fleet, then stops six agents. Only those six may be reported as unreachable.
fn change_leader_under(agents: usize, unreachable_after: Duration) {
    let timeout = format!("{}s", unreachable_after.as_secs());
    let coordinators_env = [("RUNYARD_NODE_UNREACHABLE_AFTER".to_owned(), timeout)].into();
    let surroundings = HaClusterOptions { coordinators_env, ..HaClusterOptions::default() };
    let mut group = HaCluster::start_in(surroundings, BINARY, 3, 0);
    let mut fleet = FakeFleet::of(&group);
    fleet.join(&group, agents);
    let leader = group.leader();
    group.kill(&leader);
    // Real time is the input: the old leader stays away for longer than the unreachable timeout.
    std::thread::sleep(unreachable_after + Duration::from_secs(3));
    group.begin(&leader);
    // On a busy machine, some agents may have been unreachable for a while.
    group.wait_nodes(agents);
    let events = group.cli(group.root(), &["events", "-o", "json"]).exits(0);
    assert!(!events.stdout.contains("\"lost\""), "all of them live: {events}");
    wait_for("the next leader to have fresh readings of all", OVER, || {
        let age = fleet.oldest_reading(&group)?;
        if age < FRESH { Ok(()) } else { Err(format!("one is {age:?} old")) }
    });

    let names = fleet.names();
    let (silent, ended) = (&names[..3], &names[3..6]);
    silent.iter().for_each(|name| fleet.mute(name));
    ended.iter().for_each(|name| fleet.end(name));
    wait_for("the dead, and nobody else, to be missed", OVER, || {
        let said = group.cli(group.root(), &["nodes", "ls", "-o", "json"]);
        if said.code != Some(0) {
            return Err(said.to_string());
        }
        let nodes = said.json();
        let items = nodes["items"].as_array().into_iter().flatten();
        let missed = items.filter(|node| node["liveness"] != "ready");
        let missed: Vec<&str> = missed.filter_map(|node| node["name"].as_str()).collect();
        if missed == names[..6] { Ok(()) } else { Err(missed.join(", ")) }
    });
}
