//! The peer handshake: decides from its hello whether a coordinator may take part in this cluster.

use runyard_consensus::RaftStatus;
use runyard_proto::peer::Envelope;
use runyard_state::entity::ReleaseVersion;
use runyard_support::VERSION;
use serde::{Deserialize, Serialize};

/// This peer's identity, as sent to other peers.
#[derive(Debug, Clone)]
pub struct LocalPeer {
    pub cluster_id: u128,
    /// Raised by every restore or recovery of the cluster.
    pub generation: u64,
    pub peer: u64,
    /// The `host:port` at which other peers reach it.
    pub address: String,
}

/// A peer's durable progress when it was last heard from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct PeerProgress {
    pub(crate) start_count: u64,
    pub(crate) term: u64,
    /// Highest log index that is both committed and durable on that peer. In a hello, it is the
    /// highest durable index, committed or not.
    #[serde(rename = "kept_index")]
    pub(crate) committed_index: u64,
}

impl From<&RaftStatus> for PeerProgress {
    /// Takes only durable values, so that a power cut cannot undo the progress that this peer has
    /// reported.
    fn from(status: &RaftStatus) -> Self {
        Self {
            start_count: status.identity.incarnation,
            term: status.durable_term,
            committed_index: status.last_durable,
        }
    }
}

/// The reason why a peer's hello is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerHandshakeError {
    #[error("the stream did not begin with a hello message")]
    NoHello,
    #[error(
        "the hello is from peer {claimed:016x}, but the certificate belongs to {certified:016x}"
    )]
    WrongSender { claimed: u64, certified: u64 },
    #[error("the hello is for peer {to:016x}, but this is {expected:016x}; check the addresses")]
    WrongRecipient { to: u64, expected: u64 },
    #[error("the hello is from cluster {claimed:032x}, but this is cluster {expected:032x}")]
    WrongCluster { claimed: u128, expected: u128 },
    #[error(
        "peer {peer:016x} is at generation {claimed}, but this cluster is at {expected}: one of them has been \
         restored; rejoin the peer with the older generation"
    )]
    WrongGeneration { peer: u64, claimed: u64, expected: u64 },
    #[error("peer {peer:016x} was permanently removed from the cluster")]
    Removed { peer: u64 },
    #[error(
        "peer {peer:016x} runs runyard {release}, and runyard {VERSION} works only with coordinators of {} or \
         later; upgrade all coordinators together",
        ReleaseVersion::OLDEST_SUPPORTED
    )]
    TooOld { peer: u64, release: ReleaseVersion },
    #[error(
        "peer {peer:016x} is behind its previously reported progress (was start {}, term {}, index {}; now \
         start {}, term {}, index {}): its disk was rolled back to an older state, so it can neither vote \
         nor lead. Replace it with `runyard cluster replace {peer:016x}`",
        before.start_count, before.term, before.committed_index, now.start_count, now.term, now.committed_index
    )]
    Behind { peer: u64, before: PeerProgress, now: PeerProgress },
}

impl LocalPeer {
    /// Builds the hello message for peer `to`.
    pub(crate) fn hello_message(&self, to: u64, progress: PeerProgress) -> Envelope {
        let PeerProgress { start_count, term, committed_index: durable_index } = progress;
        Envelope {
            group: self.cluster_id.to_be_bytes().to_vec().into(),
            generation: self.generation,
            from: self.peer,
            to,
            start_count,
            term,
            durable_index,
            address: self.address.clone(),
            ..Envelope::default()
        }
    }

