//! Runs a controller's slow steps side by side, and starts new ones while others are in progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt as _};
use runyard_leader::requeue::Requeue;
use runyard_replication::{ReplicatedState, StateView};
use runyard_state::State;
use runyard_types::ProjectName;
use tokio::sync::watch;

use crate::RETRY_INTERVAL;

/// Minimum interval between checks for new steps while one is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a step keeps its slot. A gate's search for the test can take hours.
const SLOT_TIME_MAX: Duration = Duration::from_secs(300);

/// Runs `step` for each key that is `due`, until none is in progress. `slots` steps run at once, and
/// one more if its project has no other.
pub(crate) async fn run<K: Clone + Ord, F: Future<Output = Requeue>>(
    replicated: &ReplicatedState,
    slots: usize,
    due: impl Fn(&State) -> Vec<(ProjectName, K)>,
    step: impl Fn(Arc<StateView>, (ProjectName, K)) -> F,
) -> Requeue {
    let mut changes = replicated.watch();
    let mut view = replicated.local_view();
    let mut in_progress = BTreeMap::<(ProjectName, K), Instant>::new();
    let mut steps = FuturesUnordered::new();
    let mut waiting = due(&view.state);
    let mut requeue = Requeue::OnChange;

    loop {
        while let Some(key) = take_next(&mut waiting, &in_progress, slots) {
            in_progress.insert(key.clone(), Instant::now());
            let started = step(Arc::clone(&view), key.clone());
            steps.push(async move { (started.await, key) });
        }

        tokio::select! {
            // Cancel-safe: unfinished steps stay in the set, and the other branch consumes nothing.
            Some((step_requeue, key)) = steps.next() => {
                in_progress.remove(&key);
                if step_requeue != Requeue::OnChange {
                    requeue = step_requeue;
                }
            }
            // New steps may have appeared, or waiting ones may now be ready.
            () = wait_for_change(&mut changes), if !steps.is_empty() => {
                view = replicated.local_view();
                waiting = in_arrival_order(&waiting, due(&view.state));
                waiting.retain(|key| !in_progress.contains_key(key));
            }
            else => return requeue,
        }
    }
}

/// Returns `due` with the keys of `waiting` first, so that steps that are soon due again starve no other.
fn in_arrival_order<K: Ord>(waiting: &[K], mut due: Vec<K>) -> Vec<K> {
    let positions: BTreeMap<&K, usize> = waiting.iter().zip(0..).collect();
    due.sort_by_key(|key| positions.get(key).copied().unwrap_or(usize::MAX));
    due
}

/// Removes the step that may start now. The projects without a step in progress come first.
fn take_next<K>(
    waiting: &mut Vec<(ProjectName, K)>,
    in_progress: &BTreeMap<(ProjectName, K), Instant>,
    slots: usize,
) -> Option<(ProjectName, K)> {
    let holders = in_progress.iter().filter(|(_, start)| start.elapsed() < SLOT_TIME_MAX);
    let busy_projects = Vec::from_iter(holders.map(|((project, _), _)| project));

    let index = match waiting.iter().position(|(project, _)| !busy_projects.contains(&project)) {
        Some(index) if busy_projects.len() <= slots => index,
        None if busy_projects.len() < slots && !waiting.is_empty() => 0,
        _ => return None,
    };
    Some(waiting.remove(index))
}

/// Sleeps briefly, then waits for a state change.
async fn wait_for_change(changes: &mut watch::Receiver<u64>) {
    tokio::time::sleep(POLL_INTERVAL).await;
    // Use a timeout, because some steps need rechecking even if nothing changes.
    let _ = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_that_is_due_again_goes_behind_those_that_wait() {
        assert_eq!(in_arrival_order(&[4, 9, 3], vec![1, 2, 3, 4]), [4, 3, 1, 2]);
    }

    #[test]
    fn project_that_fills_the_slots_does_not_hold_up_another() {
        let key = |project: &str, number: u32| (ProjectName::new(project).expect("a name"), number);
        let mut waiting = vec![key("big", 1), key("big", 2), key("big", 3)];
        let mut in_progress = BTreeMap::new();
        for (arrivals, expected) in [
            (vec![], vec![key("big", 1), key("big", 2)]),
            (vec![key("lab", 1), key("lab", 2), key("web", 1)], vec![key("lab", 1)]),
        ] {
            waiting.extend(arrivals);
            let mut started = Vec::new();
            while let Some(next) = take_next(&mut waiting, &in_progress, 2) {
                in_progress.insert(next.clone(), Instant::now());
                started.push(next);
            }
            assert_eq!(started, expected);
        }

        in_progress.remove(&key("big", 1));
        assert_eq!(take_next(&mut waiting, &in_progress, 2), Some(key("web", 1)));
    }
}
