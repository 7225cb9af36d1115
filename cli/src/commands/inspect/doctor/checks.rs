//! The `runyard doctor` checks of the local host, the connection and the cluster.

use std::process::Stdio;
use std::time::{Duration, Instant};

use runyard_client::{Client, CommandContext, request_once};
use runyard_errors::CliErrorKind;
use runyard_output::{age, bytes, duration};
use runyard_proto::v1::{self, HostCheck};
use runyard_types::states::{DiskStatus, Liveness, PeerRole, is_healthy};

use crate::commands::admin::cluster::{REHEARSAL_NOTICE, cluster_problems, describe_expiry};
use crate::commands::host;

/// Clock offset in milliseconds above which displayed times become misleading.
const CLOCK_OFFSET_MS_MAX: u64 = 2_000;
/// Response time above which the coordinator is reported as slow.
const SLOW_RESPONSE: Duration = Duration::from_millis(500);
/// Timeout for `git --version`.
const GIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs all checks in order. Cluster checks are skipped if no coordinator responds.
pub(super) async fn run_all(env: &CommandContext) -> Vec<HostCheck> {
    let mut checks = vec![check_git().await];
    checks.extend(host::doctor_checks().await);

    let connection = match env.connection() {
        Ok(connection) => connection,
        Err(error) => {
            let remedy = "start a cluster with `runyard dev --workstation`, or log in with `runyard login HOST:PORT --pin SHA256`";
            checks.push(match error.kind {
                CliErrorKind::Usage => HostCheck::warn("cluster", error.message(), remedy),
                _ => HostCheck::fail(
                    "cluster",
                    error.message(),
                    "`runyard context ls` shows contexts",
                ),
            });
            return checks;
        }
    };
    checks.push(HostCheck::ok(
        "cluster",
        format!("{} ({})", connection.addresses.join(", "), connection.origin),
    ));

    let started_at = Instant::now();
    let client = match Client::connect(&connection, &env.project).await {
        Ok(client) => client,
        Err(error) => {
            let remedy =
                "check that a coordinator is running there, and check the address and firewall";
            checks.push(HostCheck::fail("connection", error.message(), remedy));
            return checks;
        }
    };
    checks.push(HostCheck::ok(
        "connection",
        format!("TLS, connected in {:.0?}", started_at.elapsed()),
    ));
    check_coordinator(env, &client, &mut checks).await;
    checks
}

async fn check_coordinator(env: &CommandContext, client: &Client, checks: &mut Vec<HostCheck>) {
    let mut started_at = Instant::now();
    let mut result = request_once(client.fleet().status(v1::StatusRequest {})).await;
    if result.as_ref().is_err_and(|error| error.kind == CliErrorKind::Unreachable) {
        // Without a leader, a stale read still reports the coordinators' status. Restart the timer
        // so that the wait for a leader does not count as latency.
        let retried_at = Instant::now();
        let stale_result = request_once(
            client.clone().accepting_stale_reads().fleet().status(v1::StatusRequest {}),
        )
        .await;
        if stale_result.is_ok() {
            (result, started_at) = (stale_result, retried_at);
        }
    }

    let mut status = match result {
        Ok(status) => status,
        Err(error) if error.kind == CliErrorKind::Auth => {
            let remedy = "log in again: `runyard login HOST:PORT --pin SHA256`";
            checks.push(HostCheck::fail("token", error.message(), remedy));
            return;
        }
        Err(error) => {
            checks.push(HostCheck::fail(
                "coordinator",
                error.message(),
                "check the coordinator's log",
            ));
            return;
        }
    };
    let latency = started_at.elapsed();
    let now_ms = env.printer.render_options().now_ms;

    checks.push(HostCheck::ok("token", format!("authenticated as {}", status.principal)));
    let finding = format!(
        "{} for {}, responded in {latency:.0?}",
        status.role,
        age(now_ms, status.started_ms)
    );
    checks.push(if latency > SLOW_RESPONSE {
        HostCheck::warn("coordinator", finding, "the network or the coordinator's disk is slow")
    } else {
        HostCheck::ok("coordinator", finding)
    });
    let read_only_store = check_read_only_store(&mut status);
    checks.push(check_members(&status));

    let client_version = runyard_support::VERSION;
    checks.push(if status.version == client_version {
        HostCheck::ok("version", client_version)
    } else {
        HostCheck::warn(
            "version",
            format!("the client is {client_version}, the coordinator is {}", status.version),
            "a skew of one version is supported; install the same version everywhere",
        )
    });

    // Assume that the response took half of the round-trip time to arrive.
    let offset_ms =
        now_ms.abs_diff(status.now_ms + u64::try_from(latency.as_millis() / 2).unwrap_or(0));
    // `duration` treats a start time of 0 as unknown, so both ends are shifted by 1 ms.
    checks.push(if offset_ms > CLOCK_OFFSET_MS_MAX {
        HostCheck::warn(
            "clock",
            format!("{} offset from the coordinator", duration(0, 1, offset_ms + 1)),
            "synchronize both clocks with NTP or chrony",
        )
    } else {
        HostCheck::ok("clock", format!("{offset_ms} ms offset from the coordinator"))
    });

    checks.push(if status.disk.is_empty() || status.disk == DiskStatus::Ok {
        HostCheck::ok("log disk", "enough free space for the coordinator's log")
    } else {
        HostCheck::fail(
            "log disk",
            format!("the coordinator's disk state is `{}`: new work is rejected", status.disk),
            "free up disk space in its data directory",
        )
    });
    checks.extend(read_only_store.or_else(|| status.blobs_disk.map(check_blob_store)));
    checks.push(check_certificates(&status.ending, status.now_ms));
    checks.extend(status.backups.map(|backups| check_backups(&backups, now_ms)));
    check_nodes(client, checks).await;
    checks.extend(super::projects::check(client, &status.grants).await);
}

