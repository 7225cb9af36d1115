//! Checks, while the coordinators are still serving, that they can use the target of a move.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use runyard_blobs::store::{BlobLocation, StoreFiles};
use runyard_datadir::blob_dir::{contains, parse_location, prepare};
use runyard_datadir::shared_blob_dir::connect;
use runyard_proto::peer::{CheckBlobsRequest, CheckedBlobs};
use runyard_support::error_chain;
use tokio::time::timeout;
use tonic::Status;

use super::blocking;
use crate::cluster::context::ClusterContext;

/// Timeout for another coordinator's probe of the target, which retries failed requests.
const PROBE_MAX: Duration = Duration::from_secs(120);
/// Timeout for asking another coordinator which store it uses.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Parses the target of a move.
pub(super) fn parse_target(text: &str) -> Result<BlobLocation, Status> {
    let to = text.parse::<BlobLocation>();
    let to = to.map_err(|error| Status::invalid_argument(error_chain(&error)))?;
    if to.folder().is_some_and(Path::is_relative) {
        return Err(Status::invalid_argument(format!(
            "`{text}` is not an absolute path; specify a directory on the coordinator's host, or \
             s3://BUCKET/PREFIX"
        )));
    }
    Ok(to)
}

/// Makes the checks that need no request to a bucket or another coordinator.
pub(super) async fn check_locally(ctx: &ClusterContext, to: &BlobLocation) -> Result<(), Status> {
    let from = ctx.store.location();
    if contains(from, to) {
        return Err(Status::invalid_argument(format!(
            "`{to}` is inside the current blob directory; specify a directory outside it"
        )));
    }
    if ctx.store.is_shared() && contains(to, from) {
        return Err(Status::invalid_argument(format!(
            "`{to}` contains the current blob store {from}; specify a location beside it"
        )));
    }
    let is_new_kind = ctx.store.is_shared() || to.folder().is_none();
    if is_new_kind && !ctx.replicated.local_view().state.supports_buckets_and_blob_moves() {
        return Err(Status::failed_precondition(format!(
            "the blobs can be moved from {from} to {to} only after the upgrade is finalized; when all \
             coordinators are upgraded, run `runyard cluster finalize`"
        )));
    }
    let (ctx, to) = (ctx.clone(), to.clone());
    let checked = blocking("check the new blob store", move || {
        // Otherwise a typo or an unmounted file server would result in a directory on a local disk.
        if let Some(above) = to.folder().and_then(Path::parent).filter(|above| !above.is_dir()) {
            return Err(format!(
                "directory {} does not exist on the coordinator's host; mount or create it first",
                above.display()
            ));
        }
        let moving = &ctx.blob_migration;
        if !ctx.store.is_shared() {
            std::net::TcpListener::bind(moving.peer_listen).map_err(|error| {
                format!(
                    "cannot listen for other coordinators on {}: {error}; start this one with a \
                     different --peer-listen",
                    moving.peer_listen
                )
            })?;
        }
        // The local disk may be full now, or by the time everything is copied.
        prepare(&moving.home, &to).map_err(|error| error_chain(&error))?;
        to.folder().map_or(Ok(()), |_| claim(&ctx, &to).map(drop))
    });
    checked.await.map_err(Status::failed_precondition)
}

/// Probes `to` and marks it as the target of a move. Idempotent. Blocks.
pub(super) fn claim(ctx: &ClusterContext, to: &BlobLocation) -> Result<StoreFiles, String> {
    let setup = ctx.blob_migration.setup(&ctx.group.id, 0);
    let claimed = connect(to).and_then(|to| setup.claim(ctx.store.location(), &to).map(|()| to));
    claimed.map_err(|error| error_chain(&error))
}

/// Checks that every other coordinator uses this one's store, and can use `target` if one is given.
pub(super) async fn check_peers(
    ctx: &ClusterContext,
    target: Option<&BlobLocation>,
) -> Result<(), String> {
    let Some(links) = &ctx.links else { return Ok(()) };
    let others: Vec<(u64, String)> = {
        let view = ctx.replicated.local_view();
        let started = view.state.peers.iter().filter(|(_, p)| !p.removed && !p.address.is_empty());
        let others = started.filter(|(id, _)| **id != ctx.group.peer);
        others.map(|(id, peer)| (*id, peer.address.clone())).collect()
    };
    let asked = others.into_iter().map(|(id, address)| async move {
        let request =
            CheckBlobsRequest { target: target.map(ToString::to_string).unwrap_or_default() };
        let call = async { links.client(id)?.check_blobs(request).await };
        let answer = timeout(if target.is_some() { PROBE_MAX } else { ANSWER_MAX }, call).await;
        let why = match answer.unwrap_or_else(|_| Err(Status::unavailable("timed out"))) {
            Ok(used) if used.get_ref().move_number >= ctx.blob_migration.store_number => {
                return Ok(());
            }
            Ok(_) => "has not followed the previous move yet; see its log".to_owned(),
            Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                format!("cannot use the new location: {}", status.message())
            }
            Err(status) => {
                format!("does not respond ({}); start, replace or remove it", status.message())
            }
        };
        Err(format!("coordinator {id:016x} at {address} {why}"))
    });
    join_all(asked).await.into_iter().collect()
}

/// Answers the leader's [`check_peers`].
pub(crate) async fn answer_check(
    ctx: &ClusterContext,
    target: String,
) -> Result<CheckedBlobs, Status> {
    if !target.is_empty() {
        let ctx = ctx.clone();
        let checked = blocking("check the new blob store", move || {
            let to = parse_location(target.as_ref()).map_err(|error| error_chain(&error))?;
            let setup = ctx.blob_migration.setup(&ctx.group.id, 0);
            connect(&to)
                .and_then(|to| setup.check_claimed(&to))
                .map_err(|error| error_chain(&error))
        });
        checked.await.map_err(Status::failed_precondition)?;
    }
    Ok(CheckedBlobs { move_number: ctx.blob_migration.store_number })
}
