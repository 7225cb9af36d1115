//! F12: a leader that loses the blob directory soon steps down, although Raft sees nothing wrong.

use std::os::unix::fs::symlink;
use std::path::Path;

use runyard_proto::v1::fleet_client::FleetClient;
use runyard_proto::v1::{AddPeerRequest, StatusRequest, StatusResponse, TransferLeaderRequest};
use runyard_server::{ServerConfig, enter, start};
use runyard_testkit::wait_for_async;
use runyard_transport::{AuthInterceptor, ClusterTarget, TrustAnchor};
use tokio_util::sync::CancellationToken;

use crate::common::{Authed, DEADLINE, Group};

async fn status(fleet: &FleetClient<Authed>) -> Result<StatusResponse, String> {
    let answer = fleet.clone().status(StatusRequest {}).await;
    answer.map(tonic::Response::into_inner).map_err(|status| status.to_string())
}

/// Waits until `peer` responds as the leader of `term` or a later term.
async fn leads(fleet: &FleetClient<Authed>, peer: u64, term: u64) -> StatusResponse {
    wait_for_async("another leader", DEADLINE, async || match status(fleet).await? {
        status if status.peer == peer && status.term >= term => Ok(status),
        status => Err(format!("{status:?}")),
    })
    .await
}

/// Atomically points the symlink `link` at `to`.
fn point(link: &Path, to: &Path) {
    let aside = link.with_extension("new");
    symlink(to, &aside).expect("links");
    std::fs::rename(aside, link).expect("renames");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a leader to step down"]
async fn f12_leader_without_blob_directory_transfers_leadership() {
    let first = Group::start_first().await;
    let dir = tempfile::tempdir().expect("a directory");
    let (home, blobs) = (dir.path().join("home"), dir.path().join("blobs"));
    let (shared, moved) = (first.dir().join("shared"), first.dir().join("moved"));
    point(&blobs, &shared);
    let fleet = first.fleet(&first.admin);
    wait_for_async("the first one to lead", DEADLINE, async || status(&fleet).await).await;
    // Use exactly two voters, so that the next leader is certain.
    let add = AddPeerRequest { host: "b".into(), two: true };
    let made = fleet.clone().add_peer(add).await.expect("a way in").into_inner();
    let token = made.token.parse().expect("a join token");
    let entered = enter(&home, &token, &first.addresses()).await.expect("enters");
    let config = ServerConfig {
        dir: home,
        listen: "127.0.0.1:0".parse().expect("an address"),
        hosts: vec!["127.0.0.1".into()],
        program: "/bin/false".into(),
        memory_bytes: None,
        blobs: Some(blobs.clone()),
        peer_listen: "127.0.0.1:0".parse().expect("an address"),
        node_timeouts: Default::default(),
        commit: "",
    };
    let stop = CancellationToken::new();
    let second = start(config, stop.clone()).await.expect("starts");
    let trust = TrustAnchor::Ca(first.ca.certificate().clone());
    let target = ClusterTarget::for_user(&[second.address.to_string()], trust).expect("a target");
    wait_for_async("the second one to vote", DEADLINE, async || {
        let status = status(&fleet).await?;
        let votes = status.peers.iter().filter(|peer| peer.role == "voter").count() == 1;
        if votes { Ok(()) } else { Err(format!("{:?}", status.peers)) }
    })
    .await;

    let mut fleet =
        FleetClient::with_interceptor(target.lazy_channel(), AuthInterceptor::new(&first.admin));

    // The first coordinator loses the directory while it is the leader.
    std::fs::rename(&shared, &moved).expect("renames");
    point(&blobs, &moved);
    let now = leads(&fleet, entered.peer, 0).await;

    // Then it is elected again, still without the directory.
    let request =
        TransferLeaderRequest { from: format!("{:016x}", entered.peer), to: String::new() };
    fleet.transfer_leader(request).await.expect("hands over");
    leads(&fleet, entered.peer, now.term + 2).await;

    stop.cancel();
    second.wait().await.expect("stops");
    first.stop().await;
}
