//! A simulated network of hosts with their own addresses, with fault injection.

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

/// The network's first three octets; `OWN` is the test's own last octet. The network is private, so
/// every test uses the same addresses.
const NETWORK: [u8; 3] = [10, 77, 0];
const OWN: u8 = 1;
/// The inside address of a NAT gateway; `BEHIND` is the address of the host behind it.
const GATE: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 1);
const BEHIND: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 2);
/// The nftables chain that holds each host's fault rules.
const ARRIVES: &str = "inet faults arrives";

/// A network visible only to a test and its child processes. The test's own thread is on it too,
/// and can reach all hosts.
#[derive(Debug)]
pub struct TestNetwork {
    hosts: BTreeMap<String, NetworkHost>,
    /// Whether new hosts get relayed links, which can delay, reorder and duplicate packets as well
    /// as drop them.
    is_relayed: bool,
}

#[derive(Debug)]
struct NetworkHost {
    address: Ipv4Addr,
    namespace: NetNamespace,
    relay: Option<PacketRelay>,
}

/// Runs a test in a thread with its own [`TestNetwork`], which disappears with its last process,
/// however that ends. Reports a skip if the machine does not allow this.
///
/// # Panics
/// Panics if the test does.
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
        // Probe for nftables now: when the first host is created, it is too late to skip the test.
        nft("add table inet probe\ndelete table inet probe")?;
        Ok(Self { hosts: BTreeMap::new(), is_relayed: false })
    }

    /// Gives hosts links that support [`disturb`](Self::disturb). Call this before creating any
    /// host.
    ///
    /// # Errors
    /// Fails if the machine does not allow creating TAP devices.
    pub fn relayed(self) -> Result<Self, String> {
        let denied = |error| format!("network devices of its own: /dev/net/tun: {error}");
        relay::device("probe").map_err(denied)?;
        Ok(Self { is_relayed: true, ..self })
    }

    /// Returns a host's address, creating the host if it does not exist.
    ///
    /// # Panics
    /// Panics if the host cannot be created.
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

    /// Returns the address of an existing host.
    ///
    /// # Panics
    /// Panics if there is no such host.
    pub fn address(&self, name: &str) -> IpAddr {
        self.host(name).address.into()
    }

    /// Creates a host behind NAT: it accepts no inbound connections, and its packets carry the
    /// address of `gate`.
    ///
    /// # Errors
    /// Fails if the kernel does not support this.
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

    /// Runs `body` on a host. Processes that it starts stay on that host.
    ///
    /// # Panics
    /// Panics if there is no such host.
    pub fn on<T>(&self, name: &str, body: impl FnOnce() -> T) -> T {
        self.host(name).namespace.within(body)
    }

    /// Drops all packets between two hosts.
    pub fn cut(&self, one: &str, other: &str) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Drops all packets from one host to another. The reverse direction stays open.
    pub fn cut_one_way(&self, from: &str, to: &str) {
        self.fault(to, &format!("ip saddr {} drop", self.host(from).address));
    }

    /// Drops `percent` percent of a host's incoming packets, from any source.
    pub fn lose(&self, host: &str, percent: u8) {
        self.fault(host, &format!("numgen random mod 100 < {percent} drop"));
    }

    /// Applies the given conditions to a host's link, until they are changed or the network
    /// [heals](Self::heal).
    ///
    /// # Panics
    /// Panics if the network is not [relayed](Self::relayed).
    pub fn disturb(&self, host: &str, way: LinkConditions) {
        let relay = self.host(host).relay.as_ref();
        relay.unwrap_or_else(|| panic!("the link of {host} is no relay")).set(way);
    }

    /// Limits a host's outgoing rate to `kbit` kbit/s. Packets that would queue for more than 200
    /// ms are dropped.
    ///
    /// # Errors
    /// Fails if the kernel does not support this.
    pub fn slow(&self, host: &str, kbit: u32) -> Result<(), String> {
        let limit =
            format!("qdisc replace dev eth0 root tbf rate {kbit}kbit burst 16kb latency 200ms");
        self.on(host, || feed("tc", &["-batch", "-"], &limit))
    }

    /// Removes all faults.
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

    /// Returns the established TCP connections that host `on` has with host `with`. Each line has
    /// the ports, the queues, and the amount and age of traffic in each direction.
    ///
    /// # Panics
    /// Panics if `ss` fails.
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

/// Configures addresses and links in this thread's network namespace.
fn ip(commands: &str) -> Result<(), String> {
    feed("ip", &["-batch", "-"], commands)
}

/// Configures the packet filter in this thread's network namespace.
fn nft(commands: &str) -> Result<(), String> {
    feed("nft", &["-f", "-"], commands)
}

/// Runs `program` with `commands` on its stdin, one per line.
fn feed(program: &str, args: &[&str], commands: &str) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{program}: {error}");
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let mut input = child.stdin.take().expect("it is piped");
    // Ignore write errors: a process that has already exited reports the reason on stderr.
    let _ = writeln!(input, "{commands}");
    drop(input);
    let output = child.wait_with_output().map_err(failed)?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}
