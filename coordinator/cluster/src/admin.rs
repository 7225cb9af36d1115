//! Operator commands for the cluster's coordinators: status, removal, leadership transfer and
//! certificate renewal.

use std::collections::BTreeMap;
use std::time::Duration;

use runyard_consensus::{PeerId, RaftRole, RaftStatus as PeerStatus};
use runyard_leader::membership::allows_two_voters;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::peer::RenewRequest;
use runyard_proto::v1::PeerView;
use runyard_replication::{ReplicatedState, SKEW_MS_MAX, describe_skew};
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::proposals::with_idempotency_key;
use runyard_state::entity::Peer;
use runyard_state::{Command, RemovePeer, STATE_VERSION, SetSettings, State};
use runyard_support::{VERSION, wall_ms};
use runyard_types::TimestampMs;
use runyard_types::states::{DiskStatus, PeerRole};
use tokio::time::Instant;
use tonic::Status;

use crate::context::ClusterContext;
use crate::health::PeerHealth;
use crate::raise::outdated_peer_message;

/// A peer counts as silent after this long. Healthy peers send several messages per second.
const SILENCE_THRESHOLD_MS: u64 = 3_000;
/// How long to wait for a removal before asking the caller to retry.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a peer to renew its certificates.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(15);
/// Polling interval for Raft membership.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Status message for a coordinator that has joined but never started.
const NOT_STARTED: &str = "it joined but never started: start it with the second command that was printed for it, or remove it \
     with `runyard cluster remove`";

/// Parses a coordinator ID, as listed by `cluster status`.
pub fn parse_peer_id(text: &str) -> Result<u64, Status> {
    u64::from_str_radix(text, 16).map_err(|_| {
        Status::invalid_argument(format!(
            "invalid coordinator ID `{text}`; list coordinators with `runyard cluster status`"
        ))
    })
}

/// Returns whether `peer` is this leader or has been heard from recently. A new leader may not know
/// that yet.
pub(crate) fn is_reachable(ctx: &ClusterContext, peer: u64) -> bool {
    let clocks = ctx.replicated.skew_detector();
    peer == ctx.identity.peer_id || clocks.silence_ms(peer, clocks.now()) <= SILENCE_THRESHOLD_MS
}

/// Returns how long `peer` has been silent, if messages from it are overdue.
///
/// A leader expects messages from all peers. A follower hears only the leader, but without a leader
/// it also expects the peers that campaign.
fn silence_ms(replicated: &ReplicatedState, status: &PeerStatus, peer: u64) -> Option<u64> {
    let clocks = replicated.skew_detector();
    let silent_ms = clocks.silence_ms(peer, clocks.now());
    let overdue_ms = match (status.role, status.leader) {
        (RaftRole::Leader, _) => silent_ms,
        (RaftRole::Follower | RaftRole::Candidate, Some(_)) => 0,
        (RaftRole::Follower | RaftRole::Candidate, None) => {
            silent_ms.min(replicated.leaderless_ms())
        }
    };
    Some(overdue_ms).filter(|ms| *ms > SILENCE_THRESHOLD_MS && PeerId(peer) != status.identity.peer)
}

fn has_known_leader(status: &PeerStatus) -> bool {
    status.role == RaftRole::Leader || status.leader.is_some()
}

/// Returns a message with remedies if this peer cannot reach a quorum. Returns `None` if there is a
/// leader or one can be elected.
pub fn quorum_loss_message(replicated: &ReplicatedState) -> Option<String> {
    let status = replicated.raft_status();
    let voters = &status.members.voters;
    let is_reachable = |id: &&u64| silence_ms(replicated, &status, **id).is_none();
    let reachable = voters.iter().filter(is_reachable).count();
    (!has_known_leader(&status) && reachable <= voters.len() / 2).then(|| {
        // A peer that is refused for its version is silent too.
        let outdated = outdated_peer_message(&replicated.local_view().state, status.identity.peer.0);
        let outdated = outdated.map_or_else(String::new, |message| format!("{message}; "));
        format!(
            "{outdated}no quorum: this coordinator can reach {reachable} of {} voters, including itself, so no changes \
             are possible; restart the others or restore connectivity to them; only if they are permanently \
             lost, run `runyard cluster recover` to continue with this one alone",
            voters.len()
        )
    })
}

