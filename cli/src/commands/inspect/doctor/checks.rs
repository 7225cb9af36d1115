//! The `runyard doctor` checks of the local host, the connection and the cluster.

use std::time::{Duration, Instant};

use runyard_client::{Client, CommandContext, once};
use runyard_daemon::diagnostics;
use runyard_errors::CliErrorKind;
use runyard_output::{age, bytes, duration};
use runyard_proto::v1::{self, HostCheck};

use crate::commands::admin::cluster::{ends, troubles};

/// Clock offset in milliseconds above which displayed times become misleading.
const CLOCK_MS_MAX: u64 = 2_000;
/// Response time above which the coordinator is reported as slow.
const SLOW: Duration = Duration::from_millis(500);

/// Runs all checks in order. Cluster checks are skipped if no coordinator responds.
pub(super) async fn all(env: &CommandContext) -> Vec<HostCheck> {
    // `dev` and `demo` need Python on this host.
    let mut checks = vec![git().await, diagnostics::python().await, diagnostics::open_files()];
    if let Some(dir) = crate::commands::host::agent::find_local_agent_dir() {
        checks.extend(diagnostics::look(&dir).await);
    }
    let connection = match env.connection() {
        Ok(connection) => connection,
        Err(error) => {
            let remedy = "start a cluster with `runyard dev`, or log in with `runyard login HOST:PORT --pin SHA256`";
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
    let begun = Instant::now();
    let client = match Client::connect(&connection, &env.project).await {
        Ok(client) => client,
        Err(error) => {
            let remedy =
                "check that a coordinator is running there, and check the address and firewall";
            checks.push(HostCheck::fail("connection", error.message(), remedy));
            return checks;
        }
    };
    checks.push(HostCheck::ok("connection", format!("TLS, connected in {:.0?}", begun.elapsed())));
    coordinator(env, &client, &mut checks).await;
    checks
}

async fn coordinator(env: &CommandContext, client: &Client, checks: &mut Vec<HostCheck>) {
    let mut begun = Instant::now();
    let mut asked = once(client.fleet().status(v1::StatusRequest {})).await;
    if asked.as_ref().is_err_and(|error| error.kind == CliErrorKind::Unreachable) {
        // Without a leader, a stale read still reports the coordinators' status. Restart the timer
        // so that the wait for a leader does not count as latency.
        let again = Instant::now();
        let old = once(client.clone().stale().fleet().status(v1::StatusRequest {})).await;
        if old.is_ok() {
            (asked, begun) = (old, again);
        }
    }
    let status = match asked {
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
    let took = begun.elapsed();
    let now_ms = env.printer.look().now_ms;
    checks.push(HostCheck::ok("token", format!("authenticated as {}", status.principal)));
    let answer =
        format!("{} for {}, responded in {took:.0?}", status.role, age(now_ms, status.started_ms));
    checks.push(match took > SLOW {
        true => {
            HostCheck::warn("coordinator", answer, "the network or the coordinator's disk is slow")
        }
        false => HostCheck::ok("coordinator", answer),
    });
    checks.push(group(&status));
    let here = runyard_server::VERSION;
    checks.push(match status.version == here {
        true => HostCheck::ok("version", here),
        false => HostCheck::warn(
            "version",
            format!("the client is {here}, the coordinator is {}", status.version),
            "a skew of one version is supported; install the same version everywhere",
        ),
    });
    // Assume that the response took half of the round-trip time to arrive.
    let offset = now_ms.abs_diff(status.now_ms + u64::try_from(took.as_millis() / 2).unwrap_or(0));
    checks.push(match offset > CLOCK_MS_MAX {
        true => HostCheck::warn(
            "clock",
            format!("{} offset from the coordinator", duration(0, 1, offset + 1)),
            "synchronize both clocks with NTP or chrony",
        ),
        false => HostCheck::ok("clock", format!("{offset} ms offset from the coordinator")),
    });
    checks.push(match status.disk.as_str() {
        "" | "ok" => HostCheck::ok("log disk", "enough free space for the coordinator's log"),
        state => HostCheck::fail(
            "log disk",
            format!("the coordinator's disk state is `{state}`: new work is rejected"),
            "free up disk space in its data directory",
        ),
    });
    match status.blobs_disk {
        None => {}
        Some(room) if !room.bucket.is_empty() => checks.push(match room.state.as_str() {
            "ok" => {
                HostCheck::ok("blobs bucket", format!("the coordinator can use {}", room.bucket))
            }
            _ => HostCheck::fail(
                "blobs bucket",
                format!(
                    "the coordinator cannot write to {}: new code and results are blocked",
                    room.bucket
                ),
                room.trouble,
            ),
        }),
        Some(room) if room.state == "ok" => {
            let free = format!("{} free for code and results", bytes(room.free_bytes));
            checks.push(HostCheck::ok("blobs disk", free));
        }
        Some(room) if room.state == "away" => checks.push(HostCheck::fail(
            "blobs disk",
            "the coordinator cannot access its blob directory: code, logs and results are blocked",
            "remount the directory; the coordinator resumes automatically",
        )),
        Some(room) => checks.push(HostCheck::fail(
            "blobs disk",
            format!("{} free: new code and results are blocked", bytes(room.free_bytes)),
            "free up disk space, or move the blobs to a larger disk; see docs/guide/recover.md",
        )),
    }
    checks.push(certificates(&status.ending, status.now_ms));
    checks.extend(status.backups.map(|backups| self::backups(&backups, now_ms)));
    nodes(client, checks).await;
}

/// Checks that all of the cluster's coordinators are reachable and healthy.
fn group(status: &v1::StatusResponse) -> HostCheck {
    let staying = status.peers.iter().filter(|peer| peer.role != "removed").count();
    match troubles(status).as_slice() {
        [] if staying < 2 => HostCheck::ok("group", "one coordinator"),
        [] => HostCheck::ok("group", format!("{staying} coordinators, all reachable")),
        troubles => HostCheck::fail(
            "group",
            troubles.join("; "),
            "`runyard cluster status` shows each coordinator; see docs/guide/recover.md if any are lost",
        ),
    }
}

/// Warns about certificates that expire soon and are not renewed automatically.
fn certificates(ending: &[v1::EndingCertificate], now_ms: u64) -> HostCheck {
    let remedies: Vec<&str> = ending.iter().map(|one| one.remedy.as_str()).collect();
    match ending {
        [] => HostCheck::ok("certificates", "none expires soon"),
        _ => HostCheck::warn(
            "certificates",
            ending.iter().map(|one| ends(one, now_ms)).collect::<Vec<_>>().join("; "),
            remedies.join("; "),
        ),
    }
}

/// Checks that backups are scheduled and that nothing is blocking them.
fn backups(backups: &v1::BackupSchedule, now_ms: u64) -> HostCheck {
    let newest = match backups.saved_ms {
        0 => "none yet".to_owned(),
        at => format!("the latest is {} old", age(now_ms, at)),
    };
    match (backups.trouble.as_str(), backups.every_ms) {
        ("", Some(_)) => HostCheck::ok("backups", newest),
        ("", None) => HostCheck::warn(
            "backups",
            format!("not scheduled; {newest}"),
            "run `runyard backup schedule --every 6h`, unless you back up the state another way",
        ),
        (trouble, _) => HostCheck::warn(
            "backups",
            format!("{newest}; {trouble}"),
            "`runyard backup ls` lists the existing backups",
        ),
    }
}

async fn nodes(client: &Client, checks: &mut Vec<HostCheck>) {
    let nodes = match once(client.fleet().list_nodes(v1::ListNodesRequest {})).await {
        Ok(answer) => answer.items,
        Err(error) => {
            let remedy = match error.kind {
                CliErrorKind::Unreachable => "check the coordinators with `runyard cluster status`",
                _ => "`runyard whoami` shows your roles",
            };
            checks.push(HostCheck::warn("nodes", error.message(), remedy));
            return;
        }
    };
    let away: Vec<&str> =
        nodes.iter().filter(|n| n.liveness != "ready").map(|n| n.name.as_str()).collect();
    let sick: Vec<String> = nodes
        .iter()
        .flat_map(|node| node.devices.iter().map(move |device| (node, device)))
        .filter(|(_, device)| !matches!(device.health.as_str(), "" | "ok"))
        .map(|(node, device)| format!("{}/{} {}", node.name, device.index, device.health))
        .collect();
    let remedy = "run `runyard nodes get NAME` for details";
    checks.push(match (nodes.len(), away.len()) {
        (0, _) => HostCheck::warn(
            "nodes",
            "none",
            "`runyard token create agent`, then `runyard agent --join …` on a host",
        ),
        (all, 0) => HostCheck::ok("nodes", format!("all {all} ready")),
        (all, count) => HostCheck::warn(
            "nodes",
            format!("{count} of {all} not ready: {}", away.join(", ")),
            remedy,
        ),
    });
    if !sick.is_empty() {
        checks.push(HostCheck::fail("devices", sick.join("; "), remedy));
    }
}

async fn git() -> HostCheck {
    match diagnostics::first_line("git", &["--version"]).await {
        Some(version) => HostCheck::ok("git", version),
        None => HostCheck::warn("git", "not found", "install git so that runs record their commit"),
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
        let group = |peers| group(&v1::StatusResponse { peers, ..Default::default() });
        let well = group(vec![peer("leader", ""), peer("voter", ""), peer("removed", "")]);
        assert_eq!(
            (well.state.as_str(), well.found.as_str()),
            ("ok", "2 coordinators, all reachable")
        );
        let ill = group(vec![peer("leader", ""), peer("voter", "unreachable for 9 s")]);
        assert_eq!((ill.state.as_str(), ill.remedy.is_empty()), ("fail", false));
        assert!(ill.found.contains("voter: unreachable"), "{}", ill.found);
    }
}
