//! Tests agents that accept no inbound connections: behind NAT, or with a proxy as the only route
//! out.

use std::process::{Child, Command, Stdio};

use runyard_harness::{HaCluster, HaClusterOptions, TestNetwork, skip, wait_for, with_network};

use super::{BINARY, LONG, OVER, SHORT, done_in_one_go, repository};

/// Runs a stage and follows its live log, for which the coordinator needs data from the agent.
#[track_caller]
fn works(group: &HaCluster) {
    let run = group.submit(&repository(group, "long", LONG));
    let follower = group.cli_begun(group.root(), &["logs", &run, "--follow"]);
    wait_for("its first line", OVER, || {
        let said = group.cli(group.root(), &["logs", &run, "--no-follow"]);
        if said.stdout.contains("line 1") { Ok(()) } else { Err(said.to_string()) }
    });
    group.hold().release();
    done_in_one_go(group, &run);
    let followed = follower.wait_with_output();
    let [told, why] =
        [followed.stdout, followed.stderr].map(|said| String::from_utf8(said).expect("text"));
    assert!(told.contains("line 1"), "{told}{why}");
    group.wait_state(&group.submit(&repository(group, "short", SHORT)), "succeeded");
}

#[test]
fn an_agent_behind_nat_works_like_any_other() {
    with_network(|mut network| {
        if let Err(lacks) = network.plug_in_behind("gate", "node-1") {
            return skip(format!("no NAT here: {lacks}"));
        }
        let surroundings =
            HaClusterOptions { network: Some(network), ..HaClusterOptions::default() };
        works(&HaCluster::start_in(surroundings, BINARY, 1, 1));
    });
}

/// A proxy process that is killed on drop.
struct Proxy(Child);

impl Proxy {
    fn start(network: &TestNetwork, folder: &std::path::Path) -> std::io::Result<Self> {
        let settings = folder.join("proxy.conf");
        fs_err::write(&settings, "Port 3128\nTimeout 600\nMaxClients 100\nAllow 10.77.0.0/24\n")?;
        let mut command = Command::new("tinyproxy");
        command.arg("-d").arg("-c").arg(settings).stdout(Stdio::null()).stderr(Stdio::null());
        network.on("proxy", || command.spawn()).map(Self)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn agent_works_through_a_proxy_without_a_direct_route() {
    with_network(|mut network| {
        let [_, _, proxy] = ["c1", "node-1", "proxy"].map(|host| network.plug_in(host));
        network.cut("c1", "node-1");
        let folder = tempfile::tempdir().expect("a folder");
        let _proxy = match Proxy::start(&network, folder.path()) {
            Ok(started) => started,
            Err(error) => return skip(format!("tinyproxy: {error}")),
        };
        let surroundings = HaClusterOptions {
            network: Some(network),
            agents_env: [("HTTPS_PROXY".into(), format!("http://{proxy}:3128"))].into(),
            ..HaClusterOptions::default()
        };
        works(&HaCluster::start_in(surroundings, BINARY, 1, 1));
    });
}