/// Returns the learner that will not be promoted until a third coordinator joins, even if it has
/// caught up. A cluster with two voters cannot survive the loss of either.
fn waiting_learner(
    replicated: &ReplicatedState,
    state: &State,
    status: &PeerStatus,
) -> Option<u64> {
    let members = &status.members;
    let is_reachable = |id: &&u64| silence_ms(replicated, status, **id).is_none();
    let mut reachable = members.learners.iter().filter(is_reachable);
    let first = reachable.next()?;
    let second = reachable.next();
    let must_wait =
        members.voters.len() == 1 && second.is_none() && !allows_two_voters(state, members);
    must_wait.then_some(*first)
}

/// Returns the health of those `peers` that have reported recently.
fn recent_healths(
    ctx: &ClusterContext,
    peers: impl Iterator<Item = u64>,
) -> BTreeMap<u64, PeerHealth> {
    let now = Instant::now();
    let health_of = |id: u64| {
        if id == ctx.identity.peer_id {
            Some(PeerHealth::local(&ctx.replicated.raft_status(), &ctx.disks))
        } else {
            ctx.peer_transport.as_ref()?.peer_health().health_of(id, now)
        }
    };
    peers.filter_map(|id| Some((id, health_of(id)?))).collect()
}

/// Returns the status of every coordinator that has ever been in the cluster, ordered by ID.
pub fn peer_views(ctx: &ClusterContext) -> Vec<PeerView> {
    let view = ctx.replicated.local_view();
    let status = ctx.replicated.raft_status();
    let clocks = ctx.replicated.skew_detector();
    let wall_time = TimestampMs(wall_ms());
    let offsets = clocks.offsets(ctx.identity.peer_id, clocks.now());
    let mut peers = view.state.peers.clone();
    if !peers.contains_key(&ctx.identity.peer_id) {
        peers.insert_mut(ctx.identity.peer_id, standalone_peer(&ctx.identity));
    }

    let remaining = peers.iter().filter(|(_, peer)| !peer.removed);
    let healths = recent_healths(ctx, remaining.map(|(id, _)| *id));
    let waiting_learner = waiting_learner(&ctx.replicated, &view.state, &status);
    let newest_index =
        healths.values().map(|health| health.applied_index).max().unwrap_or_default();

    let silence_of = |id: u64, peer: &Peer| {
        // `halted_at` is the log index at which the peer's state diverged, or 0 if it has not.
        let should_be_running = !peer.removed && peer.halted_at == 0;
        should_be_running.then(|| silence_ms(&ctx.replicated, &status, id)).flatten()
    };
    let role_of = |id: u64, peer: &Peer| match (peer.removed, status.members.contains(PeerId(id))) {
        // Its vote may still be needed, and an operator who saw `removed` might stop it.
        (true, true) => PeerRole::Leaving,
        (true, false) => PeerRole::Removed,
        (false, _) if peer.halted_at > 0 => PeerRole::Halted,
        (false, false) => PeerRole::Joining,
        (false, true) if status.leader == Some(PeerId(id)) => PeerRole::Leader,
        (false, true) if status.members.quorum_voters().contains(&id) => PeerRole::Voter,
        (false, true) => PeerRole::Learner,
    };
    let is_rolled_back = |id| {
        ctx.peer_transport
            .as_ref()
            .is_some_and(|transport| transport.peer_progress().is_disk_rolled_back(id))
    };
    let has_certificate_time_error =
        |id| ctx.peer_transport.as_ref().is_some_and(|transport| transport.has_cert_time_error(id));
    // Ignore a replacement whose token expired unused.
    let replacement_of = |peer: &Peer| {
        let replacement = peer.replacement.clone()?;
        let token = view.state.tokens.get(&replacement.token);
        let may_join = token.is_some_and(|token| token.invalid_reason(wall_time).is_none());
        (replacement.new_peer.is_some() || may_join).then_some(replacement)
    };

    let view_of = |(id, peer): (&u64, &Peer)| {
        let silent_ms = silence_of(*id, peer);
        let replacement = replacement_of(peer);
        let skew_ms = offsets.get(id).copied();
        let health = healths.get(id);
        let advice = replacement_advice(*id, replacement.is_some());

        PeerView {
            id: format!("{id:016x}"),
            role: role_of(*id, peer).into(),
            // `address` is for the other coordinators, and `addresses` are for users and agents.
            address: peer.address.clone(),
            addresses: peer.addresses.clone(),
            version: peer.version.clone(),
            state_version: peer.max_state_version(),
            clock_off_ms: if !peer.removed && silent_ms.is_none() { skew_ms } else { None },
            trouble: match silent_ms {
                _ if !peer.removed && is_rolled_back(*id) => rolled_back_message(&advice),
                Some(silent_ms) if has_certificate_time_error(*id) => {
                    certificate_time_message(silent_ms)
                }
                // A coordinator announces its addresses as soon as it starts.
                Some(_) if peer.addresses.is_empty() => NOT_STARTED.to_owned(),
                Some(silent_ms) if has_known_leader(&status) => {
                    unreachable_message(silent_ms, &advice)
                }
                // The remedy is given once for the whole cluster; see `quorum_loss_message`.
                Some(silent_ms) => format!("unreachable for {} s", silent_ms / 1_000),
                None => describe_problems(peer, skew_ms.unwrap_or_default(), health, &advice),
            },
            silent_ms,
            applied_index: health.map(|health| health.applied_index),
            behind: health.map(|health| newest_index - health.applied_index),
            log_disk: health.and_then(|health| health.log_disk.clone()),
            blobs_disk: health.and_then(|health| health.blobs_disk.clone()),
            // The replacement's ID is empty until it has joined.
            successor: replacement.map(|replacement| {
                replacement.new_peer.map(|by| format!("{by:016x}")).unwrap_or_default()
            }),
            // What a learner needs to become a voter: a third coordinator.
            waits_for: if waiting_learner == Some(*id) {
                "a third".to_owned()
            } else {
                String::new()
            },
        }
    };
    peers.iter().map(view_of).collect()
}

