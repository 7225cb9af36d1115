//! Endpoint discovery. While a command runs, a background task asks the cluster for its current
//! coordinator addresses and CAs.
//!
//! A *context* is a saved login, given here as its store and its name.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use runyard_proto::v1;
use runyard_transport::{CaPin, ContextStore, task};
use runyard_types::Name;
use runyard_types::states::PeerRole;
use rustls::pki_types::CertificateDer;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::rpc::{Client, request_once};

/// How long a finished command waits for the first discovery response.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between refreshes during a long command, such as following a run for days. Membership
/// rarely changes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// Delay after a failed refresh, for example during a leader election.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of known addresses to retain that no coordinator advertises any more.
const UNADVERTISED_MAX: usize = 4;

/// Handle to the background discovery task. Lets a command wait for the first result to be saved
/// before it exits. That result is the cluster's status.
#[derive(Debug, Default)]
pub(super) struct EndpointDiscovery(Mutex<Option<oneshot::Receiver<Option<v1::StatusResponse>>>>);

impl EndpointDiscovery {
    /// Starts refreshing the endpoints for as long as the command runs, so that `client` can fail
    /// over to another coordinator. Changes are saved to `context`, if given.
    pub(super) fn start(
        &self,
        client: &Client,
        mut ca: Vec<CertificateDer<'static>>,
        context: Option<(ContextStore, Name)>,
    ) {
        let (first_refresh_sender, first_refresh) = oneshot::channel();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(first_refresh);

        let client = client.clone();
        drop(task::spawn("learning", async move {
            let mut first_refresh_sender = Some(first_refresh_sender);
            loop {
                let status = refresh(&client, &mut ca, context.as_ref()).await;
                if let Some(sender) = first_refresh_sender.take() {
                    let _ = sender.send(status.clone());
                }
                sleep(if status.is_some() { REFRESH_INTERVAL } else { RETRY_INTERVAL }).await;
            }
        }));
    }

    /// Waits up to `FINISH_TIMEOUT` for the first result to be saved to the context. Returns the
    /// cluster's status, if it is known.
    pub(super) async fn finish(&self) -> Option<v1::StatusResponse> {
        let first_refresh = self.0.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        // After a timeout or failure, the next command repeats the discovery.
        tokio::time::timeout(FINISH_TIMEOUT, first_refresh).await.ok()?.ok()?
    }
}

/// Fetches the cluster's endpoints and CAs once, and returns its status if it responded. Errors
/// never fail the command.
///
/// `ca` holds the CAs that the client currently trusts and is updated in place, because the initial
/// CA may be retired while the client follows a run.
async fn refresh(
    client: &Client,
    ca: &mut Vec<CertificateDer<'static>>,
    context: Option<&(ContextStore, Name)>,
) -> Option<v1::StatusResponse> {
    let status = request_once(client.fleet().status(v1::StatusRequest {})).await.ok()?;
    let endpoints = updated_addresses(&client.addresses(), &status.peers);
    *ca = updated_authorities(ca, &status.authorities_der);
    client.update_endpoints(&endpoints, ca.clone());

    let Some((contexts, name)) = context else { return Some(status) };
    let save_result = contexts.change(name, |saved| {
        let addresses = updated_addresses(&saved.addresses, &status.peers);
        let ca = updated_authorities(&saved.ca, &status.authorities_der);
        let has_changed = (&addresses, &ca) != (&saved.addresses, &saved.ca);
        (saved.addresses, saved.ca) = (addresses, ca);
        has_changed
    });
    if let Err(error) = save_result {
        tracing::info!(%error, "failed to save coordinator addresses");
    }
    Some(status)
}

/// Returns the CAs to trust from now on, given those `reported` by an authenticated coordinator.
///
/// If none of them is in `trusted`, the client trusts a higher CA in the chain, and `trusted` is
/// returned unchanged.
pub fn updated_authorities(
    trusted: &[CertificateDer<'static>],
    reported: &[Bytes],
) -> Vec<CertificateDer<'static>> {
    let reported: Vec<CertificateDer<'static>> =
        reported.iter().map(|der| der.to_vec().into()).collect();
    let pins = |certificates: &[CertificateDer<'_>]| {
        certificates
            .iter()
            .map(CaPin::from_certificate)
            .collect::<Result<Vec<_>, _>>()
            .unwrap_or_default()
    };

    let trusted_pins = pins(trusted);
    let has_trusted_ca = pins(&reported).iter().any(|pin| trusted_pins.contains(pin));
    if has_trusted_ca { reported } else { trusted.to_vec() }
}

