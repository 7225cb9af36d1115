//! Decides whether this coordinator is ready to serve, for `/readyz`.

use runyard_consensus::{DiskState, RaftStatus};
use runyard_pki::expiry;
use runyard_pki::identity::ClusterIdentity;
use runyard_support::wall_ms;

use super::disks::{AWAY, DiskMonitor, FULL};

/// Returns one line for each certificate that expires soon.
fn endings(group: &ClusterIdentity, now_ms: u64) -> String {
    let ending = expiry::expiring_cluster_certificates(group, now_ms);
    ending.iter().map(|one| expiry::describe(one, now_ms) + "\n").collect()
}

/// Returns the body of a successful readiness probe, or the reason why neither reads nor writes can
/// be served.
///
/// A full disk does not make the coordinator unready: requests that stop work and free space must
/// still reach it.
pub(crate) fn readiness(
    status: &RaftStatus,
    disks: &DiskMonitor,
    group: &ClusterIdentity,
) -> Result<String, &'static str> {
    if status.stopped {
        return Err("stopped\n");
    } else if !status.ready {
        return Err("replaying the WAL\n");
    } else if status.leader.is_none() {
        return Err("no known leader\n");
    }
    let mut words = "ok\n".to_owned();
    if status.disk != DiskState::Ready {
        words.push_str("the WAL disk is full: new work is rejected\n");
    }
    let blobs = disks.blobs();
    let is_bucket = blobs.as_ref().is_some_and(|room| !room.bucket.is_empty());
    match blobs.map(|room| room.state).as_deref() {
        Some(FULL) if is_bucket => {
            words.push_str("the blob bucket is full: code and results cannot be uploaded\n");
        }
        Some(AWAY) if is_bucket => words.push_str(
            "the blob bucket is unusable: code and results cannot be uploaded or downloaded\n",
        ),
        Some(FULL) => {
            words.push_str("the blob disk is full: code and results cannot be uploaded\n");
        }
        Some(AWAY) => words.push_str(
            "the blob directory is unreachable: code and results cannot be uploaded or downloaded\n",
        ),
        _ => {}
    }
    words.push_str(&endings(group, wall_ms()));
    Ok(words)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use runyard_pki::own_certificates::CertificateStatus;

    use super::*;
    use crate::testing::TestServer;

    #[tokio::test]
    async fn f8_readiness_probe_reports_full_disk_but_stays_ready() {
        let ctx = TestServer::new().await.ctx;
        let ready = |disks: &DiskMonitor| readiness(&ctx.replicated.status(), disks, &ctx.group);
        assert_eq!(ready(&DiskMonitor::default()).as_deref(), Ok("ok\n"));
        let told = ready(&DiskMonitor::with_full_blob_disk()).expect("it is ready");
        assert!(told.starts_with("ok\n") && told.contains("blob disk is full"), "{told}");
        let told = ready(&DiskMonitor::with_blob_dir_unresponsive_for(Duration::from_secs(60)));
        let told = told.expect("it is ready");
        assert!(told.contains("blob directory is unreachable"), "{told}");
    }

    #[tokio::test]
    async fn f42_readiness_probe_reports_expiring_ca() {
        let ctx = TestServer::new().await.ctx;
        let group = &ctx.group;
        let (_, end) = group.authorities().shown.earliest_chain_expiry().expect("it has one");
        assert_eq!(endings(group, wall_ms()), "");
        let told = endings(group, end - 86_400_000);
        assert_eq!(told, "the cluster's CA certificate expires in 24 hours\n");
        let trouble = Some("no random bytes".to_owned());
        ctx.group.certificates.note(
            "users",
            CertificateStatus { until_ms: end, trouble, ..CertificateStatus::default() },
        );
        let told = readiness(&ctx.replicated.status(), &ctx.disks, group).expect("it is ready");
        assert!(told.contains("this coordinator's certificate for users"), "{told}");
    }
}
