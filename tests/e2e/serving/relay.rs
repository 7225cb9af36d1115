//! Replicas that listen only on loopback, on another node than their gateway.

use std::net::TcpStream;

use runyard_harness::{Cluster, wait_for, write_script};

use super::fixture::{BINARY, Shop, TIMEOUT, predict};

/// Gives the nodes an address at which a server on 127.0.0.1 does not answer, as on a network.
const ADVERTISE: &str = r#"for arg; do
  shift; [ "$last" = --advertise ] && arg=127.0.0.2; last=$arg; set -- "$@" "$arg"
done"#;

#[test]
fn replica_is_reached_only_through_its_relay_which_outlives_the_agent() {
    let files = tempfile::tempdir().expect("a folder");
    let program = files.path().join("runyard");
    write_script(&program, &format!("#!/bin/bash\n{ADVERTISE}\nexec '{BINARY}' \"$@\"\n"));
    let mut shop = Shop::on(Cluster::builder(&program).agents(2).gateway().start());
    shop.cli(&["nodes", "cordon", "node-1"]).exits(0);
    shop.configure(&["run: exec python3 -S server.py"]);
    shop.deploy("one");
    shop.wait_for_mode("one");

    let shown = shop.wait_until("a replica", |_| true);
    let address = shown["revisions"][0]["replicas"][0]["address"].as_str().expect("an address");
    let port = address.strip_prefix("127.0.0.1:").expect("the address on which it listens");
    assert!(TcpStream::connect(format!("127.0.0.2:{port}")).is_err(), "{shown}");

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
    shop.assert_prints(&["deploy", "get", "shop", "-o", "json"], address);
    shop.stop();
}