/// Reports a blob store that this cluster may not write to. Takes the explanation out of `status`, so
/// that it is shown once.
fn check_read_only_store(status: &mut v1::StatusResponse) -> Option<HostCheck> {
    if status.blobs_taken_over {
        let finding = "this cluster has lost its blob store: new code and results are blocked";
        return Some(HostCheck::fail("blob store", finding, std::mem::take(&mut status.trouble)));
    }

    let remedy = "for a real recovery, restore again without --rehearse";
    status.rehearsal.then(|| HostCheck::warn("blob store", REHEARSAL_NOTICE, remedy))
}

/// Checks that the coordinator can write to its blob directory or bucket.
fn check_blob_store(store: v1::DiskRoom) -> HostCheck {
    match (store.bucket.as_str(), DiskStatus::parse(&store.state)) {
        ("", Some(DiskStatus::Ok)) => {
            let free = format!("{} free for code and results", bytes(store.free_bytes));
            HostCheck::ok("blobs disk", free)
        }
        ("", Some(DiskStatus::Away)) => HostCheck::fail(
            "blobs disk",
            "the coordinator cannot access its blob directory: code, logs and results are blocked",
            "remount the directory; the coordinator resumes automatically",
        ),
        ("", Some(DiskStatus::Reserve | DiskStatus::Full) | None) => HostCheck::fail(
            "blobs disk",
            format!("{} free: new code and results are blocked", bytes(store.free_bytes)),
            "free up disk space, or move the blobs to a larger disk; see docs/guide/recover.md",
        ),
        (bucket, Some(DiskStatus::Ok)) => {
            HostCheck::ok("blobs bucket", format!("the coordinator can use {bucket}"))
        }
        (bucket, Some(DiskStatus::Reserve | DiskStatus::Full | DiskStatus::Away) | None) => {
            HostCheck::fail(
                "blobs bucket",
                format!(
                    "the coordinator cannot write to {bucket}: new code and results are blocked"
                ),
                store.trouble,
            )
        }
    }
}

/// Checks that all of the cluster's coordinators are reachable and healthy.
fn check_members(status: &v1::StatusResponse) -> HostCheck {
    let members = status.peers.iter().filter(|peer| peer.role != PeerRole::Removed).count();
    match cluster_problems(status).as_slice() {
        [] if members < 2 => HostCheck::ok("group", "one coordinator"),
        [] => HostCheck::ok("group", format!("{members} coordinators, all reachable")),
        troubles => HostCheck::fail(
            "group",
            troubles.join("; "),
            "`runyard cluster status` shows each coordinator; see docs/guide/recover.md if any are lost",
        ),
    }
}

