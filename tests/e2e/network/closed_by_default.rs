//! Tests what a host without a key reaches, before and after an upgrade from the previous release.
//!
//! The coordinator, the gateway and the replicas each have a host. The test's own is the outsider.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use runyard_harness::{
    CliOutput, HaCluster, HaClusterOptions, TestNetwork, exclusive_host, http_get, http_post,
    http_request, program_copy, wait_for, with_network, write_files,
};

use super::{BINARY, OVER, repository};
use crate::upgrade::binary_named_by;
use crate::upgrade::previous_release::{Traffic, json, wait_upgraded};

const GATEWAY: &str = "node-1";
const REPLICAS: &str = "node-2";
const GATEWAY_PORT: u16 = 8_080;

const HEADER: &str = "version: 3\nname: shop\nparams: { mode: one }\nstages:\n";
const STAGE: &str = "  NAME:
    resources: { cpu: 0.2, labels: { role: replicas } }
    deploy:
      name: NAME
      model: shop@1
      run: exec python3 -S server.py
      capture: { to: NAME-traffic }
      keep-warm: 0s
      drain: 5s
";

/// Calls a replica through its relay as a gateway does, and prints what arrives.
/// Its arguments are HOST PORT [IDENTITY].
const RELAY_CLIENT: &str = r#"import contextlib, socket, ssl, sys
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
for identity in sys.argv[3:]:
    tls.load_cert_chain(identity)
plain = socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=120)
with contextlib.suppress(ssl.SSLError, ConnectionError), tls.wrap_socket(plain) as stream:
    stream.sendall(b"\0GET / HTTP/1.0\r\n\r\n")
    while data := stream.recv(4096):
        sys.stdout.buffer.write(data)
"#;

/// Each agent has its own copy of `previous`, which the upgrade replaces.
fn start_cluster(network: TestNetwork, previous: &Path) -> HaCluster {
    let options = HaClusterOptions { network: Some(network), ..HaClusterOptions::default() };
    let mut cluster = HaCluster::start_in(options, previous, 1, 0);
    let gateway = format!("--gateway 0.0.0.0:{GATEWAY_PORT}");
    for (node, flag) in [(GATEWAY, gateway.as_str()), (REPLICAS, "--label role=replicas")] {
        let flags = format!("--simulate-gpus 1 --cpus 2 {flag}");
        cluster.options_mut().offer = flags.split(' ').map(str::to_owned).collect();
        cluster.switch_to(program_copy(previous, cluster.root().join(format!("runyard-{node}"))));
        cluster.begin_agent(node);
    }

    cluster.switch_to(previous);
    cluster.wait_nodes(2);
    let folder = cluster.folder("shop");
    let server = include_str!("../serving/server.py");
    write_files(&folder, &[("server.py", server), ("model/weights", "1")]);
    cluster.cli(&folder, &["models", "add", "shop", "model"]).exits(0);
    cluster
}

/// Gives each deployment a new revision, and returns the port of `shop`'s replica at its host's address.
fn release(cluster: &HaCluster, mode: &str, deployments: &[&str]) -> SocketAddr {
    let stages: String = deployments.iter().map(|name| STAGE.replace("NAME", name)).collect();
    let folder = repository(cluster, "shop", &format!("{HEADER}{stages}"));
    cluster.cli(&folder, &["run", "--wait", "-p", &format!("mode={mode}")]).exits(0);

    let shown = json(cluster, &["deploy", "get", "shop"]);
    let mut revisions = shown["revisions"].as_array().into_iter().flatten();
    let serving = revisions.find(|it| it["state"] == "serving").expect("a serving revision");
    let replica = &serving["replicas"][0];
    assert_eq!(replica["node"], REPLICAS, "{shown}");
    let address: SocketAddr =
        replica["address"].as_str().expect("text").parse().expect("an address");
    SocketAddr::new(cluster.network().address(REPLICAS), address.port())
}

fn upgrade(cluster: &mut HaCluster) {
    cluster.signal("c1", Signal::SIGTERM);
    cluster.wait_end("c1", OVER);
    cluster.switch_to(BINARY);
    cluster.begin("c1");
    // The upgrade would skip an agent that has not connected again.
    for node in [GATEWAY, REPLICAS] {
        wait_for(&format!("{node} to respond"), OVER, || {
            let listed = cluster.cli(cluster.root(), &["cache", "ls", "--node", node]);
            if listed.code == Some(0) { Ok(()) } else { Err(listed.to_string()) }
        });
    }

    let current = program_copy(Path::new(BINARY), cluster.root().join("current"));
    let upgrade = ["nodes", "upgrade", "--settle", "1s", "--to", &current.to_string_lossy()];
    cluster.cli(cluster.root(), &upgrade).exits(0);
    wait_upgraded(cluster, 3);
    cluster.cli(cluster.root(), &["cluster", "finalize"]).exits(0);
}

