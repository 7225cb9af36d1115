//! Tests operator commands on healthy coordinators: leadership transfer and certificate rotation.

use std::collections::BTreeMap;

use super::*;

#[test]
#[ignore = "long: waits out a transfer to a dead coordinator"]
fn transfer_leader_moves_leadership_to_the_named_coordinator() {
    let mut group = HaCluster::start(BINARY, 3, 0);
    for _ in 0..2 {
        for name in group.names() {
            let id = group.id(&name);
            group.cli(group.root(), &["cluster", "transfer-leader", &id]).exits(0);
            assert_eq!(group.leader(), name);
        }
    }
    group.cli(group.root(), &["cluster", "transfer-leader", "ffff"]).exits(5);
    let (leader, away) = (group.leader(), group.names().remove(0));
    assert_ne!(leader, away);
    group.kill(&away);
    let id = group.id(&away);
    let refused = wait_for("its silence to be known", OVER, || {
        let said = group.cli(group.root(), &["cluster", "transfer-leader", &id]);
        if said.code == Some(6) { Ok(said) } else { Err(said.to_string()) }
    });
    assert!(refused.stderr.contains("unreachable for"), "{refused}");
    assert_eq!(group.leader(), leader, "nobody else took over");
}

#[test]
#[ignore = "long: several membership changes"]
fn f18_coordinator_removal_that_would_lose_quorum_is_rejected() {
    let mut group = HaCluster::start(BINARY, 3, 0);
    let leader = group.leader();
    let others: Vec<String> = group.names().into_iter().filter(|name| *name != leader).collect();
    let [away, well] = [&others[0], &others[1]].map(|name| group.id(name));
    group.kill(&others[0]);
    let leave = |id: &str, how: &[&str]| {
        group.cli(group.root(), &[&["cluster", "remove", id], how].concat())
    };
    let refused = wait_for("its silence to be known", OVER, || {
        let listed = group.cli(group.root(), &["cluster", "transfer-leader", &away]);
        if listed.code == Some(6) { Ok(leave(&well, &["--two"])) } else { Err(listed.to_string()) }
    });
    assert_eq!(refused.code, Some(6), "{refused}");
    assert!(refused.stderr.contains(&format!("start or remove {away} first")), "{refused}");
    // Without `--two`, the leader becomes the only voter and needs neither of the others.
    leave(&well, &[]).exits(0);
    leave(&away, &[]).exits(0);
}

/// Returns the fingerprints of the coordinators' client-facing certificates, by address.
fn shown(group: &HaCluster) -> BTreeMap<String, String> {
    let listed = group.cli(group.root(), &["cert", "ls", "-o", "json"]).exits(0).json();
    let items = listed["items"].as_array().expect("a list").iter();
    let text = |one: &serde_json::Value, key: &str| one[key].as_str().expect("a text").to_owned();
    let own = items.filter(|one| one["kind"] == "coordinator");
    own.map(|one| (text(one, "name"), text(one, "fingerprint"))).collect()
}

#[test]
#[ignore = "long: renews the certificates of three coordinators"]
fn f42_coordinators_rotate_certificates_on_request_and_keep_serving() {
    let mut group = HaCluster::start(BINARY, 3, 1);
    let first = shown(&group);
    assert_eq!(first.len(), 3, "{first:?}");
    let leader = group.leader();
    let other = group.names().into_iter().find(|name| *name != leader).expect("a follower");
    for name in [&other, &leader] {
        let before = shown(&group);
        let id = group.id(name);
        group.cli(group.root(), &["cert", "rotate", "--coordinator", &id]).exits(0);
        let after = shown(&group);
        let changed: Vec<_> = after.keys().filter(|at| after[*at] != before[*at]).collect();
        assert_eq!(changed, [group.address(name)]);
    }
    let all = group.cli(group.root(), &["cert", "rotate", "--all", "-o", "json"]).exits(0).json();
    assert_eq!(all["items"].as_array().map(Vec::len), Some(7), "two of each, and a node's: {all}");
    let last = shown(&group);
    assert!(last.iter().all(|(at, fingerprint)| first[at] != *fingerprint));
    // A restarted coordinator opens new connections, and its certificate is accepted.
    for name in [&other, &leader] {
        group.kill(name);
        group.begin(name);
        group.wait_voters(3);
        group.wait_in_step();
    }
    let folder = group.folder("short");
    write_files(&folder, &[("runyard.yaml", SHORT)]);
    let run = group.submit(&folder);
    group.wait_state(&run, "succeeded");
}
