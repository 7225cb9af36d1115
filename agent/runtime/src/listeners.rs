//! Finds the TCP sockets that listen on this host's loopback addresses, and whose they are.
//!
//! Stages share the host's network, so a port number alone does not identify a worker's server.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::process_owner::{ProcessOwner, belongs_to_any_worker, process_owner};
use crate::processes;
use crate::worker::WorkerDir;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN_STATE: &str = "0A";

/// A listening TCP socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listener {
    /// The port that it is bound to.
    pub port: u16,
    address: IpAddr,
    uid: u32,
    inode: u64,
}

/// Whose process holds a [`Listener`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerOwner {
    /// The worker at this position in the given list, or one of its exec sessions.
    Worker(usize),
    /// A worker that is not in the list, such as one of another agent on this host.
    OtherWorker,
    /// A process that no worker started.
    Host,
    /// This process may not inspect the holder, or cannot see it.
    Unknown,
}

/// Returns the sockets that accept connections to `127.0.0.1` or `::1`, sorted by port.
pub fn loopback_listeners() -> io::Result<Vec<Listener>> {
    let mut listeners = BTreeSet::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let file = match File::open(table) {
            // The kernel has no IPv6.
            Err(error) if error.kind() == ErrorKind::NotFound && table.ends_with('6') => continue,
            file => file?,
        };

        // Listeners come first, and a busy host has very many connections after them.
        for line in BufReader::new(file).lines().skip(1) {
            let Some(listener) = Listener::parse(&line?) else { break };
            listeners.insert(listener);
        }
    }

    let is_reachable = |address: IpAddr| {
        address.is_unspecified() || address == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST
    };
    Ok(listeners.into_iter().filter(|listener| is_reachable(listener.address)).collect())
}

/// Returns those of `listeners` to which the kernel may give a connection to `address` and `port`.
/// There are several only with `SO_REUSEPORT`.
pub fn listeners_for(listeners: &[Listener], address: IpAddr, port: u16) -> Vec<Listener> {
    let mut by_precedence = vec![address];
    by_precedence.extend(address.is_ipv4().then_some(IpAddr::from(Ipv4Addr::UNSPECIFIED)));
    by_precedence.push(Ipv6Addr::UNSPECIFIED.into());

    let bound_to = |bound: IpAddr| -> Vec<Listener> {
        let is_match = |listener: &&Listener| (listener.address, listener.port) == (bound, port);
        listeners.iter().filter(is_match).copied().collect()
    };
    by_precedence.into_iter().map(bound_to).find(|found| !found.is_empty()).unwrap_or_default()
}

/// Returns the owner of each of `listeners`. May block on a process that is stuck in the kernel.
pub fn listener_owners(listeners: &[Listener], workers: &[WorkerDir]) -> Vec<ListenerOwner> {
    let mut holders = vec![None; listeners.len()];
    let mut unreadable_pids = Vec::new();
    // Start with the highest PIDs, which are more likely to be a stage's.
    for pid in processes::pids().into_iter().rev() {
        if holders.iter().all(Option::is_some) {
            break;
        }
        match socket_inodes(pid) {
            Ok(inodes) => {
                for (listener, holder) in listeners.iter().zip(&mut holders) {
                    *holder = holder.or(inodes.contains(&listener.inode).then_some(pid));
                }
            }
            Err(error) if error.kind() == ErrorKind::PermissionDenied => unreadable_pids.push(pid),
            // The process has exited.
            Err(_) => {}
        }
    }

    let owner = |(listener, holder): (&Listener, Option<i32>)| match holder {
        Some(pid) => owner_of_holder(pid, workers),
        None => owner_by_user(listener.uid, &unreadable_pids, workers),
    };
    listeners.iter().zip(holders).map(owner).collect()
}

fn owner_of_holder(pid: i32, workers: &[WorkerDir]) -> ListenerOwner {
    match process_owner(pid.cast_unsigned(), workers) {
        ProcessOwner::Worker(index) => ListenerOwner::Worker(index),
        ProcessOwner::Invisible => ListenerOwner::Unknown,
        _ if belongs_to_any_worker(pid) => ListenerOwner::OtherWorker,
        ProcessOwner::Other | ProcessOwner::OtherUser => ListenerOwner::Host,
    }
}