/// Returns the statuses of a deployment's model by its path and at `/v1`, and of its label route.
fn statuses(gateway: SocketAddr, name: &str, key: Option<&str>) -> [u16; 3] {
    let requests = [
        (format!("/{name}/predict"), "{}".to_owned()),
        ("/v1/chat/completions".to_owned(), format!(r#"{{"model": "{name}"}}"#)),
        (format!("/{name}/-/feedback"), r#"{"request_id": "a", "label": 1}"#.to_owned()),
    ];
    requests.map(|(path, body)| http_post(gateway, &path, key, &body).expect("a response").0)
}

#[track_caller]
fn wait_for_status(gateway: SocketAddr, name: &str, key: Option<&str>, status: u16) {
    wait_for(&format!("{status} from {name}"), OVER, || match statuses(gateway, name, key) {
        all if all == [status; 3] => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

fn is_refused(address: SocketAddr) -> bool {
    TcpStream::connect(address).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

/// Returns what the relay sends to a client that has the identity of `node`, or none.
fn call_relay(cluster: &HaCluster, relay: SocketAddr, node: Option<&str>) -> String {
    let mut client = Command::new(runyard_testkit::python3());
    client.args(["-S", "-c", RELAY_CLIENT, &relay.ip().to_string(), &relay.port().to_string()]);
    client.args(node.map(|node| cluster.home(node).join("identity.pem")));
    let output = client.output().expect("Python starts");
    CliOutput::new("the relay's client".into(), output).exits(0).stdout
}

/// Checks each way to the models, and that it is only the key or the host that the outsider lacks.
fn assert_closed(cluster: &HaCluster, gateway: SocketAddr, replica: SocketAddr, key: &str) {
    for name in ["shop", "fresh"] {
        wait_for_status(gateway, name, Some(key), 200);
        assert_eq!(statuses(gateway, name, None), [401; 3], "{name}");
    }

    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, replica.port()));
    assert_eq!(cluster.network().on(REPLICAS, || http_get(loopback, "/")).0, 200);
    assert!(is_refused(replica), "the replica's port is open");

    let relay = SocketAddr::new(replica.ip(), runyard_proto::relay_port(replica.port()));
    let answer = call_relay(cluster, relay, Some(GATEWAY));
    assert!(answer.contains(r#""mode": "two""#), "{answer}");
    assert_eq!(call_relay(cluster, relay, None), "");
    assert_eq!(call_relay(cluster, relay, Some(REPLICAS)), "", "this node has no gateway");
    let plain = http_request(relay, "/");
    assert!(matches!(plain, Ok((0, _)) | Err(_)), "{plain:?}");
}

#[test]
#[ignore = "long: needs the previous release's binary"]
fn upgrade_closes_models_labels_and_replica_ports_and_fails_no_keyed_request() {
    let _host = exclusive_host();
    let Some(previous) = binary_named_by("RUNYARD_TEST_PREVIOUS_BINARY") else { return };
    with_network(|network| {
        let mut cluster = start_cluster(network, &previous);
        let gateway = SocketAddr::new(cluster.network().address(GATEWAY), GATEWAY_PORT);

        // The previous release answers anyone, and a key closes only the gateway.
        let old_replica = release(&cluster, "one", &["shop"]);
        wait_for_status(gateway, "shop", None, 200);
        let add = ["deploy", "keys", "add", "--project-wide", "app"];
        let key = cluster.cli(cluster.root(), &add).exits(0).stdout.trim().to_owned();
        cluster.cli(cluster.root(), &["deploy", "keys", "require", "shop"]).exits(0);
        wait_for_status(gateway, "shop", None, 401);
        assert_eq!(http_get(old_replica, "/").0, 200);

        // A gateway does not repeat a POST that has reached a replica.
        let client_key = key.clone();
        let request = move || http_post(gateway, "/shop/predict", Some(client_key.as_str()), "{}");
        let mut traffic = Traffic::start(request);
        upgrade(&mut cluster);
        traffic.assert_served("the upgrade");
        assert_eq!(http_get(old_replica, "/").0, 200, "it listens until it is replaced");

        // Nobody has asked for `fresh` to be closed.
        let replica = release(&cluster, "two", &["shop", "fresh"]);
        wait_for("the old replica to stop", OVER, || {
            is_refused(old_replica).then_some(()).ok_or_else(|| "it listens".to_owned())
        });
        traffic.assert_served("the release");
        assert_closed(&cluster, gateway, replica, &key);

        // This outlasts several of the checks by which a relay decides to end.
        cluster.kill("c1");
        cluster.kill(REPLICAS);
        for _ in 0..10 {
            traffic.assert_served("the absence of the coordinator and of the replica's agent");
        }
        assert_closed(&cluster, gateway, replica, &key);
    });
}
