//! The network interfaces of the host.

use std::net::{IpAddr, ToSocketAddrs as _};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};

/// Returns the interface names and addresses, IPv4 first. IPv6 link-local addresses are omitted.
pub(crate) fn interfaces() -> Vec<(String, IpAddr)> {
    let Ok(entries) = getifaddrs() else { return Vec::new() };
    let name_and_ip = |entry: InterfaceAddress| {
        let address = entry.address?;
        let ip = match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(v4), _) => IpAddr::V4(v4.ip()),
            (None, Some(v6)) if !v6.ip().is_unicast_link_local() => IpAddr::V6(v6.ip()),
            (None, _) => return None,
        };
        Some((entry.interface_name, ip))
    };

    let mut addresses: Vec<_> = entries.filter_map(name_and_ip).collect();
    addresses.sort_by_key(|(_, address)| address.is_ipv6());
    addresses
}

/// Returns the name of the interface that has `address`, an IP address or host name. May block on
/// name resolution.
pub(crate) fn interface_with_address(address: &str) -> Option<String> {
    let resolved: Vec<IpAddr> =
        (address, 0).to_socket_addrs().ok()?.map(|socket| socket.ip()).collect();
    let mut candidates = interfaces().into_iter();
    candidates.find(|(_, address)| resolved.contains(address)).map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interface_is_found_by_its_address_and_by_its_hosts_name() {
        let all = interfaces();
        let [local, other]: [IpAddr; 2] =
            ["127.0.0.1", "203.0.113.1"].map(|ip| ip.parse().expect("an address"));
        let (name, _) = all.iter().find(|(_, address)| *address == local).expect("the loopback");
        assert_eq!(interface_with_address("127.0.0.1").as_ref(), Some(name));
        assert_eq!(interface_with_address("localhost").as_ref(), Some(name));
        assert!(all.iter().all(|(_, address)| *address != other), "that is for documents");
        assert_eq!(interface_with_address("203.0.113.1"), None);
    }
}