    /// Validates a hello received with the certificate of peer `certified`. `before` is that peer's
    /// last known progress. Returns the progress to record.
    ///
    /// A peer opens two streams, each with a hello: the first for heartbeats, the second for log entries.
    pub(crate) fn validate_hello(
        &self,
        hello: &Envelope,
        certified: u64,
        before: Option<PeerProgress>,
        is_removed: bool,
    ) -> Result<PeerProgress, PeerHandshakeError> {
        let cluster_id: [u8; 16] =
            hello.group.as_ref().try_into().map_err(|_| PeerHandshakeError::NoHello)?;
        let claimed = u128::from_be_bytes(cluster_id);
        if claimed != self.cluster_id {
            return Err(PeerHandshakeError::WrongCluster { claimed, expected: self.cluster_id });
        }
        if hello.from != certified {
            return Err(PeerHandshakeError::WrongSender { claimed: hello.from, certified });
        }

        // Check the generation before the addressee: a restored cluster has a different peer at the
        // old address.
        if hello.generation != self.generation {
            return Err(PeerHandshakeError::WrongGeneration {
                peer: certified,
                claimed: hello.generation,
                expected: self.generation,
            });
        }
        if hello.to != self.peer {
            return Err(PeerHandshakeError::WrongRecipient { to: hello.to, expected: self.peer });
        }
        if is_removed {
            return Err(PeerHandshakeError::Removed { peer: certified });
        }

        let now = PeerProgress {
            start_count: hello.start_count,
            term: hello.term,
            committed_index: hello.durable_index,
        };
        match before {
            // The first stream's hello has already been validated. The two hellos can arrive in
            // either order, so this one may be older.
            Some(before) if hello.is_second && now.start_count == before.start_count => Ok(before),
            Some(before)
                if now.start_count < before.start_count
                    || now.term < before.term
                    || now.committed_index < before.committed_index =>
            {
                Err(PeerHandshakeError::Behind { peer: certified, before, now })
            }
            // Do not record the hello's index: entries that are durable but uncommitted may still
            // be truncated.
            before => {
                let committed_index = before.map_or(0, |before| before.committed_index);
                // The second stream's hello may arrive first, with a higher term than the first
                // stream's.
                let term =
                    if hello.is_second { before.map_or(0, |before| before.term) } else { now.term };
                Ok(PeerProgress { committed_index, term, ..now })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_consensus::{PeerId, PeerIdentity};

    use super::*;
    use crate::testing::TestPeer;

    fn own(peer: u64) -> LocalPeer {
        LocalPeer { cluster_id: 77, generation: 2, peer, address: "a:7444".into() }
    }

    #[test]
    fn f6_handshake_rejects_peer_with_rolled_back_disk() {
        let (one, two) = (own(1), own(2));
        let before = PeerProgress { start_count: 3, term: 9, committed_index: 500 };
        let judge = |start, term, durable| {
            let now = PeerProgress { start_count: start, term, committed_index: durable };
            one.validate_hello(&two.hello_message(1, now), 2, Some(before), false)
        };
        assert_eq!(
            judge(4, 9, 500),
            Ok(PeerProgress { start_count: 4, term: 9, committed_index: 500 })
        );
        assert_eq!(
            judge(3, 10, 800),
            Ok(PeerProgress { start_count: 3, term: 10, committed_index: 500 })
        );
        for (start, term, durable) in [(2, 9, 500), (4, 8, 500), (4, 9, 499)] {
            let refused = judge(start, term, durable).expect_err("it is behind");
            assert!(refused.to_string().contains("rolled back to an older state"), "{refused}");
        }
    }

    #[test]
    fn f16_second_stream_handshake_may_report_older_progress_than_first() {
        let (one, two) = (own(1), own(2));
        let before = PeerProgress { start_count: 3, term: 9, committed_index: 500 };
        let judge = |start| {
            let hello = two.hello_message(
                1,
                PeerProgress { start_count: start, term: 8, committed_index: 400 },
            );
            one.validate_hello(&Envelope { is_second: true, ..hello }, 2, Some(before), false)
        };
        assert_eq!(judge(3), Ok(before));
        // With a different start count, no first stream has been validated.
        for start in [2, 4] {
            assert!(
                matches!(judge(start), Err(PeerHandshakeError::Behind { .. })),
                "start {start}"
            );
        }
    }

    #[tokio::test]
    async fn f1_power_loss_is_not_mistaken_for_disk_rollback() {
        let (ctx, _dir) = TestPeer::without_leader(vec![PeerId(1), PeerId(2)]).await;
        let durable_status = ctx.replicated.raft_status();
        // The peer learns of a new term, sends a hello, and loses power before the term is on disk.
        let status = RaftStatus { term: durable_status.term + 1, ..durable_status.clone() };
        let (one, two) = (own(1), own(2));
        let claimed = two.hello_message(1, PeerProgress::from(&status));
        let before = one.validate_hello(&claimed, 2, None, false).expect("a peer");
        let identity = PeerIdentity {
            incarnation: durable_status.identity.incarnation + 1,
            ..durable_status.identity
        };
        let back = RaftStatus { identity, ..status };
        let back = RaftStatus { term: durable_status.term, ..back };
        one.validate_hello(
            &two.hello_message(1, PeerProgress::from(&back)),
            2,
            Some(before),
            false,
        )
        .expect("it is as before");
    }

    #[test]
    fn invalid_peer_handshakes_are_rejected_with_specific_errors() {
        let (one, two) = (own(1), own(2));
        let now = PeerProgress { start_count: 1, term: 1, committed_index: 1 };
        let hello = two.hello_message(1, now);
        assert!(one.validate_hello(&hello, 2, None, false).is_ok());
        let refused = |hello: &Envelope, certified, removed| {
            one.validate_hello(hello, certified, None, removed).expect_err("refused")
        };
        assert_eq!(refused(&Envelope::default(), 2, false), PeerHandshakeError::NoHello);
        assert!(matches!(refused(&hello, 3, false), PeerHandshakeError::WrongSender { .. }));
        assert!(matches!(
            refused(&two.hello_message(5, now), 2, false),
            PeerHandshakeError::WrongRecipient { .. }
        ));
        assert!(matches!(refused(&hello, 2, true), PeerHandshakeError::Removed { peer: 2 }));
        let other = LocalPeer { cluster_id: 78, ..own(2) }.hello_message(1, now);
        assert!(matches!(refused(&other, 2, false), PeerHandshakeError::WrongCluster { .. }));
        for generation in [1, 3] {
            // A peer from before a restore addresses the peer that used to be there.
            let other = LocalPeer { generation, ..own(2) }.hello_message(9, now);
            let refused = refused(&other, 2, false);
            assert!(
                matches!(refused, PeerHandshakeError::WrongGeneration { peer: 2, .. }),
                "{refused}"
            );
        }
    }
}
