//! Renders the cluster status: a table of coordinators, with the values they all share summarized
//! below it.
//!
//! In the status, `trouble` describes a problem and is empty without one. A disk that is `away` is
//! unavailable, and a `log_disk` holds a coordinator's Raft log.

use runyard_client::CommandContext;
use runyard_errors::Result;
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, bytes, json_of, time};
use runyard_proto::v1;
use runyard_types::states::{DiskStatus, PeerRole};
use serde_json::Value;

use crate::commands::list::IndexedList;

/// Clock skew below this threshold is not worth showing.
const CLOCK_SKEW_SHOWN_MIN_MS: u64 = 100;
/// How long a rebuild of a coordinator's corrupt indexes is still reported: one day.
const REBUILD_WARNING_MS: u64 = 86_400_000;

/// Describes a cluster that was made by `backup restore --rehearse`.
pub(crate) const REHEARSAL_NOTICE: &str = "this cluster is a rehearsal of a restore: it only reads the blob store, accepts no agents, and \
     starts no runs, triggers, notifications or deployments";

/// Prints the coordinators, followed by a summary and warnings about problems and pending changes.
pub(super) fn show(env: &CommandContext, status: v1::StatusResponse) -> Result<()> {
    let ClusterSummary { summary, warnings } = summarize(&status);
    env.printer.show(&PeerList(status))?;
    env.printer.note(&summary);
    warnings.iter().for_each(|warning| env.printer.warn(warning));
    Ok(())
}

/// The summary line and warnings printed below the table.
struct ClusterSummary {
    summary: String,
    warnings: Vec<String>,
}

fn summarize(status: &v1::StatusResponse) -> ClusterSummary {
    let mut summary = vec![format!("term {}", status.term)];
    if let Some(version) = common_value(&status.peers, |peer| peer.version.clone()) {
        summary.push(format!("version {version}"));
    }
    summary.push(format!("state version {}", status.state_version));

    let bucket = status.blobs_disk.as_ref().filter(|disk| !disk.bucket.is_empty());
    if let Some(disk) = bucket {
        summary.push(format!("blobs in {}", disk.bucket));
    } else if let Some(disk) =
        status.blobs_disk.as_ref().filter(|disk| disk.state != DiskStatus::Away)
    {
        summary.push(format!("{} free for blobs", bytes(disk.free_bytes)));
    }
    // A coordinator has a peer address only if other coordinators can reach it.
    if let [peer] = status.peers.as_slice()
        && peer.address.is_empty()
        && !status.rehearsal
    {
        summary.push("run `runyard cluster move-blobs DIR` before adding coordinators".into());
    }

    let mut warnings = cluster_problems(status);
    if status.rehearsal {
        warnings.push(REHEARSAL_NOTICE.to_owned());
    }
    match status.blobs_disk.as_ref().and_then(|disk| DiskStatus::parse(&disk.state)) {
        _ if bucket.is_some() => {
            let failing = bucket.filter(|disk| disk.state != DiskStatus::Ok);
            warnings.extend(failing.map(|disk| format!("the blob store is failing: {}", disk.trouble)));
        }
        Some(DiskStatus::Full) => warnings.push(
            "the blob store's disk is full: new code and results are blocked until space is freed".into(),
        ),
        Some(DiskStatus::Away) => warnings.push(
            "the blob directory is unavailable: code, logs and results are blocked until it is remounted".into(),
        ),
        Some(DiskStatus::Ok | DiskStatus::Reserve) | None => {}
    }

    warnings.extend(status.peers.iter().filter_map(|peer| rebuild_warning(peer, status.now_ms)));
    let expiring_certs = status.ending.iter();
    warnings.extend(
        expiring_certs
            .map(|cert| format!("{}: {}", describe_expiry(cert, status.now_ms), cert.remedy)),
    );
    for invited_peer in &status.awaited {
        let v1::AwaitedPeer { host, until_ms, replaces } = invited_peer;
        let host = if host.is_empty() { "a new coordinator" } else { host };
        let replacement = match replaces.as_str() {
            "" => String::new(),
            id => format!(", to replace {id}"),
        };
        warnings.push(format!("{host} may join until {}{replacement}", time(*until_ms)));
    }

    ClusterSummary { summary: summary.join(" · "), warnings }
}

/// Returns a warning if the coordinator recently rebuilt its read model (the files behind lists and
/// searches) after disk corruption.
fn rebuild_warning(peer: &v1::PeerView, now_ms: u64) -> Option<String> {
    let at_ms = peer.log_disk.as_ref()?.rebuilt_ms;
    (at_ms > 0 && now_ms.saturating_sub(at_ms) < REBUILD_WARNING_MS).then(|| {
        format!(
            "{}: its list and search indexes were found corrupt at {} and are rebuilt automatically; no \
             data was lost, but check its disk if this happens again",
            peer.id,
            time(at_ms)
        )
    })
}

