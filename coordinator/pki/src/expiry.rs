//! Warns about expiring certificates that are not renewed automatically: the CA's, and those whose
//! renewal is failing.

use std::sync::Arc;
use std::time::Duration;

use runyard_proto::v1::EndingCertificate;
use runyard_support::wall_ms;
use tokio_util::sync::CancellationToken;

use crate::identity::ClusterIdentity;

const HOUR_MS: u64 = 3_600_000;
pub const DAY_MS: u64 = 24 * HOUR_MS;
/// How long before the CA expires the warnings start. Renewing it needs an operator.
const CA_WARNING_MS: u64 = 30 * DAY_MS;
/// How often the warning is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// Returns the CA certificate if it expires soon, and this coordinator's certificates whose renewal
/// has failed.
pub fn expiring_cluster_certificates(
    identity: &ClusterIdentity,
    now_ms: u64,
) -> Vec<EndingCertificate> {
    let ca = identity.authorities().newest().earliest_chain_expiry();
    let ca = ca.filter(|(_, expiry_ms)| *expiry_ms < now_ms + CA_WARNING_MS);
    let ca = ca.map(|(name, until_ms)| EndingCertificate {
        kind: "authority".into(),
        name,
        until_ms,
        remedy: "rotate the CA with `runyard cert rotate --authority`; see docs/guide/recover.md, \"Rotate the CA\"".into(),
    });

    let unrenewed = identity.certificates.statuses().into_iter().filter_map(|(kind, status)| {
        Some(EndingCertificate {
            kind: kind.into(),
            name: String::new(),
            until_ms: status.expires_ms,
            remedy: format!("the coordinator failed to renew it: {}", status.renewal_error?),
        })
    });
    ca.into_iter().chain(unrenewed).collect()
}

/// Describes a certificate and when it expires.
pub fn describe(certificate: &EndingCertificate, now_ms: u64) -> String {
    let subject = match certificate.kind.as_str() {
        "authority" => "the cluster's CA certificate".to_owned(),
        kind => format!("this coordinator's certificate for {kind}"),
    };
    match certificate.until_ms.checked_sub(now_ms) {
        Some(remaining_ms) if remaining_ms < 2 * DAY_MS => {
            format!("{subject} expires in {} hours", remaining_ms / HOUR_MS)
        }
        Some(remaining_ms) => format!("{subject} expires in {} days", remaining_ms / DAY_MS),
        None => format!("{subject} has expired"),
    }
}

/// Logs a warning for each expiring certificate once a day, until the server stops.
pub async fn warn_daily(identity: Arc<ClusterIdentity>, stop: CancellationToken) {
    loop {
        let now_ms = wall_ms();
        for certificate in expiring_cluster_certificates(&identity, now_ms) {
            let description = describe(&certificate, now_ms);
            tracing::warn!(name = certificate.name, remedy = certificate.remedy, "{description}");
        }

        tokio::select! {
            // Cancel-safe: a timer and a cancellation token.
            () = tokio::time::sleep(WARNING_INTERVAL) => {}
            () = stop.cancelled() => return,
        }
    }
}
