//! Keeps the leader's collections from listing their roots while any coordinator stores a backup.

use std::time::Duration;

use futures::{FutureExt as _, Stream, StreamExt as _};
use runyard_blobs::store::CollectionGuard;
use runyard_proto::peer::{CollectionHeld, HoldCollectionRequest};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, Streaming};

use super::context::ClusterContext;

/// Timeout for the leader's answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How long the leader grants a hold to another coordinator, which may have hung.
const GRANTED: Duration = Duration::from_secs(600);
/// How long that coordinator relies on it.
const TRUSTED: Duration = Duration::from_secs(500);

/// A hold on collection, which ends when it is dropped or the leader changes.
#[derive(Debug)]
pub(crate) struct CollectionHold {
    term: u64,
    keeper: HoldKeeper,
}

#[derive(Debug)]
enum HoldKeeper {
    Own { _guard: CollectionGuard },
    Leader { stream: Box<Streaming<CollectionHeld>>, since: Instant },
}

impl CollectionHold {
    /// Takes a hold. The backup's state must be read afterwards.
    pub(crate) async fn take(ctx: &ClusterContext) -> Result<Self, Status> {
        let leader = ctx.replicated.status().leader.map(|leader| leader.0);
        let (Some(links), Some(leader)) = (&ctx.links, leader.filter(|id| *id != ctx.group.peer))
        else {
            return Self::take_here(ctx).await;
        };
        let since = Instant::now();
        let asked = async {
            let answer = links.client(leader)?.hold_collection(HoldCollectionRequest {}).await;
            let mut stream = Box::new(answer?.into_inner());
            let held = stream.message().await?.ok_or_else(ended)?;
            Ok(Self { term: held.term, keeper: HoldKeeper::Leader { stream, since } })
        };
        let silent = |_| Err(Status::unavailable("the leader does not respond"));
        timeout(ANSWER_MAX, asked).await.unwrap_or_else(silent)
    }

    async fn take_here(ctx: &ClusterContext) -> Result<Self, Status> {
        let (term, _guard) = (ctx.replicated.status().term, ctx.store.hold_collection().await);
        // A move first stops writing and then waits for the holds, so check in the opposite order.
        match ctx.store.is_writer() {
            true => Ok(Self { term, keeper: HoldKeeper::Own { _guard } }),
            false => {
                Err(Status::unavailable("no coordinator can write to the blob store at the moment"))
            }
        }
    }

    /// Ends the hold. Fails unless it has lasted until now.
    pub(crate) async fn release(mut self, ctx: &ClusterContext) -> Result<(), Status> {
        ctx.replicated.linearizable_view().await.map_err(crate::grpc_status::status)?;
        let is_open = match &mut self.keeper {
            HoldKeeper::Own { .. } => true,
            HoldKeeper::Leader { stream, since } => {
                since.elapsed() < TRUSTED && stream.message().now_or_never().is_none()
            }
        };
        if is_open && ctx.replicated.status().term == self.term { Ok(()) } else { Err(ended()) }
    }
}

fn ended() -> Status {
    Status::unavailable("the leader changed or stopped waiting for the backup")
}

/// Grants a hold to another coordinator, until the stream is dropped.
pub(super) async fn grant(
    ctx: &ClusterContext,
) -> Result<impl Stream<Item = Result<CollectionHeld, Status>> + use<>, Status> {
    let hold = CollectionHold::take_here(ctx).await?;
    let held = futures::stream::iter([Ok(CollectionHeld { term: hold.term })]);
    Ok(held.chain(futures::stream::once(async move {
        sleep(GRANTED).await;
        drop(hold);
        Err(ended())
    })))
}
