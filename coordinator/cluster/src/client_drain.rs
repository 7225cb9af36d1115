//! Drains clients from a coordinator that cannot reach a leader, so that they fail over to another.
//!
//! Agents and most users know all of the cluster's addresses, but stay with any coordinator that
//! responds. A partitioned or removed coordinator still responds but cannot serve them, so nodes
//! would be marked lost and users would wait. Clients that know or can reach no other coordinator
//! are still served, because they may want a stale read.

use std::time::Duration;

use runyard_transport::ListenerControl;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::Reachability::{Reachable, Unreachable};
use crate::raft_transport::PeerTransport;
use crate::router::LeaderInfo;

/// How long to be without a leader before draining. Elections finish sooner.
const DRAIN_DELAY: Duration = Duration::from_secs(3);
/// How often to probe the leader while drained, since no forwarded requests reveal that it has
/// recovered.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Admits roaming clients, which know several coordinators, only while a leader is reachable, and
/// until this peer has left the cluster.
///
/// Knowing the leader is not enough. A peer whose clock is off by years still hears the leader on
/// existing connections, but cannot open new ones, because every certificate looks expired or not
/// yet valid.
pub async fn run(
    listener: ListenerControl,
    leaders: watch::Receiver<LeaderInfo>,
    transport: PeerTransport,
    stop: CancellationToken,
) {
    let set_serving = |should_serve| listener.set_serve_roaming_clients(should_serve);
    let probe_leader = |leader| {
        let transport = transport.clone();
        async move { transport.is_responsive(leader).await }
    };

    tokio::select! {
        // Cancel-safe: admission is set again below, or the listener is stopping too.
        () = follow_reachability(set_serving, leaders, transport.silent_leader(), probe_leader) => {}
        () = stop.cancelled() => {}
        () = transport.removal_signal().cancelled() => listener.set_serve_roaming_clients(false),
    }
}

/// Calls `set_serving` as the leader becomes unreachable or reachable. `silent_leader` holds the
/// leader's ID if it did not answer the last forwarded request. `probe_leader` probes a leader with
/// this peer's own request.
async fn follow_reachability<F: Future<Output = bool>>(
    set_serving: impl Fn(bool),
    mut leaders: watch::Receiver<LeaderInfo>,
    silent_leader: &watch::Sender<Option<u64>>,
    probe_leader: impl Fn(u64) -> F,
) {
    let mut silence_changes = silent_leader.subscribe();
    // An error means that consensus has stopped.
    while wait_for_leader(&mut leaders, &mut silence_changes, Unreachable).await.is_ok() {
        if timeout(DRAIN_DELAY, wait_for_leader(&mut leaders, &mut silence_changes, Reachable))
            .await
            .is_ok()
        {
            continue;
        }

        let mut is_serving = true;
        loop {
            // A forwarded request may have failed because of its client. Only a failed probe shows
            // that the leader is unreachable.
            let leader = leaders.borrow().peer;
            if let Some(leader) = leader
                && probe_leader(leader).await
            {
                silent_leader
                    .send_if_modified(|peer| peer.take_if(|peer| *peer == leader).is_some());
            } else if is_serving {
                is_serving = false;
                set_serving(false);
            }

            let recovery = wait_for_leader(&mut leaders, &mut silence_changes, Reachable);
            match timeout(RETRY_INTERVAL, recovery).await {
                Ok(Ok(())) => break,
                Ok(Err(_)) => return,
                Err(_) => {}
            }
        }
        if !is_serving {
            set_serving(true);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reachability {
    Reachable,
    Unreachable,
}

/// Waits until the leader's reachability is `expected`.
async fn wait_for_leader(
    leaders: &mut watch::Receiver<LeaderInfo>,
    silent_leader: &mut watch::Receiver<Option<u64>>,
    expected: Reachability,
) -> Result<(), watch::error::RecvError> {
    loop {
        let leader = leaders.borrow_and_update().peer;
        let is_silent = silent_leader.borrow_and_update().is_some_and(|peer| Some(peer) == leader);
        let reachability = if leader.is_none() || is_silent { Unreachable } else { Reachable };
        if reachability == expected {
            return Ok(());
        }

        // Cancel-safe: both branches only watch a value.
        tokio::select! {
            changed = leaders.changed() => changed?,
            changed = silent_leader.changed() => changed?,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn unresponsive_leader_counts_as_no_leader_until_another_is_elected() {
        let leader = |peer| LeaderInfo { term: 1, peer, is_local: false };
        let (leaders, mut led) = watch::channel(leader(Some(1)));
        let (silent, mut heard) = watch::channel(None);
        wait_for_leader(&mut led, &mut heard, Reachable).await.expect("it is served");
        silent.send_replace(Some(1));
        wait_for_leader(&mut led, &mut heard, Unreachable).await.expect("it is cut off");
        leaders.send_replace(leader(Some(2)));
        wait_for_leader(&mut led, &mut heard, Reachable).await.expect("another leads");
        leaders.send_replace(leader(None));
        wait_for_leader(&mut led, &mut heard, Unreachable).await.expect("nobody leads");
    }

    /// Simulates a failed forwarded request, and returns whether clients are still served after the
    /// leader is probed.
    async fn is_served_after_failed_forward(does_answer: bool) -> bool {
        let (_leaders, led) =
            watch::channel(LeaderInfo { term: 1, peer: Some(1), is_local: false });
        let (silent, (served, mut admitted)) = (watch::Sender::new(Some(1)), watch::channel(true));
        let mut silent_rx = silent.subscribe();
        let admit = |are_served| {
            served.send_replace(are_served);
        };
        tokio::select! {
            () = follow_reachability(admit, led, &silent, |_| ready(does_answer)) => panic!("consensus lives"),
            _ = silent_rx.wait_for(Option::is_none) => {}
            _ = admitted.changed() => {}
        }
        *served.borrow()
    }

    #[tokio::test]
    async fn failed_forward_drains_clients_only_if_leader_is_unresponsive() {
        let are_served = tokio::join!(
            is_served_after_failed_forward(true),
            is_served_after_failed_forward(false)
        );
        assert_eq!(are_served, (true, false));
    }
}
