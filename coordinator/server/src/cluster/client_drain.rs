//! Callers go where they can be served.
//!
//! Agents and most users know all addresses of the group, but stay with a coordinator that answers. One that is cut off from
//! the others, or was removed, answers and can do nothing for them: nodes would be taken for lost, and users would wait.
//! Whoever knows no other one, or finds none, is answered all the same: an old state may be what he wants.

use std::time::Duration;

use runyard_transport::ListenerControl;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::raft_transport::PeerTransport;
use super::router::LeaderInfo;

/// Elections are over sooner.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Who serves nobody does not learn by their calls that the leader answers again: so often he asks by himself.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Serves them while there is a leader who answers, until this peer has `left` the group. One whose clock is years off hears
/// the leader by connections of before, and can make none: each certificate is over for it, or not good yet.
pub(crate) async fn run(
    door: ListenerControl,
    leaders: watch::Receiver<LeaderInfo>,
    links: PeerTransport,
    stop: CancellationToken,
) {
    let admit = |are_served| door.admit_roaming(are_served);
    let answers = |leader| {
        let links = links.clone();
        async move { links.answers(leader).await }
    };
    tokio::select! {
        // Cancel-safe: what is admitted is said anew below, or the listener ends as well.
        () = follow(admit, leaders, links.silent(), answers) => {}
        () = stop.cancelled() => {}
        () = links.left().cancelled() => door.admit_roaming(false),
    }
}

/// `answers` makes a call of this peer's own to a leader.
async fn follow<F: Future<Output = bool>>(
    admit: impl Fn(bool),
    mut leaders: watch::Receiver<LeaderInfo>,
    silent: &watch::Sender<Option<u64>>,
    answers: impl Fn(u64) -> F,
) {
    let mut heard = silent.subscribe();
    // An error is that consensus has stopped.
    while until(&mut leaders, &mut heard, true).await.is_ok() {
        if timeout(TIMEOUT, until(&mut leaders, &mut heard, false)).await.is_ok() {
            continue;
        }
        let mut is_served = true;
        loop {
            // Whoever made a call may have broken it. Only a leader that takes none of this peer's own is silent.
            let leader = leaders.borrow().peer;
            if let Some(leader) = leader
                && answers(leader).await
            {
                silent.send_if_modified(|last| last.take_if(|last| *last == leader).is_some());
            } else if is_served {
                is_served = false;
                admit(false);
            }
            match timeout(RETRY_INTERVAL, until(&mut leaders, &mut heard, false)).await {
                Ok(Ok(())) => break,
                Ok(Err(_)) => return,
                Err(_) => {}
            }
        }
        if !is_served {
            admit(true);
        }
    }
}

/// Until this peer is cut off from whoever leads, or is not.
async fn until(
    leaders: &mut watch::Receiver<LeaderInfo>,
    silent: &mut watch::Receiver<Option<u64>>,
    cut: bool,
) -> Result<(), watch::error::RecvError> {
    loop {
        let leader = leaders.borrow_and_update().peer;
        let is_silent = silent.borrow_and_update().is_some_and(|silent| Some(silent) == leader);
        if (leader.is_none() || is_silent) == cut {
            return Ok(());
        }
        // Cancel-safe: both observe a value.
        tokio::select! {
            changed = leaders.changed() => changed?,
            changed = silent.changed() => changed?,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn a_leader_that_answers_nobody_is_as_good_as_none_until_another_leads() {
        let leader = |peer| LeaderInfo { term: 1, peer, is_own: false };
        let (leaders, mut led) = watch::channel(leader(Some(1)));
        let (silent, mut heard) = watch::channel(None);
        until(&mut led, &mut heard, false).await.expect("it is served");
        silent.send_replace(Some(1));
        until(&mut led, &mut heard, true).await.expect("it is cut off");
        leaders.send_replace(leader(Some(2)));
        until(&mut led, &mut heard, false).await.expect("another leads");
        leaders.send_replace(leader(None));
        until(&mut led, &mut heard, true).await.expect("nobody leads");
    }

    /// Has a call break that was handed on, and tells whether callers are served by the time that this has been looked into.
    async fn is_served_after_a_broken_call(does_answer: bool) -> bool {
        let (_leaders, led) = watch::channel(LeaderInfo { term: 1, peer: Some(1), is_own: false });
        let (silent, (served, mut admitted)) = (watch::Sender::new(Some(1)), watch::channel(true));
        let mut heard = silent.subscribe();
        let admit = |are_served| {
            served.send_replace(are_served);
        };
        tokio::select! {
            () = follow(admit, led, &silent, |_| ready(does_answer)) => panic!("consensus lives"),
            _ = heard.wait_for(Option::is_none) => {}
            _ = admitted.changed() => {}
        }
        *served.borrow()
    }

    #[tokio::test]
    async fn a_call_that_broke_costs_nobody_a_leader_that_answers() {
        assert!(is_served_after_a_broken_call(true).await);
        assert!(!is_served_after_a_broken_call(false).await);
    }
}
