//! Tests rotating the CA of a running cluster.

use std::collections::BTreeSet;
use std::time::SystemTime;

use runyard_harness::{HaCluster, wait_for, write_files};
use runyard_proto::peer::CertificatesRequest;
use runyard_proto::peer::peer_client::PeerClient;
use runyard_transport::ca::Ca;
use runyard_transport::{ClusterTarget, TlsIdentity, trusted_cas_from_pem};
use serde_json::Value;

use super::{BINARY, OVER};

const HELD: &str = "version: 3\nname: held\nstages:\n  a:\n    run: while [ ! -e hold/go ]; do sleep 0.1; done\n    inputs: { hold: { from: \"mount:HOLD\", at: hold } }\n";
const FINISH: [&str; 4] = ["cert", "rotate", "--authority", "--finish"];

/// Loads the CA from a coordinator's directory, as someone who stole that directory could.
fn stolen(group: &HaCluster, name: &str) -> Ca {
    let read = |file: &str| std::fs::read_to_string(group.home(name).join(file)).expect("read");
    let known: Value = serde_json::from_str(&read("group.json")).expect("JSON");
    let key = read("ca.key").trim().to_owned();
    let byte = |at| u8::from_str_radix(&key[at..at + 2], 16).expect("hexadecimal");
    let key: Vec<u8> = (0..key.len()).step_by(2).map(byte).collect();
    Ca::from_pem(known["ca_pem"].as_str().expect("a certificate"), &key).expect("an authority")
}

fn listed(group: &HaCluster, kind: &str) -> Vec<Value> {
    let all = group.cli(group.root(), &["cert", "ls", "-o", "json"]).exits(0).json();
    let all = all["items"].as_array().expect("a list").clone();
    all.into_iter().filter(|one| one["kind"] == kind).collect()
}

/// Writes the current CA certificates where the test's clients read them, as an operator does for
/// CI jobs.
fn take_authorities(group: &HaCluster) -> String {
    let pem = group.cli(group.root(), &["cert", "ca"]).exits(0).stdout;
    std::fs::write(group.root().join("ca.pem"), &pem).expect("written");
    pem
}

/// Returns how many coordinators accept a peer certificate issued by `ca`.
fn fooled(group: &HaCluster, ca: &Ca) -> usize {
    let pem = std::fs::read_to_string(group.root().join("ca.pem")).expect("read");
    let client_roots = trusted_cas_from_pem(&pem).expect("certificates");
    let identity = ca.issue_peer(77, SystemTime::now()).expect("issued");
    let identity = TlsIdentity { client_roots, ..identity };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let answers = |peer: &Value| {
        let address = peer["name"].as_str().expect("an address").to_owned();
        runtime.block_on(async {
            let channel =
                ClusterTarget::for_peer(&[address], &identity).expect("a target").lazy_channel();
            PeerClient::new(channel).certificates(CertificatesRequest {}).await.is_ok()
        })
    };
    let peers = listed(group, "peer");
    assert_eq!(peers.len(), 3, "{peers:?}");
    peers.iter().filter(|peer| answers(peer)).count()
}

#[test]
#[ignore = "long: rotates the CA of three coordinators and their agents"]
fn f42_ca_rotation_completes_while_cluster_runs_work() {
    let mut group = HaCluster::start(BINARY, 3, 1);
    let folder = group.folder("held");
    write_files(&folder, &[("runyard.yaml", &group.hold().named_in(HELD))]);
    let run = group.submit(&folder);
    group.wait_state(&run, "running");
    let person = group.caller().log_in(group.address("c2"));
    let thief = stolen(&group, "c1");
    assert_eq!(fooled(&group, &thief), 3);

    // One coordinator is down when the rotation starts.
    let leader = group.leader();
    let away = group.names().into_iter().find(|name| *name != leader).expect("a follower");
    let id = group.id(&away);
    group.kill(&away);
    let begin = || group.cli(group.root(), &["cert", "rotate", "--authority"]).exits(0).stdout;
    let both = begin();
    assert_eq!(begin(), both, "said again, it begins no third one");
    assert_eq!(listed(&group, "authority").len(), 2);
    let refused = group.cli(group.root(), &FINISH).exits(6);
    assert!(refused.stderr.contains(&id), "{refused}");
    group.begin(&away);
    // The leader changes during the rotation.
    group.kill(&leader);
    group.begin(&leader);
    group.wait_voters(3);
    assert_eq!(take_authorities(&group).matches("BEGIN").count(), 2);
    wait_for("a person to know both", OVER, || {
        person.cli(group.root(), &["nodes", "ls"]).exits(0);
        let context = group.root().join("config/runyard/contexts/default.toml");
        let known = std::fs::read_to_string(context).expect("a context");
        if known.matches("BEGIN").count() == 2 { Ok(()) } else { Err(known) }
    });
    wait_for("everybody to know the new one", OVER, || {
        let said = group.cli(group.root(), &FINISH);
        if said.code == Some(0) { Ok(()) } else { Err(said.to_string()) }
    });

    assert_eq!(take_authorities(&group).matches("BEGIN").count(), 1);
    let left = listed(&group, "authority");
    assert_eq!(left.len(), 1, "{left:?}");
    wait_for("all to have certificates of the new one", OVER, || {
        let all = ["coordinator", "peer", "node"].map(|kind| listed(&group, kind)).concat();
        let are_new = all.iter().all(|one| one["authority"] == left[0]["fingerprint"]);
        if all.len() == 7 && are_new { Ok(()) } else { Err(format!("{all:?}")) }
    });
    wait_for("whoever has the old key to be shut out", OVER, || match fooled(&group, &thief) {
        0 => Ok(()),
        some => Err(format!("{some} take him for one of them")),
    });
    person.cli(group.root(), &["nodes", "ls"]).exits(0);
    group.cli(group.root(), &FINISH).exits(0);

    // Rotate the encryption key too. It must also reach a coordinator that was down.
    group.kill(&away);
    group.cli(group.root(), &["secrets", "rotate-key"]).exits(0);
    group.begin(&away);
    group.wait_voters(3);

    // Every member restarts from its own files, and new members can join.
    for name in group.names().into_iter().chain(["node-1".to_owned()]) {
        group.kill(&name);
        match name.as_str() {
            "node-1" => group.begin_agent(&name),
            _ => group.begin(&name),
        }
        group.wait_voters(3);
    }
    group.add_another();
    group.wait_voters(4);
    wait_for("all to have both sealing keys", OVER, || {
        let read = |name: String| std::fs::read_to_string(group.home(&name).join("sealing.key"));
        let keys: Result<BTreeSet<String>, _> = group.names().into_iter().map(read).collect();
        let keys = keys.map_err(|error| error.to_string())?;
        let have_both = keys.iter().all(|keys| keys.lines().count() == 2);
        if keys.len() == 1 && have_both { Ok(()) } else { Err(format!("{} of them", keys.len())) }
    });
    group.begin_agent("node-2");
    group.wait_nodes(2);
    group.hold().release();
    let done = group.wait_state(&run, "succeeded");
    let attempts = done["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
    assert_eq!(attempts, Some(1), "nothing was started again: {done}");
}