/// Returns the record for a coordinator that has always been standalone, and so is not in the
/// replicated state.
fn standalone_peer(cluster: &ClusterIdentity) -> Peer {
    Peer {
        addresses: cluster.addresses.clone(),
        version: VERSION.to_owned(),
        state_version: STATE_VERSION,
        ..Peer::default()
    }
}

/// Returns advice on replacing a peer, or says that a replacement is pending.
fn replacement_advice(id: u64, is_replaced: bool) -> String {
    if is_replaced {
        "its replacement is pending".to_owned()
    } else {
        format!("replace it with `runyard cluster replace {id:016x}`")
    }
}

fn rolled_back_message(advice: &str) -> String {
    format!("its disk was rolled back to an older state, so it no longer participates: {advice}")
}

fn unreachable_message(silence_ms: u64, advice: &str) -> String {
    let seconds = silence_ms / 1_000;
    format!("unreachable for {seconds} s: restart it; if its disk is lost, {advice}")
}

/// Returns the message for a peer that is silent because a certificate is outside its validity
/// period. The peer may be healthy, so this advises against replacing it right away.
fn certificate_time_message(silence_ms: u64) -> String {
    format!(
        "unreachable for {} s because a certificate is expired or not yet valid: compare its clock with the \
         others' before you replace it; see docs/guide/recover.md, \"Fix clock skew\"",
        silence_ms / 1_000
    )
}