/// Warns about certificates that expire soon and are not renewed automatically.
fn check_certificates(expiring: &[v1::EndingCertificate], now_ms: u64) -> HostCheck {
    let remedies: Vec<&str> = expiring.iter().map(|cert| cert.remedy.as_str()).collect();
    match expiring {
        [] => HostCheck::ok("certificates", "none expires soon"),
        _ => HostCheck::warn(
            "certificates",
            expiring
                .iter()
                .map(|cert| describe_expiry(cert, now_ms))
                .collect::<Vec<_>>()
                .join("; "),
            remedies.join("; "),
        ),
    }
}

/// Checks that backups are scheduled and that nothing is blocking them.
fn check_backups(backups: &v1::BackupSchedule, now_ms: u64) -> HostCheck {
    let newest = match backups.saved_ms {
        0 => "none yet".to_owned(),
        saved_ms => format!("the latest is {} old", age(now_ms, saved_ms)),
    };
    match (backups.trouble.as_str(), backups.every_ms) {
        ("", Some(_)) => HostCheck::ok("backups", newest),
        ("", None) => HostCheck::warn(
            "backups",
            format!("not scheduled; {newest}"),
            "run `runyard backup schedule --every 6h`, unless you back up the state another way",
        ),
        (problem, _) => HostCheck::warn(
            "backups",
            format!("{newest}; {problem}"),
            "`runyard backup ls` lists the existing backups",
        ),
    }
}

async fn check_nodes(client: &Client, checks: &mut Vec<HostCheck>) {
    let nodes = match request_once(client.fleet().list_nodes(v1::ListNodesRequest {})).await {
        Ok(response) => response.items,
        Err(error) => {
            let remedy = match error.kind {
                CliErrorKind::Unreachable => "check the coordinators with `runyard cluster status`",
                _ => "`runyard whoami` shows your roles",
            };
            checks.push(HostCheck::warn("nodes", error.message(), remedy));
            return;
        }
    };

    let (gone, nodes): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| node.gone);
    let not_ready: Vec<&str> = nodes
        .iter()
        .filter(|node| node.liveness != Liveness::Ready)
        .map(|node| node.name.as_str())
        .collect();
    let unhealthy_devices: Vec<String> = nodes
        .iter()
        .flat_map(|node| node.devices.iter().map(move |device| (node, device)))
        .filter(|(_, device)| !is_healthy(&device.health))
        .map(|(node, device)| format!("{}/{} {}", node.name, device.index, device.health))
        .collect();

    let remedy = "run `runyard nodes get NAME` for details";
    checks.push(match (nodes.len(), not_ready.len()) {
        (ready, 0) if !gone.is_empty() => {
            HostCheck::ok("nodes", format!("{ready} ready, {} gone with their jobs", gone.len()))
        }
        (0, _) => HostCheck::warn(
            "nodes",
            "none",
            "`runyard token create agent`, then `runyard agent --join …` on a host",
        ),
        (total, 0) => HostCheck::ok("nodes", format!("all {total} ready")),
        (total, count) => HostCheck::warn(
            "nodes",
            format!("{count} of {total} not ready: {}", not_ready.join(", ")),
            remedy,
        ),
    });
    checks.extend(super::node::check_health(&nodes));
    if !unhealthy_devices.is_empty() {
        checks.push(HostCheck::fail("devices", unhealthy_devices.join("; "), remedy));
    }
}

async fn check_git() -> HostCheck {
    let mut git = tokio::process::Command::new("git");
    git.arg("--version").stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(GIT_TIMEOUT, git.output()).await {
        Ok(Ok(output)) if output.status.success() => {
            HostCheck::ok("git", String::from_utf8_lossy(&output.stdout).trim_end())
        }
        _ => HostCheck::warn("git", "not found", "install git so that runs record their commit"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_fails_cluster_with_unresponsive_coordinator() {
        let peer = |role: &str, trouble: &str| v1::PeerView {
            id: role.into(),
            role: role.into(),
            trouble: trouble.into(),
            ..Default::default()
        };
        let check_members =
            |peers| check_members(&v1::StatusResponse { peers, ..Default::default() });
        let well = check_members(vec![peer("leader", ""), peer("voter", ""), peer("removed", "")]);
        assert_eq!(
            (well.state.as_str(), well.found.as_str()),
            ("ok", "2 coordinators, all reachable")
        );
        let ill = check_members(vec![peer("leader", ""), peer("voter", "unreachable for 9 s")]);
        assert_eq!((ill.state.as_str(), ill.remedy.is_empty()), ("fail", false));
        assert!(ill.found.contains("voter: unreachable"), "{}", ill.found);
    }
}