/// Returns the addresses to try from now on, in order.
///
/// Addresses that the coordinators advertise come first, with those in `current` ahead of new
/// ones. Known addresses that no coordinator advertises come last: each may be an alias for any
/// coordinator, or belong to a removed one.
pub fn updated_addresses(current: &[String], peers: &[v1::PeerView]) -> Vec<String> {
    // A cluster that only ever had one coordinator has nothing to add. The client's address already
    // works, possibly through a tunnel.
    if peers.len() < 2 {
        return current.to_vec();
    }

    let is_loopback = |address: &String| {
        ["127.", "localhost:", "[::1]:"].iter().any(|prefix| address.starts_with(prefix))
    };
    // Loopback addresses advertised by a coordinator on another host are useless to this client.
    let is_cluster_local = current.iter().all(is_loopback);

    let members = peers
        .iter()
        .filter(|peer| !PeerRole::parse(&peer.role).is_some_and(PeerRole::is_out_of_service));
    let mut advertised: Vec<&String> = Vec::new();
    for address in members.flat_map(|peer| &peer.addresses) {
        let is_reachable = is_cluster_local || !is_loopback(address) || current.contains(address);
        if is_reachable && !advertised.contains(&address) {
            advertised.push(address);
        }
    }

    // The sort is stable, so new addresses keep their reported order.
    advertised.sort_by_key(|address| {
        current.iter().position(|candidate| candidate == *address).unwrap_or(usize::MAX)
    });
    let unadvertised =
        current.iter().filter(|address| !advertised.contains(address)).take(UNADVERTISED_MAX);
    advertised.iter().copied().chain(unadvertised).cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use runyard_transport::ca::Ca;

    use super::*;

    #[test]
    fn client_learns_new_cluster_cas_and_drops_retired_ones() {
        let new_ca_certificate = |name| {
            let ca = Ca::create(name, std::time::SystemTime::now()).expect("a CA");
            ca.certificate().clone()
        };
        let (old, new, above) =
            (new_ca_certificate("old"), new_ca_certificate("new"), new_ca_certificate("above"));
        let reported = |all: &[&CertificateDer<'static>]| -> Vec<Bytes> {
            all.iter().map(|certificate| certificate.to_vec().into()).collect()
        };
        let both = updated_authorities(from_ref(&old), &reported(&[&old, &new]));
        assert_eq!(both, [old, new.clone()]);
        assert_eq!(updated_authorities(&both, &reported(&[&new])), from_ref(&new));
        assert_eq!(updated_authorities(from_ref(&above), &reported(&[&new])), [above]);
        assert_eq!(updated_authorities(&both, &[]), both, "an older coordinator tells none");
        assert_eq!(updated_authorities(&both, &[b"junk".as_slice().into()]), both);
    }

    #[test]
    fn client_discovers_coordinators_and_tries_removed_ones_last() {
        let peer = |role: &str, addresses: &[&str]| v1::PeerView {
            role: role.to_owned(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
            ..v1::PeerView::default()
        };
        let peers = [
            peer("leader", &["a:7443", "127.0.0.1:7443"]),
            peer("voter", &["b:7443"]),
            peer("halted", &["d:7443"]),
            peer("removed", &[]),
        ];
        let from = |known_addresses: &[&str]| {
            let known_addresses: Vec<String> =
                known_addresses.iter().map(ToString::to_string).collect();
            updated_addresses(&known_addresses, &peers)
        };
        assert_eq!(from(&["b:7443"]), ["b:7443", "a:7443"]);
        let here = from(&["127.0.0.1:7443"]);
        assert_eq!(here, ["127.0.0.1:7443", "a:7443", "b:7443"]);
        assert_eq!(updated_addresses(&here, &peers), here, "nor does the next call change it");
        assert_eq!(from(&["gone:7443", "b:7443"]), ["b:7443", "a:7443", "gone:7443"]);
        let settled = from(&["any.lab:7443"]);
        assert_eq!(settled, ["a:7443", "b:7443", "any.lab:7443"]);
        assert_eq!(updated_addresses(&settled, &peers), settled, "nothing is written again");
        let alone = [peer("leader", &["0.0.0.0:7443"])];
        assert_eq!(updated_addresses(&["a:1".into()], &alone), ["a:1"], "it has no others");
    }
}
