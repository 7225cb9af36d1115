//! Chooses ports and persists them, so that a restarted process keeps its address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use nix::sys::socket;
use serde::{Deserialize, Serialize};

use super::{ClusterError, replace_file};

/// The ports of a cluster. 0 means not yet chosen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClusterPorts {
    pub(super) coordinator: u16,
    pub(super) gateways: BTreeMap<String, u16>,
    /// Whether the coordinator ever had another port, which agents may still remember.
    #[serde(default)]
    pub(super) has_coordinator_moved: bool,
}

impl ClusterPorts {
    pub(super) fn load(path: &Path) -> Result<Self, ClusterError> {
        match std::fs::read(path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| ClusterError::Corrupt {
                path: path.to_owned(),
                reason: error.to_string(),
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(ClusterError::io("read", path)(error)),
        }
    }

    /// Forgets the ports that are in use on `ip`. The cluster's own processes must be stopped.
    pub(super) fn forget_taken(&mut self, ip: IpAddr) {
        let is_free = |port: u16| TcpListener::bind((ip, port)).is_ok();
        self.gateways.retain(|_, port| is_free(*port));
        if !is_free(self.coordinator) {
            (self.coordinator, self.has_coordinator_moved) = (0, true);
        }
    }

    pub(super) fn save(&self, path: &Path) -> Result<(), ClusterError> {
        let text = serde_json::to_string(self).expect("names and numbers serialize to JSON");
        replace_file(path, &text)
    }
}

/// Returns a free address for a server that starts within a minute and sets `SO_REUSEADDR`.
///
/// A connection is left in `TIME_WAIT` on the port, so that the kernel does not give it to another
/// process that asks for any port.
///
/// # Errors
/// Fails if `ip` is not an address of this host, or has no free port.
pub fn reserve_address(ip: IpAddr) -> std::io::Result<SocketAddr> {
    let listener = TcpListener::bind((ip, 0))?;
    let address = listener.local_addr()?;
    let _client = TcpStream::connect(address)?;
    // The side that closes first enters `TIME_WAIT`.
    listener.accept()?.0.shutdown(Shutdown::Both)?;
    // A child that another thread is starting shares the descriptor, and would keep listening.
    let _ = socket::shutdown(listener.as_raw_fd(), socket::Shutdown::Both);
    Ok(address)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn reserved_port_is_not_given_out_again_and_a_server_can_listen_on_it() {
        // Enough that the kernel would pick several ports twice.
        const COUNT: usize = 500;
        let reserve = |_| reserve_address(Ipv4Addr::LOCALHOST.into()).expect("a free port");
        let addresses: BTreeSet<_> = (0..COUNT).map(reserve).collect();

        assert_eq!(addresses.len(), COUNT);
        TcpListener::bind(addresses.first().expect("an address")).expect("the server listens");
    }
}
