//! Detects state divergence. The leader compares digests of the peers' states, and halts any peer
//! that disagrees with the majority.
//!
//! `apply` is deterministic, so states diverge only through a software bug or a hardware fault.
//! That would otherwise go unnoticed: the peer would serve its own state and eventually become
//! leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use runyard_proto::peer::DigestRequest;
use runyard_replication::{ProposalError, state_digest};
use runyard_state::{Command, HaltPeer};
use runyard_support::VERSION;
use runyard_transport::retry;
use runyard_transport::task::blocking;
use runyard_types::Digest;
use tokio_util::sync::CancellationToken;

use crate::context::ClusterContext;
use crate::raft_transport::PeerTransport;

/// Timeout for a peer's digest. Hashing a large state takes a minute.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a consistency check every `interval` for as long as this peer is the leader. A check runs only
/// if something has been written since the last.
pub async fn run(
    ctx: ClusterContext,
    transport: PeerTransport,
    interval: Duration,
    stop: CancellationToken,
) {
    let mut changes = ctx.replicated.watch();
    let mut checked_index = ctx.replicated.local_view().index;
    loop {
        tokio::select! {
            // All branches are cancel-safe.
            () = stop.cancelled() => return,
            () = tokio::time::sleep(interval) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            changed = changes.wait_for(|index| *index > checked_index) => if changed.is_err() { return },
        }

        let halt_command = |peer, index| Command::HaltPeer(HaltPeer { peer, index });
        let has_other_voters = ctx.replicated.raft_status().members.voters.len() > 1;
        if !has_other_voters {
            checked_index = ctx.replicated.local_view().index;
            continue;
        }

        let result = tokio::select! {
            // Cancel-safe: an abandoned check has no effect.
            () = stop.cancelled() => return,
            result = compare(&ctx, &transport) => result,
        };
        match result {
            Ok(Some((index, verdict))) => {
                checked_index = index;
                apply_verdict(&ctx, index, verdict, halt_command).await;
            }
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "state consistency check skipped"),
        }
    }
}

/// The result of a consistency check.
#[derive(Debug, PartialEq, Eq)]
enum ConsistencyVerdict {
    Equal,
    /// These peers' states differ from the majority's.
    Diverged(BTreeSet<u64>),
    /// The states differ and none has a majority, so the correct one is unknown.
    NoMajority,
}

/// Has every peer compute a digest of its state at the same log index, and compares them.
async fn compare(
    ctx: &ClusterContext,
    transport: &PeerTransport,
) -> Result<Option<(u64, ConsistencyVerdict)>, ProposalError> {
    // The marker is a log entry at which every peer keeps a snapshot of its state.
    let Some(snapshot) = ctx.replicated.snapshot_at_marker().await? else { return Ok(None) };
    let local_id = ctx.identity.peer_id;
    let index = snapshot.index;
    let members = ctx.replicated.raft_status().members;
    let peers = members.voters.iter().chain(&members.learners);
    let other_peers = peers.filter(|peer| **peer != local_id);

    let requests = join_all(
        other_peers.map(async |peer| Some((*peer, fetch_digest(transport, *peer, index).await?))),
    );
    let hashing = blocking(move || state_digest(&snapshot.state));
    // A peer that does not respond is down or restarting; a later check covers it.
    let (local_digest, peer_digests) = tokio::join!(hashing, requests);
    let Ok(local_digest) = local_digest else { return Ok(None) };

    let mut digests: BTreeMap<u64, Digest> = peer_digests.into_iter().flatten().collect();
    digests.insert(local_id, local_digest);
    let verdict = compare_digests(&members.voters, &digests);
    tracing::debug!(index, peers = digests.len(), ?verdict, "state consistency check completed");
    Ok(Some((index, verdict)))
}

/// Fetches a peer's digest at `index`. Returns `None` if it is unavailable or not comparable.
async fn fetch_digest(transport: &PeerTransport, peer: u64, index: u64) -> Option<Digest> {
    let mut client = transport.client(peer).ok()?;
    let response =
        client.digest(retry::request_with_timeout(DigestRequest { index }, DIGEST_TIMEOUT)).await;
    let response = response.ok()?.into_inner();
    // Another version of the binary may serialize the same state differently.
    let is_same_version = response.version == VERSION;
    let bytes: [u8; 32] = response.digest.as_ref().try_into().ok()?;
    is_same_version.then(|| Digest::from_bytes(bytes))
}

