//! Replicas that listen only on loopback, on another node than their gateway.

use std::net::TcpStream;
use std::path::{Path, PathBuf};

use runyard_harness::{Cluster, wait_for, write_script};

use super::fixture::{BINARY, Shop, TIMEOUT, predict, send};
use crate::containers::podman::{IMAGE, Podman};

/// Gives the nodes an address at which a server on 127.0.0.1 does not answer, as on a network.
const ADVERTISE: &str = r#"for arg; do
  shift; [ "$last" = --advertise ] && arg=127.0.0.2; last=$arg; set -- "$@" "$arg"
done"#;

/// Writes a script in `dir` that runs the binary with [`ADVERTISE`], and returns its path.
fn advertising_binary(dir: &Path) -> PathBuf {
    let program = dir.join("runyard");
    write_script(&program, &format!("#!/bin/bash\n{ADVERTISE}\nexec '{BINARY}' \"$@\"\n"));
    program
}

/// Asserts that the replica's port refuses connections at its node's address. Returns the replica's address.
fn assert_listens_only_on_loopback(shop: &Shop) -> String {
    let shown = shop.wait_until("a replica", |_| true);
    let replica = &shown["revisions"][0]["replicas"][0];
    assert_eq!(replica["node"], "node-2", "the gateway is on node-1");
    let address = replica["address"].as_str().expect("an address");
    let port = address.strip_prefix("127.0.0.1:").expect("the address on which it listens");
    assert!(TcpStream::connect(format!("127.0.0.2:{port}")).is_err(), "{shown}");
    address.to_owned()
}

#[test]
#[ignore = "long: serves from a container on a second node"]
fn container_with_a_fixed_port_is_reached_only_through_its_relay() {
    let Some(podman) = Podman::here() else { return };
    let program = advertising_binary(podman.dir());
    let mut shop = Shop::on(podman.builder_for(&program, 2).gateway().start());
    shop.cli(&["nodes", "cordon", "node-1"]).exits(0);
    // With a key, a revision fails if its port seems to be open to other hosts.
    let added = shop.cli(&["deploy", "keys", "add", "shop", "app", "--before-deploy"]).exits(0);
    let key = format!("authorization: Bearer {}", added.stdout.trim());
    let run = format!("run: exec httpd -f -p 80 -h /\n    image: {IMAGE}");
    shop.configure(&["port: 80", "ready: /which", &run]);
    shop.deploy("one");
    assert_listens_only_on_loopback(&shop);

    let gateway = shop.gateway();
    let get = || send(gateway, "GET /shop/which", &[&key]);
    wait_for("the container's response", TIMEOUT, || match get() {
        (200, _) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    shop.cluster.kill("node-2");
    assert_eq!(get(), (200, "first".into()));

    assert_ne!(shop.cluster.kill_relays("node-2"), 0);
    wait_for("a failure without the relay", TIMEOUT, || match get() {
        (502.., _) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    shop.cluster.start("node-2");
    shop.stop();
}

#[test]
fn replica_is_reached_only_through_its_relay_which_outlives_the_agent() {
    let files = tempfile::tempdir().expect("a folder");
    let program = advertising_binary(files.path());
    let mut shop = Shop::on(Cluster::builder(&program).agents(2).gateway().start());
    shop.cli(&["nodes", "cordon", "node-1"]).exits(0);
    shop.configure(&["run: exec python3 -S server.py"]);
    shop.deploy("one");
    shop.wait_for_mode("one");

    let address = assert_listens_only_on_loopback(&shop);

    let added = shop.cli(&["deploy", "keys", "add", "shop", "app"]);
    let key = format!("authorization: Bearer {}", added.exits(0).stdout.trim());
    shop.configure(&["run: HOST=0.0.0.0 exec python3 -S server.py"]);
    let failed = shop.cli(&["run", "--wait", "-p", "mode=two"]);
    assert_ne!(failed.code, Some(0), "{failed}");
    shop.assert_prints(&["deploy", "get", "shop", "-o", "json"], "make it listen on $HOST");

    shop.cluster.kill("coordinator");
    shop.cluster.kill("node-2");
    for _ in 0..20 {
        let (status, answer) = predict(shop.gateway(), "", &[&key]);
        assert_eq!((status, &answer["mode"]), (200, &"one".into()), "{answer}");
    }
    shop.cluster.start("coordinator");
    shop.cluster.start("node-2");

    // The new agent replaces a dead relay, and the replica stays.
    assert_ne!(shop.cluster.kill_relays("node-2"), 0);
    wait_for("another relay", TIMEOUT, || match predict(shop.gateway(), "", &[&key]) {
        (200, _) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    shop.assert_prints(&["deploy", "get", "shop", "-o", "json"], &address);
    shop.stop();
}
