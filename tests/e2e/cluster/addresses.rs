//! Tests coordinator addresses that are unresponsive or not yet listening.

use std::io;
use std::net::{TcpListener, TcpStream};

use runyard_harness::{HaCluster, wait_for, with_hosts};

use super::{BINARY, OVER};

/// Proxies connections to `to` for as long as the test runs.
fn carry(from: TcpListener, to: String) {
    std::thread::spawn(move || {
        for taken in from.incoming().flatten() {
            let onward = TcpStream::connect(&to).expect("the coordinator listens");
            let clone = |stream: &TcpStream| stream.try_clone().expect("a descriptor");
            for (mut source, mut sink) in [(clone(&taken), clone(&onward)), (onward, taken)] {
                // An error just ends the copy.
                std::thread::spawn(move || io::copy(&mut source, &mut sink));
            }
        }
    });
}

/// The first of the two hosts accepts connections but never responds, like a frozen host. A client
/// that stayed with it would time out.
#[test]
fn f12_client_tries_next_dns_address_when_first_host_is_unresponsive() {
    // The resolver puts the host's own address first.
    let hosts = ["127.0.0.1 localhost", "127.0.0.1 runyard.test", "127.0.0.2 runyard.test"];
    with_hosts(&hosts, || {
        let mut group = HaCluster::start(BINARY, 1, 0);
        let dead = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = dead.local_addr().expect("bound").port();
        let other = TcpListener::bind(("127.0.0.2", port)).expect("the same port");
        carry(other, group.address("c1").to_owned());
        let named = format!("runyard.test:{port}");
        let said = group.caller().at(&named).cli(group.root(), &["nodes", "ls"]).exits(0);
        assert!(!said.stderr.contains("retrying"), "at once: {said}");
        // An agent can also join by host name.
        group.begin_agent_by("node-1", &named);
        group.wait_nodes(1);
    });
}

/// A client that knows several coordinators waits for one to start, as it would in the middle of a
/// command.
#[test]
fn f12_client_waits_for_a_coordinator_to_start_when_none_is_reachable() {
    let mut group = HaCluster::start(BINARY, 1, 0);
    group.kill("c1");
    let both = format!("127.0.0.1:1,{}", group.address("c1"));
    let calling = group.caller().at(&both).cli_begun(group.root(), &["nodes", "ls"]);
    group.begin("c1");
    let said = calling.wait_with_output();
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
}

/// The cluster grows after a user logs in and an agent joins, then loses the only coordinator that
/// they were given.
#[test]
#[ignore = "long: grows a cluster to three coordinators"]
fn f12_clients_and_agents_discover_coordinators_added_later() {
    let mut group = HaCluster::start(BINARY, 1, 1);
    let (root, first) = (group.root().to_owned(), group.address("c1").to_owned());
    let person = group.caller().log_in(&first);
    let known = || {
        let said = person.cli(&root, &["context", "ls", "-o", "json"]).exits(0).json();
        said["items"][0]["addresses"].as_array().map(Vec::len)
    };
    assert_eq!(known(), Some(1));
    group.add("c2");
    group.add("c3");
    group.wait_voters(3);
    // A call with an explicit `--address` does not save discovered addresses.
    person.cli(&root, &["ps", "--address", &first]).exits(0);
    assert_eq!(known(), Some(1));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| person.cli(&root, &["ps"]).exits(0));
        }
    });
    assert_eq!(known(), Some(3));

    let wait_node = |wanted: bool| {
        wait_for(&format!("the node's being ready to be {wanted}"), OVER, || {
            let said = person.cli(&root, &["nodes", "ls", "-o", "json"]).exits(0).json();
            let is_ready = said["items"][0]["liveness"] == "ready";
            if is_ready == wanted { Ok(()) } else { Err(said.to_string()) }
        });
    };
    group.kill("node-1");
    wait_node(false);
    group.kill("c1");
    person.cli(&root, &["ps", "--stale=never"]).exits(0);
    group.begin_agent_by("node-1", &first);
    wait_node(true);
}
