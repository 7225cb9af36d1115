//! Makes the leader's garbage collection wait while any coordinator stores a backup. It would
//! otherwise miss that backup when it lists the blobs to keep.

use std::time::Duration;

use futures::{FutureExt as _, Stream, StreamExt as _};
use runyard_blobs::store::CollectionGuard;
use runyard_proto::peer::{CollectionHeld, HoldCollectionRequest};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, Streaming};

use crate::context::ClusterContext;

/// Timeout for the leader's answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the leader grants a hold to another coordinator, which may have hung.
const GRANT_DURATION: Duration = Duration::from_secs(600);
/// How long the other coordinator relies on a granted hold.
const RELIABLE_DURATION: Duration = Duration::from_secs(500);

/// A hold on collection, which ends when it is dropped or the leader changes.
#[derive(Debug)]
pub struct CollectionHold {
    term: u64,
    grantor: HoldGrantor,
}

#[derive(Debug)]
enum HoldGrantor {
    Local { _guard: CollectionGuard },
    Leader { stream: Box<Streaming<CollectionHeld>>, requested_at: Instant },
}

impl CollectionHold {
    /// Takes a hold. The backup's state must be read afterwards.
    pub async fn acquire(ctx: &ClusterContext) -> Result<Self, Status> {
        let leader = ctx.replicated.raft_status().leader.map(|leader| leader.0);
        let (Some(transport), Some(leader)) =
            (&ctx.peer_transport, leader.filter(|id| *id != ctx.identity.peer_id))
        else {
            return Self::acquire_locally(ctx).await;
        };

        let requested_at = Instant::now();
        let request = async {
            let response =
                transport.client(leader)?.hold_collection(HoldCollectionRequest {}).await;
            let mut stream = Box::new(response?.into_inner());
            let confirmation = stream.message().await?.ok_or_else(hold_ended_error)?;
            Ok(Self {
                term: confirmation.term,
                grantor: HoldGrantor::Leader { stream, requested_at },
            })
        };
        let timed_out = |_| Err(Status::unavailable("the leader does not respond"));
        timeout(RESPONSE_TIMEOUT, request).await.unwrap_or_else(timed_out)
    }

    async fn acquire_locally(ctx: &ClusterContext) -> Result<Self, Status> {
        let term = ctx.replicated.raft_status().term;
        let _guard = ctx.store.hold_collection().await;

        // A blob store migration first stops writing, then waits for all holds. Checking after the hold
        // is taken ensures that either the migration waits for it, or this check fails.
        if ctx.store.is_writer() {
            Ok(Self { term, grantor: HoldGrantor::Local { _guard } })
        } else {
            Err(Status::unavailable("no coordinator can write to the blob store at the moment"))
        }
    }

    /// Ends the hold. Fails unless it has lasted until now.
    pub async fn release(mut self, ctx: &ClusterContext) -> Result<(), Status> {
        ctx.replicated
            .linearizable_view()
            .await
            .map_err(runyard_requests::grpc_status::proposal_status)?;
        let is_open = match &mut self.grantor {
            HoldGrantor::Local { .. } => true,
            HoldGrantor::Leader { stream, requested_at } => {
                requested_at.elapsed() < RELIABLE_DURATION
                    && stream.message().now_or_never().is_none()
            }
        };
        if is_open && ctx.replicated.raft_status().term == self.term {
            Ok(())
        } else {
            Err(hold_ended_error())
        }
    }
}

fn hold_ended_error() -> Status {
    Status::unavailable("the leader changed or stopped waiting for the backup")
}

/// Grants a hold to another coordinator, until the stream is dropped.
pub(crate) async fn grant(
    ctx: &ClusterContext,
) -> Result<impl Stream<Item = Result<CollectionHeld, Status>> + use<>, Status> {
    let hold = CollectionHold::acquire_locally(ctx).await?;
    let confirmation = futures::stream::iter([Ok(CollectionHeld { term: hold.term })]);
    Ok(confirmation.chain(futures::stream::once(async move {
        sleep(GRANT_DURATION).await;
        drop(hold);
        Err(hold_ended_error())
    })))
}
