//! Decides for which host a gateway gets a certificate from the cluster's CA.
//!
//! Browsers trust that CA for any name, and a certificate is valid on every port. The host must
//! therefore lead to the agent that asks, and must not be one under which a coordinator is known.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use runyard_proto::agent::{CertifyGatewayRequest, CertifyGatewayResponse};
use tokio::net::{ToSocketAddrs, lookup_host};
use tonic::Status;

use crate::context::SessionContext;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Users reach any coordinator under these hosts, on its own machine or through a tunnel.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Issues a certificate to the agent that connects from `caller`.
pub(crate) async fn issue(
    ctx: &SessionContext,
    caller: IpAddr,
    request: &CertifyGatewayRequest,
) -> Result<CertifyGatewayResponse, Status> {
    let host = request.host.as_str();
    let now = SystemTime::now();
    let authorities = ctx.identity.authorities();
    // Signing comes first because it validates the name.
    let signed = authorities.current.sign_gateway(&request.csr_der, host, now);
    let chain_pem = signed.map_err(|error| Status::invalid_argument(error.to_string()))?;

    let refuse = |reason: &str| Err(Status::permission_denied(format!("`{host}` {reason}")));
    let coordinators = ctx.identity.cluster_addresses(&ctx.replicated.local_view().state);
    if names_coordinator(host, &coordinators) || is_address_of(host, &coordinators).await {
        return refuse("is a coordinator's host");
    }
    if !authorities.current.permits_host(host, now) {
        return refuse("is forbidden by the name constraints of the cluster's CA");
    }

    let addresses = resolve((host, 0)).await;
    if addresses.is_empty() {
        return refuse("cannot be resolved on the coordinator");
    }
    if !addresses.into_iter().any(|address| is_same_machine(address, caller)) {
        return refuse(&format!("does not lead to {caller}, from which the agent connects"));
    }

    Ok(CertifyGatewayResponse { chain_pem })
}

/// Returns whether `host` is a local host or part of one of the `host:port` pairs.
fn names_coordinator(host: &str, coordinators: &[String]) -> bool {
    let canonical = |host: &str| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.to_canonical().to_string(),
        Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
    };
    let coordinator_hosts =
        coordinators.iter().filter_map(|address| Some(address.rsplit_once(':')?.0));
    coordinator_hosts
        .chain(LOCAL_HOSTS)
        .any(|reserved_host| canonical(reserved_host) == canonical(host))
}

/// Returns whether `host` is an IP address to which one of the `host:port` pairs resolves. A
/// coordinator's certificate also has the address on which it listens.
async fn is_address_of(host: &str, coordinators: &[String]) -> bool {
    let Ok(address) = host.parse::<IpAddr>() else { return false };
    for coordinator in coordinators {
        if resolve(coordinator.clone()).await.contains(&address.to_canonical()) {
            return true;
        }
    }
    false
}

/// Returns the addresses of a host, or none if the lookup fails.
async fn resolve(host: impl ToSocketAddrs) -> Vec<IpAddr> {
    match tokio::time::timeout(LOOKUP_TIMEOUT, lookup_host(host)).await {
        Ok(Ok(addresses)) => addresses.map(|address| address.ip().to_canonical()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

fn is_same_machine(a: IpAddr, b: IpAddr) -> bool {
    let (a, b) = (a.to_canonical(), b.to_canonical());
    a == b || a.is_loopback() && b.is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn address_behind_a_coordinators_name_is_recognized() {
        let coordinator_addresses = ["localhost:7443".to_owned()];
        assert!(is_address_of("127.0.0.1", &coordinator_addresses).await);
        assert!(!is_address_of("127.0.0.2", &coordinator_addresses).await);
    }

    #[test]
    fn coordinator_hosts_are_recognized_in_every_spelling() {
        let coordinator_addresses =
            ["Head.example:7443", "10.0.0.1:7443", "[fd00::1]:7443"].map(String::from);
        for host in ["head.EXAMPLE", "10.0.0.1", "::ffff:10.0.0.1", "fd00:0::1", "LocalHost"] {
            assert!(names_coordinator(host, &coordinator_addresses), "{host}");
        }
        for host in ["models.example", "10.0.0.10", "fd00::2"] {
            assert!(!names_coordinator(host, &coordinator_addresses), "{host}");
        }
    }
}