/// Describes a peer's problems and their remedies. Empty if there are none.
fn describe_problems(
    peer: &Peer,
    skew_ms: i64,
    health: Option<&PeerHealth>,
    advice: &str,
) -> String {
    if peer.removed {
        return String::new();
    }
    if peer.halted_at > 0 {
        return format!(
            "it halted because its state diverged from the others' at index {}: {advice}",
            peer.halted_at
        );
    }

    let clock_problem = (skew_ms.abs() > SKEW_MS_MAX).then(|| {
        format!(
            "its clock is {}: if a majority agrees on the time, it will not lead until this is fixed; check \
             NTP on its host",
            describe_skew(skew_ms)
        )
    });
    let wal_disk = health.and_then(|health| health.log_disk.as_ref());
    let disk_problem = wal_disk.filter(|wal_disk| wal_disk.state != DiskStatus::Ok).map(|_| {
        "its WAL disk is full: free up disk space, and it will resume automatically".to_owned()
    });
    [clock_problem, disk_problem].into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// Returns the reason why voter `peer` cannot be removed, if the remaining reachable voters would
/// lack a quorum. The cluster could then commit nothing, not even a new member.
fn removal_obstacle(
    replicated: &ReplicatedState,
    peer: u64,
    allow_two_voters: bool,
) -> Option<String> {
    let status = replicated.raft_status();
    let (leaving, remaining_voters): (Vec<u64>, Vec<u64>) =
        status.members.voters.iter().partition(|voter| **voter == peer);
    if remaining_voters.len() == 2 && !allow_two_voters {
        // The leader becomes the only voter.
        return None;
    }

    let silent_voter =
        remaining_voters.iter().find(|id| silence_ms(replicated, &status, **id).is_some())?;
    let reachable = remaining_voters
        .iter()
        .filter(|id| silence_ms(replicated, &status, **id).is_none())
        .count();
    (!leaving.is_empty() && reachable <= remaining_voters.len() / 2).then(|| {
        format!(
            "of the {} remaining voters only {reachable} would be reachable, which is not a quorum; start or \
             remove {silent_voter:016x} first",
            remaining_voters.len()
        )
    })
}

/// Permanently removes a peer from the cluster. A repeated request resumes waiting for the removal.
///
/// The peer may be stopped only after this succeeds. Until then its vote may be needed, for example
/// if it is one of two voters. If two coordinators remain, both vote only if `allow_two_voters` is set.
pub async fn remove(
    ctx: &ClusterContext,
    id: &str,
    allow_two_voters: bool,
    principal: String,
) -> Result<(), Status> {
    let peer = parse_peer_id(id)?;
    let command = Command::RemovePeer(RemovePeer { peer, principal: principal.clone() });
    if peer == ctx.identity.peer_id {
        // Only the leader can tell when a removal is complete, so transfer leadership first.
        let members = ctx.replicated.raft_status().members;
        if members.voters.len() < 2 && members.learners.iter().any(|id| is_reachable(ctx, *id)) {
            // Marking the only voter as removed causes a learner to be promoted.
            ctx.replicated.propose(command).await.map_err(proposal_status)?;
        } else {
            let any_successor = "";
            transfer_leadership(ctx, &format!("{peer:016x}"), any_successor)?;
        }
        return Err(Status::unavailable(
            "another coordinator must become the leader before this one can be removed; try again",
        ));
    }

    if let Some(reason) = removal_obstacle(&ctx.replicated, peer, allow_two_voters) {
        return Err(Status::failed_precondition(format!(
            "cannot remove coordinator {id} now: {reason}"
        )));
    }

    set_allow_two_voters(ctx, allow_two_voters, &principal).await?;
    ctx.replicated.propose(command).await.map_err(proposal_status)?;

    let removal = async {
        while ctx.replicated.raft_status().members.contains(PeerId(peer)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(REMOVAL_TIMEOUT, removal).await.map_err(|_| {
        Status::unavailable(format!(
            "a quorum has not yet committed the removal of {id}; keep it running and try again"
        ))
    })
}

/// Transfers leadership to coordinator `to`, or away from `from` if `to` is empty. Idempotent.
pub fn transfer_leadership(ctx: &ClusterContext, from: &str, to: &str) -> Result<(), Status> {
    if !to.is_empty() {
        return transfer_to(ctx, parse_peer_id(to)?);
    }
    if ctx.replicated.raft_status().members.voters.len() < 2 {
        return Err(Status::failed_precondition("no other coordinator can become the leader"));
    }
    if from != format!("{:016x}", ctx.identity.peer_id) {
        return Ok(());
    }
    ctx.replicated.consensus().transfer_leadership();
    Ok(())
}

fn transfer_to(ctx: &ClusterContext, peer: u64) -> Result<(), Status> {
    if peer == ctx.identity.peer_id {
        return Ok(());
    }

    let id = format!("{peer:016x}");
    let refused = |reason: &str| {
        Status::failed_precondition(format!(
            "cannot transfer leadership to coordinator {id} now: {reason}"
        ))
    };
    match peer_views(ctx).into_iter().find(|view| view.id == id) {
        None => Err(peer_not_found(&id)),
        Some(view) if view.role != PeerRole::Voter => {
            Err(refused(&format!("it is not a voter (role: {})", view.role)))
        }
        Some(view) if !view.trouble.is_empty() => Err(refused(&view.trouble)),
        Some(_) => {
            ctx.replicated.consensus().transfer_leadership_to(PeerId(peer));
            Ok(())
        }
    }
}

/// Asks a coordinator to renew its certificates. Returns their new expiry time.
pub async fn renew_certificates(ctx: &ClusterContext, id: &str) -> Result<u64, Status> {
    let peer = parse_peer_id(id)?;
    if peer == ctx.identity.peer_id {
        return ctx.identity.certificates.renew().await.map_err(|reason| {
            Status::failed_precondition(format!(
                "failed to renew the certificates of coordinator {id}: {reason}"
            ))
        });
    }

    let view = ctx.replicated.local_view();
    if view.state.peers.get(&peer).is_none_or(|member| member.removed) {
        return Err(peer_not_found(id));
    }

    let mut client = ctx.peer_transport.as_ref().ok_or_else(|| peer_not_found(id))?.client(peer)?;
    let response = tokio::time::timeout(RENEWAL_TIMEOUT, client.renew(RenewRequest {})).await;
    let response =
        response.unwrap_or_else(|_| Err(Status::deadline_exceeded("it is not responding")));
    response.map(|renewal| renewal.into_inner().until_ms).map_err(|status| {
        Status::failed_precondition(format!(
            "failed to renew the certificates of coordinator {id}: {}; try again when `runyard cluster \
             status` shows it as healthy",
            status.message()
        ))
    })
}

/// Stores whether the admin allows a cluster with exactly two voters.
pub async fn set_allow_two_voters(
    ctx: &ClusterContext,
    allow: bool,
    principal: &str,
) -> Result<(), Status> {
    let settings =
        ctx.replicated.linearizable_view().await.map_err(proposal_status)?.state.settings;
    if settings.allows_two_voters == allow {
        return Ok(());
    }

    let command = SetSettings {
        backups: settings.backups,
        oldest_agent: settings.oldest_agent,
        allows_two_voters: allow,
        expected_revision: settings.revision,
        principal: principal.to_owned(),
    };
    let idempotency_key = None;
    let command =
        with_idempotency_key(&ctx.replicated, idempotency_key, Command::SetSettings(command))?;
    ctx.replicated.propose(command).await.map(drop).map_err(proposal_status)
}

fn peer_not_found(id: &str) -> Status {
    Status::not_found(format!(
        "coordinator {id} not found in the cluster; list coordinators with `runyard cluster status`"
    ))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use runyard_consensus::{OutboundMessage, RaftTransport as _};
    use runyard_testkit::wait_for_async;
    use runyard_transport::ca::Ca;
    use runyard_transport::{Audience, listen};

    use super::*;
    use crate::handshake::LocalPeer;
    use crate::raft_transport::PeerTransport;
    use crate::testing::TestPeer;

    #[tokio::test]
    async fn standalone_coordinator_is_listed_as_leader_without_quorum_warning() {
        let peer = TestPeer::new().await;
        let ctx = peer.ctx.clone();
        let listed = peer_views(&ctx);
        let [own] = listed.as_slice() else { panic!("{listed:?}") };
        assert_eq!((own.role.as_str(), own.trouble.as_str()), ("leader", ""));
        assert_eq!((&own.addresses, own.behind), (&ctx.identity.addresses, Some(0)));
        assert_eq!(quorum_loss_message(&ctx.replicated), None);
    }

    #[tokio::test]
    async fn f21_peer_unreachable_due_to_clock_skew_is_not_reported_as_lost() {
        let mut state = State::default();
        let skewed_peer = Peer { addresses: vec!["b:7443".to_owned()], ..Peer::default() };
        state.peers.insert_mut(2, skewed_peer);
        let stage = TestPeer::start_with_state(state, tempfile::tempdir().expect("a folder")).await;
        let (mut ctx, home) = (stage.ctx.clone(), tempfile::tempdir().expect("a folder"));
        let now = SystemTime::now();
        let ca = Ca::create("test", now).expect("a CA");
        let ahead = ca.issue_peer(2, now + Duration::from_secs(3 * 86_400)).expect("issued");
        let any = "127.0.0.1:0".parse().expect("an address");
        let other = listen(any, Audience::Peers, &ahead).await.expect("a port");
        let local_peer =
            LocalPeer { cluster_id: 7, generation: 1, peer: 1, address: String::new() };
        let links =
            PeerTransport::new(local_peer, ca.issue_peer(1, now).expect("issued"), home.path());
        links.attach(&ctx.replicated, &ctx.disks);
        links.address_book().record_address(2, &other.local_addr().to_string());
        ctx.peer_transport = Some(links.clone());
        let trouble = wait_for_async("the peer's trouble", Duration::from_secs(60), async || {
            let (to, bytes) = (PeerId(2), Vec::new());
            links.send(OutboundMessage { to, bytes, offers_snapshot: false, is_append: false });
            let other = peer_views(&ctx)
                .into_iter()
                .find(|peer| peer.role != "leader")
                .ok_or("it is not listed")?;
            if other.trouble.contains("certificate") {
                Ok(other.trouble)
            } else {
                Err(other.trouble)
            }
        });
        let trouble = trouble.await;
        assert!(
            trouble.contains("compare its clock") && !trouble.contains("restart it"),
            "{trouble}"
        );
    }

    #[tokio::test]
    async fn command_unknown_to_older_coordinators_is_not_logged_before_the_raise() {
        let dir = tempfile::tempdir().expect("a folder");
        let stage = TestPeer::start_with_state(State::default(), dir).await;
        let index = || stage.ctx.replicated.local_view().index;
        let before = index();
        let refused =
            set_allow_two_voters(&stage.ctx, true, "ada").await.expect_err("it is too early");
        assert!(refused.message().contains("cluster finalize"), "{refused}");
        assert_eq!(index(), before);
    }
}
