//! Decides whether this coordinator is ready to serve, for `/readyz`.

use runyard_consensus::{DiskState, RaftStatus};
use runyard_pki::expiry;
use runyard_pki::identity::ClusterIdentity;
use runyard_support::wall_ms;
use runyard_types::states::DiskStatus;

use super::disks::DiskMonitor;

/// Returns one line for each certificate that expires soon.
fn expiry_warnings(cluster: &ClusterIdentity, now_ms: u64) -> String {
    let expiring = expiry::expiring_cluster_certificates(cluster, now_ms);
    expiring.iter().map(|certificate| expiry::describe(certificate, now_ms) + "\n").collect()
}

/// Returns the body of a successful readiness probe, or the reason why neither reads nor writes can
/// be served.
///
/// A full disk does not make the coordinator unready: requests that stop work and free space must
/// still reach it.
pub fn readiness(
    status: &RaftStatus,
    disks: &DiskMonitor,
    cluster: &ClusterIdentity,
) -> Result<String, &'static str> {
    if status.stopped {
        return Err("stopped\n");
    } else if !status.ready {
        return Err("replaying the WAL\n");
    } else if status.leader.is_none() {
        return Err("no known leader\n");
    }

    let mut body = "ok\n".to_owned();
    if status.disk != DiskState::Ready {
        body.push_str("the WAL disk is full: new work is rejected\n");
    }

    let blobs = disks.blob_status();
    let is_bucket = blobs.as_ref().is_some_and(|disk| !disk.bucket.is_empty());
    match blobs.and_then(|disk| DiskStatus::parse(&disk.state)) {
        Some(DiskStatus::Full) if is_bucket => {
            body.push_str("the blob bucket is full: code and results cannot be uploaded\n");
        }
        Some(DiskStatus::Away) if is_bucket => body.push_str(
            "the blob bucket is unusable: code and results cannot be uploaded or downloaded\n",
        ),
        Some(DiskStatus::Full) => {
            body.push_str("the blob disk is full: code and results cannot be uploaded\n");
        }
        Some(DiskStatus::Away) => body.push_str(
            "the blob directory is unreachable: code and results cannot be uploaded or downloaded\n",
        ),
        Some(DiskStatus::Ok | DiskStatus::Reserve) | None => {}
    }

    body.push_str(&expiry_warnings(cluster, wall_ms()));
    Ok(body)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use runyard_pki::own_certificates::CertificateStatus;

    use super::*;
    use crate::testing::TestPeer;

    #[tokio::test]
    async fn f8_readiness_probe_reports_full_disk_but_stays_ready() {
        let peer = TestPeer::new().await;
        let ctx = peer.ctx.clone();
        let ready =
            |disks: &DiskMonitor| readiness(&ctx.replicated.raft_status(), disks, &ctx.identity);
        assert_eq!(ready(&DiskMonitor::default()).as_deref(), Ok("ok\n"));
        let body = ready(&DiskMonitor::with_full_blob_disk()).expect("it is ready");
        assert!(body.starts_with("ok\n") && body.contains("blob disk is full"), "{body}");
        let body = ready(&DiskMonitor::with_blob_dir_unresponsive_for(Duration::from_secs(60)));
        let body = body.expect("it is ready");
        assert!(body.contains("blob directory is unreachable"), "{body}");
    }

    #[tokio::test]
    async fn f42_readiness_probe_reports_expiring_ca() {
        let peer = TestPeer::new().await;
        let ctx = peer.ctx.clone();
        let group = &ctx.identity;
        let (_, end) = group.authorities().current.earliest_chain_expiry().expect("it has one");
        assert_eq!(expiry_warnings(group, wall_ms()), "");
        let text = expiry_warnings(group, end - 86_400_000);
        assert_eq!(text, "the cluster's CA certificate expires in 24 hours\n");
        let trouble = Some("no random bytes".to_owned());
        ctx.identity.certificates.record_status(
            "users",
            CertificateStatus {
                expires_ms: end,
                renewal_error: trouble,
                ..CertificateStatus::default()
            },
        );
        let text =
            readiness(&ctx.replicated.raft_status(), &ctx.disks, group).expect("it is ready");
        assert!(text.contains("this coordinator's certificate for users"), "{text}");
    }
}
