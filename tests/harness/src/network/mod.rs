//! Hosts with addresses of their own on one network, and what may go wrong between them.

mod namespace;
mod relay;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Stdio};

use self::namespace::NetNamespace;
pub use self::relay::LinkConditions;
use self::relay::PacketRelay;
use crate::isolated::run_isolated;

/// Its first three numbers, and the last one of the test itself. Nobody else is there: each test has the same.
const NETWORK: [u8; 3] = [10, 77, 0];
const OWN: u8 = 1;
/// Of the host that others stand behind, towards those; and of the one that does.
const GATE: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 1);
const BEHIND: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 2);
/// The chain of each host in which its faults stand.
const ARRIVES: &str = "inet faults arrives";

/// A network that nobody sees but a test and what it starts. The test's own thread is on it, too, and reaches all hosts.
#[derive(Debug)]
pub struct TestNetwork {
    hosts: BTreeMap<String, NetworkHost>,
    /// Whether hosts that are made from now on have links that can do more to packets than lose them.
    is_relayed: bool,
}

#[derive(Debug)]
struct NetworkHost {
    address: Ipv4Addr,
    namespace: NetNamespace,
    relay: Option<PacketRelay>,
}

/// Runs a test in a thread that has a [`TestNetwork`] of its own, which ends with the last of its processes, however they
/// end. Skipped, loudly, where the machine does not allow that.
///
/// # Panics
/// When the test does.
pub fn with_network(body: impl FnOnce(TestNetwork) + Send) {
    run_isolated(TestNetwork::begin, body);
}

impl TestNetwork {
    fn begin() -> Result<Self, String> {
        let denied = |errno| format!("a network of its own needs root: {errno}");
        NetNamespace::create().map_err(denied)?.enter();
        ip(&format!(
            "link set lo up
             link add hub type bridge
             address add {}/24 dev hub
             link set hub up",
            address(OWN)
        ))?;
        // Whether there are packet filters: the first host would be too late to skip the test.
        nft("add table inet probe\ndelete table inet probe")?;
        Ok(Self { hosts: BTreeMap::new(), is_relayed: false })
    }

    /// Before there are hosts: their links are such that [`disturb`](Self::disturb) works.
    ///
    /// # Errors
    /// The machine does not allow that.
    pub fn relayed(self) -> Result<Self, String> {
        let denied = |error| format!("network devices of its own: /dev/net/tun: {error}");
        relay::device("probe").map_err(denied)?;
        Ok(Self { is_relayed: true, ..self })
    }

    /// The address of a host; it is made if there is none of that name.
    ///
    /// # Panics
    /// When it can't be made.
    pub fn plug_in(&mut self, name: &str) -> IpAddr {
        if let Some(host) = self.hosts.get(name) {
            return host.address.into();
        }
        let number = OWN + 1 + u8::try_from(self.hosts.len()).expect("few hosts");
        let namespace = NetNamespace::create().expect("the first one was allowed, too");
        let port = format!("host{number}");
        let link = match self.is_relayed {
            true => namespace
                .within(|| relay::device("eth0"))
                .and_then(|end| Ok(Some(PacketRelay::begin([end, relay::device(&port)?]))))
                .map_err(|error| error.to_string()),
            false => {
                ip(&format!("link add {port} type veth peer name eth0 netns {}", namespace.path()))
                    .map(|()| None)
            }
        };
        let relay = link.unwrap_or_else(|error| panic!("no link to {name}: {error}"));
        let host = NetworkHost { address: address(number), namespace, relay };
        let made = ip(&format!("link set {port} master hub up")).and_then(|()| {
            host.namespace.within(|| {
                ip(&format!(
                    "link set lo up
                     address add {}/24 dev eth0
                     link set eth0 up",
                    host.address
                ))?;
                nft(&format!(
                    "add table inet faults
                     add chain {ARRIVES} {{ type filter hook input priority 0; }}"
                ))
            })
        });
        made.unwrap_or_else(|error| panic!("no host {name}: {error}"));
        let address = host.address.into();
        self.hosts.insert(name.to_owned(), host);
        address
    }

    /// The address of a host that there is.
    ///
    /// # Panics
    /// When there is none of that name.
    pub fn address(&self, name: &str) -> IpAddr {
        self.host(name).address.into()
    }

