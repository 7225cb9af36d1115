//! Checks, while the coordinators are still serving, that they can use the target of a blob store
//! migration (a "move").
//!
//! A store is *shared* if several coordinators can use it. Moves are numbered, and `store_number`
//! is that of the move to the store in use.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use runyard_blobs::store::{BlobLocation, StoreFiles};
use runyard_datadir::blob_dir::{location_contains, parse_location, prepare_location_record};
use runyard_datadir::shared_blob_dir::connect;
use runyard_proto::peer::{CheckBlobsRequest, CheckedBlobs};
use runyard_support::error_chain;
use tokio::time::timeout;
use tonic::Status;

use super::run_step;
use crate::context::ClusterContext;

/// Timeout for another coordinator's probe of the target, which retries failed requests.
const PROBE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for asking another coordinator which store it uses.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Parses the target of a move.
pub(super) fn parse_target(text: &str) -> Result<BlobLocation, Status> {
    let target = text.parse::<BlobLocation>();
    let target = target.map_err(|error| Status::invalid_argument(error_chain(&error)))?;
    if target.folder().is_some_and(Path::is_relative) {
        return Err(Status::invalid_argument(format!(
            "`{text}` is not an absolute path; specify a directory on the coordinator's host, or \
             s3://BUCKET/PREFIX"
        )));
    }
    Ok(target)
}

/// Makes the checks that need no request to a bucket or another coordinator.
pub(super) async fn check_locally(
    ctx: &ClusterContext,
    target: &BlobLocation,
) -> Result<(), Status> {
    let source = ctx.store.location();
    if location_contains(source, target) {
        return Err(Status::invalid_argument(format!(
            "`{target}` is inside the current blob directory; specify a directory outside it"
        )));
    }
    if ctx.store.is_shared() && location_contains(target, source) {
        return Err(Status::invalid_argument(format!(
            "`{target}` contains the current blob store {source}; specify a location beside it"
        )));
    }

    let ctx = ctx.clone();
    let target = target.clone();
    let check = run_step("check the new blob store", move || {
        // Otherwise a typo or an unmounted file server would result in a directory on a local disk.
        if let Some(parent) =
            target.folder().and_then(Path::parent).filter(|parent| !parent.is_dir())
        {
            return Err(format!(
                "directory {} does not exist on the coordinator's host; mount or create it first",
                parent.display()
            ));
        }

        let migration = &ctx.blob_migration;
        if !ctx.store.is_shared() {
            std::net::TcpListener::bind(migration.peer_listen).map_err(|error| {
                format!(
                    "cannot listen for other coordinators on {}: {error}; start this one with a \
                     different --peer-listen",
                    migration.peer_listen
                )
            })?;
        }

        // The local disk may be full now, or by the time everything is copied.
        prepare_location_record(&migration.data_dir, &target)
            .map_err(|error| error_chain(&error))?;
        target.folder().map_or(Ok(()), |_| claim_target(&ctx, &target).map(drop))
    });
    check.await.map_err(Status::failed_precondition)
}

/// Probes `target` and marks it as the target of a move. Idempotent. Blocks.
pub(super) fn claim_target(
    ctx: &ClusterContext,
    target: &BlobLocation,
) -> Result<StoreFiles, String> {
    let move_number = 0;
    let setup = ctx.blob_migration.shared_dir_setup(&ctx.identity.cluster_id, move_number);
    let claimed = connect(target).and_then(|target| {
        setup.claim_migration_target(ctx.store.location(), &target).map(|()| target)
    });
    claimed.map_err(|error| error_chain(&error))
}

/// Checks that every other coordinator uses this one's store, and can use `target` if one is given.
pub(super) async fn check_peers(
    ctx: &ClusterContext,
    target: Option<&BlobLocation>,
) -> Result<(), String> {
    let Some(transport) = &ctx.peer_transport else { return Ok(()) };
    let other_peers: Vec<(u64, String)> = {
        let view = ctx.replicated.local_view();
        let started_peers =
            view.state.peers.iter().filter(|(_, peer)| !peer.removed && !peer.address.is_empty());
        let other_peers = started_peers.filter(|(id, _)| **id != ctx.identity.peer_id);
        other_peers.map(|(id, peer)| (*id, peer.address.clone())).collect()
    };

    let checks = other_peers.into_iter().map(|(id, address)| async move {
        let request =
            CheckBlobsRequest { target: target.map(ToString::to_string).unwrap_or_default() };
        let call = async { transport.client(id)?.check_blobs(request).await };
        let result =
            timeout(if target.is_some() { PROBE_TIMEOUT } else { RESPONSE_TIMEOUT }, call).await;
        let problem = match result.unwrap_or_else(|_| Err(Status::unavailable("timed out"))) {
            Ok(response) if response.get_ref().move_number >= ctx.blob_migration.store_number => {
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
        Err(format!("coordinator {id:016x} at {address} {problem}"))
    });
    join_all(checks).await.into_iter().collect()
}

/// Answers the leader's [`check_peers`].
pub(crate) async fn answer_check(
    ctx: &ClusterContext,
    target: String,
) -> Result<CheckedBlobs, Status> {
    if !target.is_empty() {
        let ctx = ctx.clone();
        let check = run_step("check the new blob store", move || {
            let location = parse_location(target.as_ref()).map_err(|error| error_chain(&error))?;
            let move_number = 0;
            let setup = ctx.blob_migration.shared_dir_setup(&ctx.identity.cluster_id, move_number);
            connect(&location)
                .and_then(|files| setup.check_claimed(&files))
                .map_err(|error| error_chain(&error))
        });
        check.await.map_err(Status::failed_precondition)?;
    }
    Ok(CheckedBlobs { move_number: ctx.blob_migration.store_number })
}