/// Returns the worker that has all those of `unreadable_pids` that run as `uid`. In a rootless
/// container, a server that has changed its user can be recognized only in this way.
fn owner_by_user(uid: u32, unreadable_pids: &[i32], workers: &[WorkerDir]) -> ListenerOwner {
    let candidates = unreadable_pids.iter().filter(|pid| processes::user_id(**pid) == Some(uid));
    let mut owners = candidates.map(|pid| process_owner(pid.cast_unsigned(), workers));
    match owners.next() {
        Some(first @ ProcessOwner::Worker(index)) if owners.all(|owner| owner == first) => {
            ListenerOwner::Worker(index)
        }
        _ => ListenerOwner::Unknown,
    }
}

/// Returns the inodes of the sockets that a process has open.
fn socket_inodes(pid: i32) -> io::Result<BTreeSet<u64>> {
    let mut inodes = BTreeSet::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        let target = match std::fs::read_link(entry?.path()) {
            // The descriptor has been closed.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            target => target?,
        };
        let number =
            target.to_str().and_then(|text| text.strip_prefix("socket:[")?.strip_suffix(']'));
        inodes.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    Ok(inodes)
}

impl Listener {
    /// Parses a line of `/proc/net/tcp` or `tcp6`. Returns `None` unless it describes a listener.
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [_, local, _, LISTEN_STATE, _, _, _, uid, _, inode, ..] = fields[..] else {
            return None;
        };
        let (address, port) = local.split_once(':')?;

        // The address is printed as 32-bit words in the host's byte order.
        let mut bytes = Vec::new();
        for start in (0..address.len()).step_by(8) {
            bytes.extend(
                u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes(),
            );
        }
        let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
            Ok(octets) => IpAddr::from(octets),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
        };

        let port = u16::from_str_radix(port, 16).ok()?;
        Some(Self { port, address, uid: uid.parse().ok()?, inode: inode.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::processes::{EXEC_MARKER, WORKER_MARKER};

    #[test]
    fn connection_goes_to_the_most_specific_listener() {
        let listener = |address: &str, inode| Listener {
            port: 80,
            address: address.parse().expect("an address"),
            uid: 0,
            inode,
        };
        let inodes = |listeners: &[Listener], address: &str| -> Vec<u64> {
            let found = listeners_for(listeners, address.parse().expect("an address"), 80);
            found.iter().map(|listener| listener.inode).collect()
        };

        let all = [listener("::", 1), listener("0.0.0.0", 2), listener("127.0.0.1", 3)];
        assert_eq!(inodes(&all, "127.0.0.1"), [3]);
        assert_eq!(inodes(&all[..2], "127.0.0.1"), [2]);
        assert_eq!(inodes(&all[..1], "127.0.0.1"), [1]);
        assert_eq!(inodes(&all, "::1"), [1]);
        assert!(inodes(&all[1..], "::1").is_empty());
    }

    #[test]
    fn listener_belongs_to_the_worker_of_the_process_that_holds_it() {
        // A child that another test is starting would hold the socket too.
        if runyard_testkit::delegate_to_own_process() {
            return;
        }
        let root = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(root.path().join("mine")).expect("made");
        std::fs::write(root.path().join("mine/spec"), "").expect("written");
        let workers = [WorkerDir::adopt(&root.path().join("mine")).expect("it has a spec")];

        for (variables, expected) in [
            (vec![(WORKER_MARKER, "mine")], ListenerOwner::Worker(0)),
            (vec![(WORKER_MARKER, ""), (EXEC_MARKER, "agent/1-1/mine")], ListenerOwner::Worker(0)),
            (vec![(WORKER_MARKER, "theirs")], ListenerOwner::OtherWorker),
            (vec![(EXEC_MARKER, "agent/1-1/not-mine")], ListenerOwner::OtherWorker),
        ] {
            let socket = TcpListener::bind("127.0.0.1:0").expect("bound");
            let port = socket.local_addr().expect("an address").port();
            // The shell holds the socket as its stderr, and runs until its input is closed.
            let mut holder = Command::new("sh")
                .args(["-c", "echo; read line"])
                .envs(variables)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(OwnedFd::from(socket))
                .spawn()
                .expect("it starts");
            let mut stdout = BufReader::new(holder.stdout.take().expect("a pipe"));
            stdout.read_line(&mut String::new()).expect("it runs");

            let all = loopback_listeners().expect("readable");
            let found = listeners_for(&all, Ipv4Addr::LOCALHOST.into(), port);
            assert_eq!(listener_owners(&found, &workers), [expected]);
            holder.wait().expect("it ends with its input");
        }
    }
}
