//! Chooses the ports of workers, so that no two workers on a host get the same one.
//!
//! A model server may load for minutes before it listens, and the kernel sees a free port until then.
//! If another model's server took it, that one would pass the readiness check and get the requests.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::LazyLock;

use runyard_proto::relay_port;

/// The number of ports to try in each of the two ways of choosing one.
const TRIES: usize = 64;

/// The kernel's first and last ephemeral port. Firewalls between nodes let these pass.
static EPHEMERAL_PORTS: LazyLock<Option<(u16, u16)>> = LazyLock::new(|| {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut ends = range.split_whitespace().map(str::parse);
    Some((ends.next()?.ok()?, ends.next()?.ok()?))
});

/// Returns whether `port` is in a list such as `8080,9000-9010`.
fn is_listed(list: &str, port: u16) -> bool {
    list.trim().split(',').any(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        matches!((first.parse(), last.parse()), (Ok(first), Ok(last)) if (first..=last).contains(&port))
    })
}

/// Keeps every agent on this host from choosing a port, without keeping the worker from binding it.
#[derive(Debug)]
pub(super) struct PortClaim {
    /// An abstract socket's name is unique in a network namespace, as a port is, and leaves no file.
    _socket: UnixDatagram,
}

impl PortClaim {
    pub(super) fn new(port: u16) -> io::Result<Self> {
        let name = SocketAddr::from_abstract_name(format!("runyard-port-{port}"))?;
        Ok(Self { _socket: UnixDatagram::bind_addr(&name)? })
    }
}

/// A port for a worker that has not started.
#[derive(Debug)]
pub(super) struct ReservedPort {
    pub(super) port: u16,
    pub(super) claim: PortClaim,
    /// Keeps other programs off the port. It must be closed before the worker starts.
    pub(super) listener: TcpListener,
}

/// Reserves a replica's port, and then its relay's.
pub(super) fn reserve_with_relay() -> io::Result<[ReservedPort; 2]> {
    let kept = kept_ports();
    for _ in 0..TRIES {
        let replica = reserve_port()?;
        let port = relay_port(replica.port);
        if !is_listed(&kept, port)
            && let Ok(relay) = reserve_exactly(port)
        {
            return Ok([replica, relay]);
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// Returns the list of ports that an operator keeps for services, which may be down now.
fn kept_ports() -> String {
    std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_reserved_ports").unwrap_or_default()
}

pub(super) fn reserve_port() -> io::Result<ReservedPort> {
    let quiet_ports = std::iter::from_fn(|| quiet_port((*EPHEMERAL_PORTS)?, rand::random()));
    let kept = kept_ports();
    for port in quiet_ports.take(TRIES).filter(|port| !is_listed(&kept, *port)) {
        if let Ok(reserved) = reserve_exactly(port) {
            return Ok(reserved);
        }
    }

    // The range is unknown, or nearly full.
    for _ in 0..TRIES {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        let port = listener.local_addr()?.port();
        match PortClaim::new(port) {
            Ok(claim) => return Ok(ReservedPort { port, claim, listener }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// The claim comes first, because even a brief listener could make the port's worker fail to bind it.
fn reserve_exactly(port: u16) -> io::Result<ReservedPort> {
    let claim = PortClaim::new(port)?;
    Ok(ReservedPort { port, claim, listener: TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))? })
}

/// Returns one of the ports that Linux is least likely to give to another program: connections get
/// an even offset into the range, and listeners with `SO_REUSEADDR` get its lower half.
fn quiet_port((first, last): (u16, u16), random: u16) -> Option<u16> {
    let half = last.checked_sub(first)? / 2;
    Some(first + ((half + random.checked_rem(half)?) | 1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn port_of_a_server_that_does_not_listen_yet_is_not_chosen_again() {
        // Enough that chance would pick several ports twice.
        const COUNT: usize = 500;
        let reserved = (0..COUNT).map(|_| reserve_port().expect("a free port"));
        let claims: Vec<_> = reserved.map(|it| (it.port, it.claim)).collect();

        let ports: BTreeSet<u16> = claims.iter().map(|(port, _)| *port).collect();
        assert_eq!(ports.len(), COUNT);
    }

    #[test]
    fn reserved_ports_are_read_from_the_kernels_list() {
        let listed: Vec<u16> = (1..20).filter(|port| is_listed("3,7-9\n", *port)).collect();
        assert_eq!(listed, [3, 7, 8, 9]);
        assert!(!is_listed("\n", 3));
    }

    #[test]
    fn quiet_ports_have_an_odd_offset_in_the_upper_half_of_the_range() {
        for (first, last) in [(32768, 60999), (1024, 65535), (1025, 65535), (5000, 5002)] {
            for random in 0..=u16::MAX {
                let port = quiet_port((first, last), random).expect("a port");
                assert!((first.midpoint(last)..=last).contains(&port) && (port - first) % 2 == 1);
            }
        }
        assert_eq!(quiet_port((5000, 5000), 7), None);
    }
}
