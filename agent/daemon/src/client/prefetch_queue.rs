//! The trees to download for waiting tasks, and the workers whose downloads go first.

use std::time::Duration;

use runyard_proto::agent::PrefetchTree;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long until a tree is tried again. For a cached tree, that counts as a use and delays eviction.
const RETRY_INTERVAL: Duration = Duration::from_secs(120);

/// Says which tree the node should be prefetching.
#[derive(Debug)]
pub(crate) struct PrefetchQueue(watch::Sender<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    /// The leader's list, most urgent first.
    trees: Vec<PrefetchTree>,
    /// The listed trees that were tried, each with the time of its retry.
    tried: Vec<(PrefetchTree, Instant)>,
    pauses: usize,
}

impl QueueState {
    fn current(&self) -> Option<&PrefetchTree> {
        let is_untried = |tree: &&PrefetchTree| self.tried.iter().all(|(tried, _)| tried != *tree);
        self.trees.iter().find(is_untried).filter(|_| self.pauses == 0)
    }
}

/// Keeps the node from prefetching until it is dropped.
#[derive(Debug)]
pub(crate) struct PrefetchPause<'a>(&'a PrefetchQueue);

impl Drop for PrefetchPause<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.pauses -= 1);
    }
}

impl PrefetchQueue {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(QueueState::default()))
    }

    pub(crate) fn replace(&self, trees: Vec<PrefetchTree>) {
        self.0.send_modify(|state| {
            state.tried.retain(|(tree, _)| trees.contains(tree));
            state.trees = trees;
        });
    }

    pub(crate) fn pause(&self) -> PrefetchPause<'_> {
        self.0.send_modify(|state| state.pauses += 1);
        PrefetchPause(self)
    }

    /// Waits until there is a tree to prefetch.
    pub(crate) async fn next(&self) -> PrefetchTree {
        loop {
            let current = self.0.borrow().current().cloned();
            if let Some(tree) = current {
                return tree;
            }

            let _ = tokio::time::timeout(RETRY_INTERVAL, self.changed_from(None)).await;
            let now = Instant::now();
            self.0.send_modify(|it| it.tried.retain(|(_, retry)| *retry > now));
        }
    }

    /// Waits until the tree to prefetch is no longer `tree`. Cancel-safe.
    pub(crate) async fn changed_from(&self, tree: Option<&PrefetchTree>) {
        // Cannot fail, since this queue owns the sender.
        let _ = self.0.subscribe().wait_for(|state| state.current() != tree).await;
    }

    pub(crate) fn finish(&self, tree: PrefetchTree) {
        let retry_at = Instant::now() + RETRY_INTERVAL;
        self.0.send_modify(|state| state.tried.push((tree, retry_at)));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn prefetch_stops_for_a_worker_or_a_withdrawal_but_not_for_a_longer_list() {
        let [a, b] = ["a", "b"].map(|it| PrefetchTree { root: it.into(), ..Default::default() });
        let queue = PrefetchQueue::new();
        let is_stopped =
            |tree: &PrefetchTree| queue.changed_from(Some(tree)).now_or_never().is_some();
        queue.replace(vec![a.clone()]);
        assert_eq!(queue.next().await, a);
        queue.replace(vec![a.clone(), b.clone()]);
        assert!(!is_stopped(&a));

        let pause = queue.pause();
        assert!(is_stopped(&a) && queue.next().now_or_never().is_none());
        drop(pause);
        assert_eq!(queue.next().await, a);

        queue.finish(a);
        assert_eq!(queue.next().await, b);
        queue.replace(Vec::new());
        assert!(is_stopped(&b));
    }
}