    /// Makes a host that stands behind another one: nobody reaches it, and what it sends comes in the other's name (NAT).
    ///
    /// # Errors
    /// The kernel can't do that.
    pub fn plug_in_behind(&mut self, gate: &str, name: &str) -> Result<(), String> {
        self.plug_in(gate);
        let namespace = NetNamespace::create().map_err(|errno| errno.to_string())?;
        self.on(gate, || {
            ip(&format!(
                "link add inside type veth peer name eth0 netns {}
                 address add {GATE}/24 dev inside
                 link set inside up",
                namespace.path()
            ))?;
            fs_err::write("/proc/sys/net/ipv4/ip_forward", "1").map_err(|e| e.to_string())?;
            nft("add table ip own
                 add chain ip own leaves { type nat hook postrouting priority 100; }
                 add rule ip own leaves oifname eth0 masquerade")
        })?;
        namespace.within(|| {
            ip(&format!(
                "link set lo up
                 address add {BEHIND}/24 dev eth0
                 link set eth0 up
                 route add default via {GATE}"
            ))?;
            nft(&format!(
                "add table inet faults
                 add chain {ARRIVES} {{ type filter hook input priority 0; }}"
            ))
        })?;
        self.hosts.insert(name.to_owned(), NetworkHost { address: BEHIND, namespace, relay: None });
        Ok(())
    }

    /// Does something on a host. What is started there stays there.
    ///
    /// # Panics
    /// When there is no such host.
    pub fn on<T>(&self, name: &str, body: impl FnOnce() -> T) -> T {
        self.host(name).namespace.within(body)
    }

    /// Lets nothing through between two hosts.
    pub fn cut(&self, one: &str, other: &str) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Lets nothing through from one host to another; the way back stays open.
    pub fn cut_one_way(&self, from: &str, to: &str) {
        self.fault(to, &format!("ip saddr {} drop", self.host(from).address));
    }

    /// Loses so many of a hundred packets that come to a host, from whomever.
    pub fn lose(&self, host: &str, percent: u8) {
        self.fault(host, &format!("numgen random mod 100 < {percent} drop"));
    }

    /// Has a host's link do this to packets, until it is told otherwise or all [heals](Self::heal).
    ///
    /// # Panics
    /// When the network is not [relayed](Self::relayed).
    pub fn disturb(&self, host: &str, way: LinkConditions) {
        let relay = self.host(host).relay.as_ref();
        relay.unwrap_or_else(|| panic!("the link of {host} is no relay")).set(way);
    }

    /// Lets a host send no more than so many kilobits a second. What waits for a fifth of a second is lost.
    ///
    /// # Errors
    /// The kernel can't do that.
    pub fn slow(&self, host: &str, kbit: u32) -> Result<(), String> {
        let limit =
            format!("qdisc replace dev eth0 root tbf rate {kbit}kbit burst 16kb latency 200ms");
        self.on(host, || feed("tc", &["-batch", "-"], &limit))
    }

    /// Ends all faults.
    pub fn heal(&self) {
        for (name, host) in &self.hosts {
            if let Some(relay) = &host.relay {
                relay.set(LinkConditions::default());
            }
            let healed = self.on(name, || {
                nft(&format!("flush chain {ARRIVES}"))?;
                feed("tc", &["-batch", "-"], "qdisc replace dev eth0 root pfifo limit 1000")
            });
            healed.unwrap_or_else(|error| panic!("{name} does not heal: {error}"));
        }
    }

    /// The TCP connections that a host believes to have with another one, a line for each: its ports and queues, and
    /// how many bytes went each way how long ago.
    ///
    /// # Panics
    /// When `ss` does not tell.
    pub fn connections(&self, on: &str, with: &str) -> Vec<String> {
        let mut ss = Command::new("ss");
        ss.args(["--tcp", "--numeric", "--info", "--no-header", "--oneline"]);
        ss.args(["state", "established", "dst", &self.host(with).address.to_string()]);
        let said = self.on(on, || ss.output()).expect("ss comes with ip");
        let complaint = String::from_utf8_lossy(&said.stderr);
        assert!(said.status.success(), "ss on {on}: {complaint}");
        String::from_utf8_lossy(&said.stdout).lines().map(str::to_owned).collect()
    }

    fn host(&self, name: &str) -> &NetworkHost {
        self.hosts.get(name).unwrap_or_else(|| panic!("there is no host {name}"))
    }

    fn fault(&self, host: &str, rule: &str) {
        let done = self.on(host, || nft(&format!("add rule {ARRIVES} {rule}")));
        done.unwrap_or_else(|error| panic!("{host}: {error}"));
    }
}

fn address(number: u8) -> Ipv4Addr {
    let [a, b, c] = NETWORK;
    Ipv4Addr::new(a, b, c, number)
}

/// Configures addresses and links of this thread's network.
fn ip(commands: &str) -> Result<(), String> {
    feed("ip", &["-batch", "-"], commands)
}

/// The same with its packet filter.
fn nft(commands: &str) -> Result<(), String> {
    feed("nft", &["-f", "-"], commands)
}

/// Lets a program read its commands, one in each line.
fn feed(program: &str, args: &[&str], commands: &str) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{program}: {error}");
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let mut input = child.stdin.take().expect("it is piped");
    // One that has ended already says why.
    let _ = writeln!(input, "{commands}");
    drop(input);
    let output = child.wait_with_output().map_err(failed)?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}
