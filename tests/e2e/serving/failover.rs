//! The loss of a replica's host, and the removal of a gateway's node.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use runyard_harness::{Cluster, wait_for};

use super::fixture::{BINARY, Shop, TIMEOUT};

fn wait_for_health(gateway: SocketAddr, text: &str) {
    wait_for(text, TIMEOUT, || {
        let mut stream = TcpStream::connect(gateway).expect("the gateway accepts");
        stream.write_all(b"GET /-/health HTTP/1.0\r\n\r\n").expect("the request is sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        if response.contains(text) { Ok(()) } else { Err(response) }
    });
}

#[test]
fn gateway_is_healthy_without_a_coordinator_but_not_after_its_removal() {
    let mut cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let gateway = cluster.gateway().expect("a gateway");
    wait_for_health(gateway, "200 OK");
    cluster.kill("coordinator");
    wait_for_health(gateway, "200 OK");

    cluster.start("coordinator");
    cluster.cli(cluster.root(), &["nodes", "rm", "node-1", "--force", "--yes"]).exits(0);
    wait_for_health(gateway, "node was removed");
    cluster.stop();
}

#[test]
#[ignore = "long: a node must be silent for ten seconds"]
fn idle_replica_of_a_dead_host_is_replaced_before_its_node_is_lost() {
    let mut shop = Shop::on(Cluster::builder(BINARY).agents(2).gateway().start());
    shop.configure(&["run: exec python3 -S server.py"]);
    shop.cli(&["nodes", "cordon", "node-1"]).exits(0);
    shop.deploy("one");
    shop.cli(&["nodes", "uncordon", "node-1"]).exits(0);

    shop.cluster.kill_host("node-2");
    shop.wait_until("a replacement", |it| it["revisions"][0]["replicas"][0]["node"] == "node-1");
    shop.wait_for_mode("one");
    shop.assert_prints(&["events"], "the replica answers no gateway");
    shop.stop();
}
