//! Detects the address at which other nodes reach this one.

use std::io::ErrorKind;
use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use runyard_support::error_chain;
use runyard_transport::ClusterTarget;
use runyard_transport::task::blocking;
use tonic::Status;

use super::SessionContext;

/// The hello waits for the lookup, and a node that stays silent becomes unreachable.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Sets the node's address for a new session. Call it once connected.
pub(super) async fn refresh(ctx: &SessionContext, target: &ClusterTarget) -> Result<(), Status> {
    let address = match &ctx.config.address {
        Some(configured) => configured.clone(),
        None => detect(target).await.map_err(Status::unavailable)?.to_string(),
    };

    if *ctx.client.node_address.borrow() != address {
        tracing::info!(address, "advertising the node's address");
        ctx.client.node_address.send_replace(address);
    }
    Ok(())
}

/// Returns once the detected address is outdated, so that a new session must report another.
///
/// On a coordinator's host, a session may use loopback. It then opens before the network is up, and
/// survives a change of address.
pub(super) async fn outdated(ctx: &SessionContext, target: &ClusterTarget) {
    let advertised = ctx.client.node_address.borrow().parse::<IpAddr>();
    let (None, Ok(address)) = (&ctx.config.address, advertised) else {
        return std::future::pending().await;
    };

    loop {
        tokio::time::sleep(RECHECK_INTERVAL).await;
        if is_outdated(address, target).await {
            return;
        }
    }
}

async fn is_outdated(address: IpAddr, target: &ClusterTarget) -> bool {
    if address.is_loopback() {
        look_up(target).await.is_some_and(|current| !current.is_loopback())
    } else {
        // No lookup, because an outage of the name service must not replace a working address.
        UdpSocket::bind((address, 0))
            .is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
    }
}

/// Returns the local address of the route to the first coordinator that has one.
async fn look_up(target: &ClusterTarget) -> Option<IpAddr> {
    let coordinators = target.addresses();
    let lookup = blocking(move || coordinators.iter().find_map(|it| local_route_address(it)));
    tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.ok()?.ok()?
}

async fn detect(target: &ClusterTarget) -> Result<IpAddr, String> {
    if let Some(address) = look_up(target).await {
        return Ok(address);
    }

    // The name service is slow, or only a proxy can resolve or reach the coordinators.
    let connection = target.dial().await.map_err(|error| error_chain(&error))?;
    let (socket, _) = connection.get_ref();
    socket.local_addr().map(|local| local.ip()).map_err(|error| error_chain(&error))
}

/// Returns the local address of the route to `host:port`, without sending any packet there.
fn local_route_address(coordinator: &str) -> Option<IpAddr> {
    coordinator.to_socket_addrs().ok()?.find_map(|remote| {
        let socket = UdpSocket::bind(if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        socket.connect(remote).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_lookup_does_not_give_the_loopback_address() {
        assert_eq!(local_route_address("127.0.0.1:7443"), Some([127, 0, 0, 1].into()));
        assert_eq!(local_route_address(""), None);
    }
}