/// Compares the digests. A state counts as correct only if a majority of all voters share it, so
/// halting the other peers always leaves a quorum.
fn compare_digests(voters: &[u64], digests: &BTreeMap<u64, Digest>) -> ConsistencyVerdict {
    let votes =
        |digest: &Digest| voters.iter().filter(|voter| digests.get(voter) == Some(digest)).count();
    let Some(most_common) = digests.values().max_by_key(|digest| votes(digest)) else {
        return ConsistencyVerdict::Equal;
    };
    let diverged =
        digests.iter().filter(|(_, digest)| *digest != most_common).map(|(peer, _)| *peer);
    let diverged: BTreeSet<u64> = diverged.collect();

    if diverged.is_empty() {
        ConsistencyVerdict::Equal
    } else if votes(most_common) * 2 > voters.len() {
        ConsistencyVerdict::Diverged(diverged)
    } else {
        ConsistencyVerdict::NoMajority
    }
}

async fn apply_verdict(
    ctx: &ClusterContext,
    index: u64,
    verdict: ConsistencyVerdict,
    halt_command: impl Fn(u64, u64) -> Command,
) {
    match verdict {
        ConsistencyVerdict::Equal => {}
        ConsistencyVerdict::NoMajority => tracing::error!(
            index,
            "coordinator states diverged and no majority agrees, so none can be halted; back up each \
             coordinator and compare their responses"
        ),
        ConsistencyVerdict::Diverged(diverged) => {
            // Halt this peer last, because it stops before applying its own halt entry.
            let (local_peer, other_peers): (Vec<u64>, Vec<u64>) =
                diverged.into_iter().partition(|peer| *peer == ctx.identity.peer_id);
            for peer in other_peers.into_iter().chain(local_peer) {
                tracing::error!(
                    peer = format_args!("{peer:016x}"),
                    index,
                    "coordinator state diverged from the majority; halting it"
                );
                if let Err(error) = ctx.replicated.propose(halt_command(peer, index)).await {
                    tracing::warn!(%error, "failed to halt coordinator; will retry when the divergence is next detected");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u8) -> u64 {
        u64::from(number)
    }

    fn digests(said: &[(u8, &str)]) -> BTreeMap<u64, Digest> {
        said.iter().map(|(number, state)| (peer(*number), Digest::of(state.as_bytes()))).collect()
    }

    #[test]
    fn f11_divergence_verdict_requires_majority_of_voters() {
        let odd =
            |peers: &[u8]| ConsistencyVerdict::Diverged(peers.iter().copied().map(peer).collect());
        for (voters, said, verdict) in [
            (3, vec![(1, "a"), (2, "a"), (3, "a")], ConsistencyVerdict::Equal),
            (3, vec![(1, "a")], ConsistencyVerdict::Equal),
            (3, vec![(1, "b"), (2, "a"), (3, "a")], odd(&[1])),
            (3, vec![(1, "a"), (2, "b"), (3, "a")], odd(&[2])),
            (3, vec![(1, "a"), (2, "b")], ConsistencyVerdict::NoMajority),
            (3, vec![(1, "a"), (2, "b"), (3, "c")], ConsistencyVerdict::NoMajority),
            (2, vec![(1, "a"), (2, "b")], ConsistencyVerdict::NoMajority),
            // Peers 4 and 5 are learners: they are checked, but have no vote.
            (3, vec![(1, "a"), (2, "a"), (3, "a"), (4, "b"), (5, "b")], odd(&[4, 5])),
            (3, vec![(1, "a"), (2, "b"), (4, "b"), (5, "b")], ConsistencyVerdict::NoMajority),
            (5, vec![(1, "b"), (2, "b"), (3, "a"), (4, "a"), (5, "a")], odd(&[1, 2])),
        ] {
            let voters: Vec<u64> = (1..=voters).map(peer).collect();
            assert_eq!(compare_digests(&voters, &digests(&said)), verdict, "{voters:?}: {said:?}");
        }
    }
}
