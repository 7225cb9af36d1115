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
const AUTHORITY_MS: u64 = 30 * DAY_MS;
/// How often the warning is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// Returns the CA certificate if it expires soon, and this coordinator's certificates whose renewal
/// has failed.
pub fn expiring_cluster_certificates(
    group: &ClusterIdentity,
    now_ms: u64,
) -> Vec<EndingCertificate> {
    let authority = group.authorities().newest().earliest_chain_expiry();
    let authority = authority.filter(|(_, end)| *end < now_ms + AUTHORITY_MS);
    let authority = authority.map(|(name, until_ms)| EndingCertificate {
        kind: "authority".into(),
        name,
        until_ms,
        remedy: "rotate the CA with `runyard cert rotate --authority`; see docs/guide/recover.md, \"Rotate the CA\"".into(),
    });
    let own = group.certificates.all().into_iter().filter_map(|(kind, held)| {
        Some(EndingCertificate {
            kind: kind.into(),
            name: String::new(),
            until_ms: held.until_ms,
            remedy: format!("the coordinator failed to renew it: {}", held.trouble?),
        })
    });
    authority.into_iter().chain(own).collect()
}

/// Describes a certificate and when it expires.
pub fn describe(ending: &EndingCertificate, now_ms: u64) -> String {
    let what = match ending.kind.as_str() {
        "authority" => "the cluster's CA certificate".to_owned(),
        kind => format!("this coordinator's certificate for {kind}"),
    };
    match ending.until_ms.checked_sub(now_ms) {
        Some(left_ms) if left_ms < 2 * DAY_MS => {
            format!("{what} expires in {} hours", left_ms / HOUR_MS)
        }
        Some(left_ms) => format!("{what} expires in {} days", left_ms / DAY_MS),
        None => format!("{what} has expired"),
    }
}

/// Logs a warning for each expiring certificate once a day, until the server stops.
pub async fn warn_daily(group: Arc<ClusterIdentity>, stop: CancellationToken) {
    loop {
        let now_ms = wall_ms();
        for ending in expiring_cluster_certificates(&group, now_ms) {
            let (what, remedy) = (describe(&ending, now_ms), &ending.remedy);
            tracing::warn!(name = ending.name, remedy, "{what}");
        }
        tokio::select! {
            // Cancel-safe: a timer and a cancellation token.
            () = tokio::time::sleep(WARNING_INTERVAL) => {}
            () = stop.cancelled() => return,
        }
    }
}