/// Returns the cluster-wide problem, if any, followed by the problems of individual coordinators.
pub(crate) fn cluster_problems(status: &v1::StatusResponse) -> Vec<String> {
    let cluster_problem = Some(&status.trouble).filter(|trouble| !trouble.is_empty()).cloned();
    let unhealthy = status.peers.iter().filter(|peer| !peer.trouble.is_empty());
    cluster_problem
        .into_iter()
        .chain(unhealthy.map(|peer| format!("{}: {}", peer.id, peer.trouble)))
        .collect()
}

/// Describes which certificate expires or has expired, and when.
pub(crate) fn describe_expiry(cert: &v1::EndingCertificate, now_ms: u64) -> String {
    let v1::EndingCertificate { kind, name, until_ms, .. } = cert;
    let subject = match kind.as_str() {
        "authority" => format!("CA certificate {name}"),
        "node" => format!("the certificate of node {name}"),
        "gateway" => format!("the certificate of the gateway on {name}"),
        kind => format!("the coordinator's certificate for {kind}"),
    };
    let verb = if *until_ms < now_ms { "expired" } else { "expires" };
    format!("{subject} {verb} at {}", time(*until_ms))
}

/// Returns the value of `field` if it is equal for all coordinators that have not been removed.
fn common_value<T: PartialEq>(
    peers: &[v1::PeerView],
    field: impl Fn(&v1::PeerView) -> T,
) -> Option<T> {
    let mut values = peers.iter().filter(|peer| peer.role != PeerRole::Removed).map(field);
    let first = values.next()?;
    values.all(|value| value == first).then_some(first)
}

struct PeerList(v1::StatusResponse);

impl Printable for PeerList {
    fn json(&self) -> Result<Value> {
        let status = &self.0;
        let peers = IndexedList { raft_index: status.applied_index, items: status.peers.clone() };
        let mut value = peers.to_json("PeerView")?;

        // The Raft term, which increases with each election.
        value["term"] = status.term.into();
        // The cluster's active state version. Each peer reports the newest version it supports.
        value["state_version"] = status.state_version.into();
        if !status.oldest_agent.is_empty() {
            value["oldest_agent"] = status.oldest_agent.clone().into();
        }
        if let Some(disk) = &status.blobs_disk {
            value["blobs_disk"] = json_of("DiskRoom", disk)?;
        }

        let invited_peers = status.awaited.iter().map(|peer| json_of("AwaitedPeer", peer));
        let expiring_certs = status.ending.iter().map(|cert| json_of("EndingCertificate", cert));
        value["ending"] = expiring_certs.collect::<Result<Vec<_>>>()?.into();
        value["trouble"] = status.trouble.as_str().into();
        if status.rehearsal {
            value["rehearsal"] = true.into();
        }
        if status.blobs_taken_over {
            value["blobs_taken_over"] = true.into();
        }
        value["awaited"] = invited_peers.collect::<Result<Vec<_>>>()?.into();
        Ok(value)
    }

    fn names(&self) -> Vec<String> {
        self.0.peers.iter().map(|peer| peer.id.clone()).collect()
    }

