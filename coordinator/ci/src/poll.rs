//! Runs one polling loop per repository.
//!
//! A poll compares the remote with the replicated state, so it does not matter what prompted it or
//! how often it is repeated.

mod baseline;
mod blocked;
mod data_triggers;
mod delays;
mod files;
mod firing;
pub(crate) mod manual;
mod merge_queue;
mod merges;
mod pass;
mod pull_base;
mod pull_requests;
mod pull_reruns;
mod pull_start;
mod pushes;
mod ref_names;
mod release_scopes;
mod run_requests;
mod schedules;
mod snapshot;
mod submit;
mod unreleased;
mod warnings;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use runyard_state::entity::RepositoryRef;
use runyard_support::wall_ms;
use runyard_transport::task::{self, blocking};
use runyard_types::TimestampMs;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use self::pass::{Poll, PollCache};
use crate::context::CiContext;
use crate::repositories::problem::Problem;

/// Minimum time between the starts of two polls of a repository, however many webhooks arrive.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Minimum time between two comparisons of the loops with the state, which changes often.
const SUPERVISE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A running polling loop. Dropping it stops the loop and its git processes.
struct Poller {
    /// Tells a repository from an earlier one of the same name.
    added_at: TimestampMs,
    task: JoinHandle<()>,
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Starts and stops the loops as repositories are added and removed.
pub(crate) async fn run(ctx: CiContext, stop: CancellationToken) {
    let mut pollers: BTreeMap<RepositoryRef, Poller> = BTreeMap::new();
    let mut changes = ctx.replicated.watch();
    let mut is_first_pass = true;

    loop {
        changes.mark_unchanged();
        let repositories = ctx.replicated.local_view().state.ci.repositories.clone();
        let previous_count = pollers.len();
        pollers.retain(|key, poller| {
            let current = repositories.get(key);
            if current.is_none() {
                ctx.repositories.forget(key);
            }
            current.is_some_and(|repository| repository.added_at == poller.added_at)
        });
        if std::mem::take(&mut is_first_pass) || pollers.len() < previous_count {
            remove_unused_mirrors(&ctx).await;
        }

        for (key, repository) in &repositories {
            pollers.entry(key.clone()).or_insert_with(|| Poller {
                added_at: repository.added_at,
                task: task::spawn("poll", poll_loop(ctx.clone(), key.clone())),
            });
        }

        let changed = async {
            sleep(SUPERVISE_INTERVAL_MIN).await;
            changes.changed().await
        };
        if !matches!(stop.run_until_cancelled(changed).await, Some(Ok(()))) {
            return;
        }
    }
}

/// Polls a repository at its interval, when a schedule fires, and on request.
async fn poll_loop(ctx: CiContext, key: RepositoryRef) {
    let status = ctx.repositories.status_channel(&key);
    let mut requests = status.subscribe();
    let mut cache = PollCache::default();

    loop {
        let turn = ctx.repositories.take_turn(&key).await;
        let started_at = Instant::now();
        let requested = status.borrow().polls_requested;
        let current = ctx.replicated.local_view().state.ci.repositories.get(&key).cloned();
        let Some(repository) = current else { return };

        let mut wait = Duration::from_millis(repository.settings.poll_interval.0);
        if !repository.paused {
            let poll = Box::pin(Poll::run(&ctx, repository, &mut cache));
            let problems = AssertUnwindSafe(poll).catch_unwind().await.unwrap_or_else(|panic| {
                vec![Problem::transient(format!(
                    "the poll panicked: {}",
                    task::panic_text(&*panic)
                ))]
            });

            for problem in problems.iter().filter(|new| !status.borrow().problems.contains(new)) {
                let (project, repository) = (key.0.as_str(), key.1.as_str());
                tracing::warn!(project, repository, error = problem.error, "failed to poll");
            }
            status.send_modify(|status| {
                status.polled_ms = wall_ms();
                status.problems = problems;
                status.poll_requests_served = requested;
            });
            if let Some(next_schedule_ms) = cache.next_firing_ms {
                wait = wait.min(Duration::from_millis(next_schedule_ms.saturating_sub(wall_ms())));
            }
        }
        drop(turn);

        tokio::select! {
            // Both branches are cancel-safe.
            () = sleep(wait) => {}
            _ = requests.wait_for(|status| status.polls_requested > requested) => {}
        }
        sleep_until(started_at + POLL_INTERVAL_MIN).await;
    }
}

/// Deletes the mirrors of repositories that were removed, also while another coordinator led.
async fn remove_unused_mirrors(ctx: &CiContext) {
    let dir = ctx.repository_access.mirrors_dir();
    let view = ctx.replicated.local_view();
    let remove = move || {
        let list = |dir| fs_err::read_dir(dir).into_iter().flatten().flatten();
        for mirror in list(dir.clone()).flat_map(|project| list(project.path())) {
            let path = mirror.path();
            let mut connected = view.state.ci.repositories.keys();
            if !connected
                .any(|(project, name)| path == dir.join(project.as_str()).join(name.as_str()))
                && let Err(error) = fs_err::remove_dir_all(&path)
            {
                tracing::warn!(%error, "failed to delete the mirror of a removed repository");
            }
        }
    };

    // A failure costs only disk space.
    let _ = blocking(remove).await;
}
