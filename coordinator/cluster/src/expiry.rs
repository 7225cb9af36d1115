//! Lists when the certificates of the CA, this coordinator, the nodes and their gateways expire.

use std::collections::BTreeMap;

use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::expiry::{DAY_MS, expiring_cluster_certificates};
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::agent::GatewayCertificate;
use runyard_proto::v1::EndingCertificate;
use runyard_replication::ReplicatedState;
use runyard_state::entity::{Grants, Liveness};
use runyard_transport::ca::Ca;

/// Warning threshold for node certificates. They are renewed ten days before expiry, so with this
/// little left, renewal has been failing for days.
const NODE_WARNING_MS: u64 = 5 * DAY_MS;
/// Warning threshold for gateway certificates. It leaves a person time, and is later than the
/// renewals of certbot and of the cluster.
const GATEWAY_WARNING_MS: u64 = 14 * DAY_MS;

/// Returns the kind, name and expiry time of every certificate that this coordinator knows.
pub fn certificate_expiries(
    replicated: &ReplicatedState,
    soft_state: &LeaderSoftState,
    cluster: &ClusterIdentity,
) -> Vec<(&'static str, String, u64)> {
    let authorities = cluster.authorities();
    // Deduplicate by name, because a metrics scraper would reject two series with the same labels.
    let ca_expiries: BTreeMap<String, u64> =
        authorities.trusted().filter_map(Ca::earliest_chain_expiry).collect();
    let mut expiries: Vec<_> =
        ca_expiries.into_iter().map(|(name, until_ms)| ("authority", name, until_ms)).collect();

    let local_certificates = cluster.certificates.statuses();
    let name = format!("{:016x}", cluster.peer_id);
    expiries.extend(
        local_certificates
            .into_iter()
            .map(|(kind, certificate)| (kind, name.clone(), certificate.expires_ms)),
    );
    expiries.extend(
        node_expiries(replicated, soft_state).map(|(name, until_ms)| ("node", name, until_ms)),
    );
    let gateways = gateway_certificates(replicated, soft_state).into_iter();
    expiries.extend(gateways.map(|(name, certificate)| ("gateway", name, certificate.until_ms)));
    expiries
}

/// Returns the nodes whose gateways use TLS, with their certificates. A gateway serves without a
/// session, so only lost nodes are left out.
pub fn gateway_certificates(
    replicated: &ReplicatedState,
    soft_state: &LeaderSoftState,
) -> Vec<(String, GatewayCertificate)> {
    let view = replicated.local_view();
    let nodes = view.state.nodes.values().filter(|node| node.liveness != Liveness::Lost);
    nodes
        .filter_map(|node| {
            Some((node.name.to_string(), soft_state.gateway_certificate(&node.name)?))
        })
        .collect()
}

/// Issuers renew a short-lived certificate when a third of its lifetime is left, or sooner.
fn is_overdue(certificate: &GatewayCertificate, now_ms: u64) -> bool {
    let lifetime_ms = certificate.until_ms.saturating_sub(certificate.from_ms);
    certificate.until_ms < now_ms + GATEWAY_WARNING_MS.min(lifetime_ms / 4)
}

fn gateway_remedy(node: &str, certificate: &GatewayCertificate) -> String {
    match (certificate.file.as_str(), certificate.reload_error.as_str()) {
        ("", _) => format!(
            "its agent failed to renew it: see `runyard logs --system {node}` for the cause"
        ),
        (file, "") => format!(
            "Runyard does not renew it: get a new one from its issuer, and replace `{file}` and its \
             key on {node}; the gateway needs no restart"
        ),
        (_, error) => format!("the files on {node} have not replaced it: {error}"),
    }
}

/// Returns the connected nodes and the expiry times of their certificates.
fn node_expiries(
    replicated: &ReplicatedState,
    soft_state: &LeaderSoftState,
) -> impl Iterator<Item = (String, u64)> {
    let view = replicated.local_view();
    let ready_nodes = view.state.nodes.values().filter(|node| node.liveness == Liveness::Ready);
    let expiries: Vec<_> = ready_nodes
        .map(|node| (node.name.to_string(), soft_state.certificate_until_ms(&node.name)))
        // The time is 0 if the node has no session.
        .filter(|(_, until_ms)| *until_ms > 0)
        .collect();
    expiries.into_iter()
}