    /// Hides removed coordinators, which would dominate the table of an old cluster. Wide and
    /// structured output include them.
    fn text(&self, options: &RenderOptions) -> Option<String> {
        let mut status = self.0.clone();
        status.peers.retain(|peer| options.wide || peer.role != PeerRole::Removed);
        Some(Self(status).table(options).render(options))
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let (peers, state_version) = (&self.0.peers, self.0.state_version);
        let all_reachable = peers.iter().all(|peer| peer.silent_ms.is_none());
        let all_at_state_version =
            common_value(peers, |peer| peer.state_version) == Some(state_version);
        let clock_skew_ms =
            |peer: &v1::PeerView| peer.clock_off_ms.unwrap_or_default().unsigned_abs();
        let clocks_agree = peers.iter().all(|peer| clock_skew_ms(peer) < CLOCK_SKEW_SHOWN_MIN_MS);

        let columns = [
            Column::untruncated("ID"),
            Column::new("ROLE"),
            Column::wide_only_if("HEARD", all_reachable),
            Column::wide_only("ADDRESS"),
            Column::new("FOR USERS AND AGENTS"),
            Column::wide_only("APPLIED"),
            Column::new("BEHIND"),
            Column::new("DISK FREE"),
            Column::wide_only_if(
                "VERSION",
                common_value(peers, |peer| peer.version.clone()).is_some(),
            ),
            Column::wide_only_if("STATE VERSION", all_at_state_version),
            Column::wide_only_if("CLOCK", clocks_agree),
        ];

        let mut table = Table::new(columns, "");
        for peer in peers {
            table.row([
                Cell::new(&peer.id),
                role_cell(peer),
                // Time since the last contact; absent while the coordinator is in contact.
                match peer.silent_ms {
                    Some(ms) if peer.addresses.is_empty() => Cell::with_csv("never", ms),
                    Some(ms) => Cell::with_csv(format!("{} s ago", ms / 1_000), ms),
                    None if PeerRole::parse(&peer.role)
                        .is_some_and(PeerRole::is_out_of_service) =>
                    {
                        Cell::new("")
                    }
                    None => Cell::new("now"),
                },
                // `address` is for other coordinators, and `addresses` are for users and agents.
                Cell::new(&peer.address),
                addresses_cell(options, peer),
                Cell::new(peer.applied_index.map_or(String::new(), |index| index.to_string())),
                Cell::new(peer.behind.map_or(String::new(), |entries| entries.to_string())),
                disk_cell(peer.log_disk.as_ref()),
                Cell::new(&peer.version),
                Cell::new(match peer.state_version {
                    supported if supported > state_version => {
                        format!("{state_version} (max {supported})")
                    }
                    _ => state_version.to_string(),
                }),
                match peer.clock_off_ms {
                    Some(skew_ms) => {
                        Cell::with_csv(format!("{:+.1} s", skew_ms as f64 / 1_000.0), skew_ms)
                    }
                    None => Cell::new(""),
                },
            ]);
        }
        table
    }
}

fn role_cell(peer: &v1::PeerView) -> Cell {
    // The successor's ID is empty until it has joined.
    let details = match (peer.successor.as_deref(), PeerRole::parse(&peer.role)) {
        (None, _) if !peer.waits_for.is_empty() => format!("waits for {}", peer.waits_for),
        (None, _) => String::new(),
        (Some(""), _) => "to be replaced".to_owned(),
        (Some(successor), Some(PeerRole::Leaving | PeerRole::Removed)) => {
            format!("replaced by {successor}")
        }
        (
            Some(successor),
            Some(
                PeerRole::Joining
                | PeerRole::Learner
                | PeerRole::Voter
                | PeerRole::Leader
                | PeerRole::Halted,
            )
            | None,
        ) => format!("until {successor} votes"),
    };
    Cell::state_with_details(&peer.role, &details)
}

/// Returns a cell with the peer's first address, or with all of them in wide and raw output.
fn addresses_cell(options: &RenderOptions, peer: &v1::PeerView) -> Cell {
    let joined = peer.addresses.join(",");
    match peer.addresses.first() {
        Some(first) if !options.wide => Cell::with_csv(first, joined),
        _ => Cell::new(joined),
    }
}

