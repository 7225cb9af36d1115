//! Downloads the inputs of waiting tasks into the cache, one tree at a time.
//!
//! A cache in steady use is full, so files that were not used recently count as free space.
//! An interrupted prefetch leaves its bytes in the cache, and a failed one affects no task.

use std::sync::Arc;
use std::time::Duration;

use runyard_proto::agent::{Input, PrefetchTree};
use runyard_types::ProjectName;

use crate::worker::{WorkerContext, prefetch_input};

/// How long a tree must be due before its download begins. The leader sends a new list just before
/// the workers that it placed in the same pass, which would interrupt the download at once.
const START_DELAY: Duration = Duration::from_millis(250);

/// Prefetches what the leader lists, until the agent stops.
pub(crate) async fn run(ctx: Arc<WorkerContext>) {
    let queue = &ctx.client.prefetches;
    loop {
        let tree = queue.next().await;
        // Cancel-safe: a dropped download stops its transfer, and the other branch only observes.
        let result = tokio::select! {
            result = download(&ctx, tree.clone()) => result,
            () = queue.changed_from(Some(&tree)) => continue,
        };

        match &result {
            Ok(true) => tracing::info!(root = tree.root, "prefetched an input"),
            Ok(false) => tracing::debug!(root = tree.root, "no cache space to prefetch an input"),
            Err(error) => tracing::info!(root = tree.root, error, "failed to prefetch an input"),
        }
        queue.finish(tree);
    }
}

/// Returns `false` if the tree does not fit into the cache.
async fn download(ctx: &Arc<WorkerContext>, tree: PrefetchTree) -> Result<bool, String> {
    tokio::time::sleep(START_DELAY).await;
    let PrefetchTree { project, root, include } = tree;
    let project = project.parse::<ProjectName>().map_err(|error| error.to_string())?;
    let input = Input { name: root.clone(), root, include, ..Input::default() };

    let cancel = ctx.tasks.stop.child_token();
    let _cancel_on_drop = cancel.clone().drop_guard();
    let fetch = {
        let ctx = ctx.clone();
        move || async move { prefetch_input(&ctx, &project, &input).await }
    };
    let fetched = ctx.client.transfers.run_data_transfer(&cancel, fetch).await;
    fetched.map_err(|error| error.to_string())?.map_err(|fault| fault.reason)
}