/// Returns the certificates that expire soon or failed to renew. Those of nodes and gateways are
/// included only if `grants` allows listing nodes.
pub fn expiring_certificates(
    replicated: &ReplicatedState,
    soft_state: &LeaderSoftState,
    cluster: &ClusterIdentity,
    grants: &Grants,
    now_ms: u64,
) -> Vec<EndingCertificate> {
    let mut expiring = expiring_cluster_certificates(cluster, now_ms);
    // A role in any scope allows listing nodes.
    if grants.highest().is_none() {
        return expiring;
    }

    let expiring_nodes = node_expiries(replicated, soft_state)
        .filter(|(_, until_ms)| *until_ms < now_ms + NODE_WARNING_MS);
    expiring.extend(expiring_nodes.map(|(name, until_ms)| EndingCertificate {
        kind: "node".into(),
        remedy: format!(
            "its agent failed to renew it: retry with `runyard cert rotate {name}`, and see `runyard logs \
             --system {name}` for the cause"
        ),
        name,
        until_ms,
    }));

    let expiring_gateways = gateway_certificates(replicated, soft_state)
        .into_iter()
        .filter(|(_, certificate)| is_overdue(certificate, now_ms));
    expiring.extend(expiring_gateways.map(|(name, certificate)| EndingCertificate {
        kind: "gateway".into(),
        remedy: gateway_remedy(&name, &certificate),
        name,
        until_ms: certificate.until_ms,
    }));
    expiring
}

#[cfg(test)]
mod tests {
    use runyard_pki::expiry::describe;
    use runyard_pki::own_certificates::{CertificateStatus, USER_FACING_CERTIFICATE};
    use runyard_support::wall_ms;
    use runyard_transport::ca::CA_LIFETIME;

    use super::*;
    use crate::testing::TestPeer;

    #[test]
    fn gateway_certificate_is_overdue_in_its_last_quarter_and_at_most_14_days() {
        let overdue = |lifetime: u64, left: u64| {
            let (from_ms, until_ms) = ((1_000 - lifetime) * DAY_MS, 1_000 * DAY_MS);
            let certificate = GatewayCertificate { from_ms, until_ms, ..Default::default() };
            is_overdue(&certificate, until_ms - left * DAY_MS)
        };
        assert_eq!([6, 2, 1].map(|left| overdue(6, left)), [false, false, true]);
        assert_eq!([15, 13].map(|left| overdue(90, left)), [false, true]);
    }

    #[tokio::test]
    async fn f42_ca_expiring_within_a_month_and_failed_renewal_are_reported() {
        let peer = TestPeer::new().await;
        let ctx = peer.ctx.clone();
        let now = wall_ms();
        let end = now + u64::try_from(CA_LIFETIME.as_millis()).expect("fits");
        let note = |until_ms, trouble: Option<&str>| {
            let trouble = trouble.map(str::to_owned);
            ctx.identity.certificates.record_status(
                USER_FACING_CERTIFICATE,
                CertificateStatus {
                    expires_ms: until_ms,
                    renewal_error: trouble,
                    ..CertificateStatus::default()
                },
            );
        };
        note(now + 300 * DAY_MS, None);
        assert_eq!(
            expiring_certificates(
                &ctx.replicated,
                &ctx.soft_state,
                &ctx.identity,
                &Grants::default(),
                end - 31 * DAY_MS
            ),
            [],
            "there is time"
        );
        let soon = expiring_certificates(
            &ctx.replicated,
            &ctx.soft_state,
            &ctx.identity,
            &Grants::default(),
            end - 12 * DAY_MS - DAY_MS / 2,
        );
        assert_eq!(soon.len(), 1, "{soon:?}");
        assert!(soon[0].kind == "authority" && soon[0].name.contains("test"), "{soon:?}");
        assert!(describe(&soon[0], soon[0].until_ms - 12 * DAY_MS).ends_with("expires in 12 days"));
        assert!(describe(&soon[0], end + DAY_MS).ends_with("has expired"));

        note(now + 100 * DAY_MS, Some("no random bytes"));
        let failed = expiring_certificates(
            &ctx.replicated,
            &ctx.soft_state,
            &ctx.identity,
            &Grants::default(),
            now,
        );
        assert!(failed.len() == 1 && failed[0].remedy.contains("no random bytes"), "{failed:?}");
        note(now + 397 * DAY_MS, None);
        assert_eq!(
            expiring_certificates(
                &ctx.replicated,
                &ctx.soft_state,
                &ctx.identity,
                &Grants::default(),
                now
            ),
            [],
            "it is renewed"
        );
        let expiries = certificate_expiries(&ctx.replicated, &ctx.soft_state, &ctx.identity);
        assert!(
            expiries.iter().any(|(kind, _, at)| *kind == "authority" && at.abs_diff(end) < DAY_MS)
        );
    }
}