fn disk_cell(disk: Option<&v1::DiskRoom>) -> Cell {
    match disk {
        None => Cell::new(""),
        Some(disk) if disk.state == DiskStatus::Ok => Cell::bytes(disk.free_bytes),
        Some(disk) => {
            Cell::with_csv(format!("{} ({})", bytes(disk.free_bytes), disk.state), disk.free_bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(state: &str, free_bytes: u64) -> v1::DiskRoom {
        v1::DiskRoom { state: state.into(), free_bytes, ..Default::default() }
    }

    fn peer(number: u64, role: &str) -> v1::PeerView {
        v1::PeerView {
            id: format!("{:016x}", number * 0x0123_4567_89ab),
            role: role.into(),
            address: format!("trainer-{number}.example.org:7444"),
            addresses: vec![format!("trainer-{number}.example.org:7443"), "10.0.0.7:7443".into()],
            version: "0.1.0".into(),
            state_version: 3,
            clock_off_ms: Some(7),
            applied_index: Some(1_048_576 - number),
            behind: Some(number - 1),
            log_disk: Some(room("ok", 512_000_000_000)),
            ..Default::default()
        }
    }

    fn status(peers: Vec<v1::PeerView>) -> v1::StatusResponse {
        let blobs_disk = Some(room("ok", 12_000_000_000_000));
        v1::StatusResponse { term: 7, state_version: 3, peers, blobs_disk, ..Default::default() }
    }

    fn shown(status: &v1::StatusResponse, width: u16) -> String {
        let options = RenderOptions { now_ms: 0, wide: false, width: Some(width), color: false };
        let ClusterSummary { summary, warnings } = summarize(status);
        let table = PeerList(status.clone()).table(&options).render(&options);
        format!("{table}{summary}\n{}", warnings.join("\n"))
    }

    #[test]
    fn healthy_cluster_status_fits_100_columns() {
        let status = status(vec![peer(1, "leader"), peer(2, "voter"), peer(3, "learner")]);
        insta::assert_snapshot!(shown(&status, 100));
    }

    #[test]
    fn cluster_status_shows_peer_differences_and_pending_changes() {
        let mut status = status(vec![peer(1, "leader"), peer(2, "voter"), peer(3, "removed")]);
        let lost = &mut status.peers[1];
        (lost.silent_ms, lost.successor) = (Some(12_000), Some(String::new()));
        (lost.applied_index, lost.behind, lost.log_disk) = (None, None, None);
        lost.trouble = "it has not been heard for 12 s: another one is to take its place".into();
        let id = lost.id.clone();
        let gone = v1::PeerView { id: status.peers[2].id.clone(), ..Default::default() };
        let successor = Some(status.peers[0].id.clone());
        status.peers[2] = v1::PeerView { role: "removed".into(), successor, ..gone };
        status.peers[0].log_disk = Some(room("reserve", 0));
        status.blobs_disk = Some(room("full", 0));
        status.awaited =
            vec![v1::AwaitedPeer { host: "trainer-4".into(), until_ms: 3_600_000, replaces: id }];
        insta::assert_snapshot!(shown(&status, 140));
    }

    #[test]
    fn f10_read_model_rebuild_is_reported_for_a_day() {
        let mut status = status(vec![peer(1, "leader"), peer(2, "voter")]);
        let id = status.peers[1].id.clone();
        status.peers[1].log_disk.as_mut().expect("it is heard").rebuilt_ms = 3_600_000;
        status.now_ms = 7_200_000;
        let warnings = summarize(&status).warnings;
        assert!(warnings.len() == 1 && warnings[0].starts_with(&id), "{warnings:?}");
        assert!(warnings[0].contains("corrupt at 1970-01-01T01:00"), "{warnings:?}");
        status.now_ms += REBUILD_WARNING_MS;
        assert_eq!(summarize(&status).warnings, Vec::<String>::new());
    }

    #[test]
    fn f18_second_peer_is_shown_as_waiting_for_a_third() {
        let mut status = status(vec![peer(1, "leader"), peer(2, "learner")]);
        status.peers[1].waits_for = "a third".into();
        let shown = shown(&status, 140);
        assert!(shown.contains("learner (waits for a third)"), "{shown}");
    }

    #[test]
    fn f13_quorum_loss_remedy_is_listed_first() {
        let mut status = status(vec![peer(1, "voter"), peer(2, "voter"), peer(3, "voter")]);
        status.trouble = "no majority: start the others again".into();
        for lost in &mut status.peers[1..] {
            lost.silent_ms = Some(12_000);
            lost.trouble = "it has not been heard for 12 s".into();
        }
        let warnings = summarize(&status).warnings;
        assert!(warnings.len() == 3 && warnings[0].starts_with("no majority"), "{warnings:?}");
        assert!(warnings[2].starts_with(&status.peers[2].id), "{warnings:?}");
        let options = RenderOptions { now_ms: 0, wide: false, width: Some(140), color: false };
        let table = PeerList(status.clone()).table(&options).render(&options);
        assert!(table.contains("HEARD") && table.contains("12 s ago"), "{table}");
        assert_eq!(PeerList(status).json().expect("JSON")["trouble"], warnings[0]);
    }

    #[test]
    fn single_coordinator_status_explains_how_to_allow_joins() {
        let mut status = status(vec![peer(1, "leader")]);
        assert!(!summarize(&status).summary.contains("move-blobs"));
        status.peers[0].address.clear();
        assert!(summarize(&status).summary.contains("move-blobs DIR"));
        assert_eq!(PeerList(status).names().len(), 1);
    }

    #[test]
    fn f42_expiring_certificate_is_reported_with_remedy() {
        let mut status = status(Vec::new());
        status.ending = vec![v1::EndingCertificate {
            kind: "authority".into(),
            name: "CN=Lab CA".into(),
            until_ms: 86_400_000,
            remedy: "have it renewed".into(),
        }];
        let expected =
            "CA certificate CN=Lab CA expires at 1970-01-02T00:00:00.000Z: have it renewed";
        assert_eq!(summarize(&status).warnings, [expected]);
        status.now_ms = 2 * 86_400_000;
        let ended = summarize(&status).warnings;
        assert!(ended[0].contains("Lab CA expired at 1970-01-02"), "{ended:?}");
        assert_eq!(PeerList(status).json().expect("JSON")["ending"][0]["kind"], "authority");
    }
}
