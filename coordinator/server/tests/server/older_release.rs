//! Tests a coordinator that meets the state, a peer or the CLI of an older release.

use std::time::Duration;

use runyard_proto::v1::{ListProjectsRequest, RemovePeerRequest, StatusRequest};
use runyard_state::entity::TokenKind;
use runyard_state::{Command, CreateToken, Entry, EntryTimestamp, SetPeer, SetVersion};
use runyard_testkit::wait_for_async;
use runyard_transport::token::UserToken;
use runyard_types::encode;
use tonic::{Code, Request};

use crate::common::Group;
use crate::newer_log::append;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns log entries that make `token` an admin's, and leave a state of version 7 with `peers`.
fn log_of_version_7(token: &UserToken, peers: &[u64]) -> Vec<Vec<u8>> {
    let mut commands = vec![
        Command::SetVersion(SetVersion { version: 7, principal: "server init".into() }),
        Command::CreateToken(CreateToken {
            id: token.id.as_str().to_owned(),
            kind: TokenKind::User,
            name: "admin".into(),
            hash: token.hash(),
            ttl: None,
            principal: "server init".into(),
        }),
    ];
    commands.extend(peers.iter().map(|&peer| {
        let (address, version) = ("127.0.0.1:0".into(), "0.5.0".into());
        Command::SetPeer(SetPeer {
            peer,
            address,
            addresses: Vec::new(),
            version,
            state_version: 7,
        })
    }));
    vec![encode(&Entry { min_version: 1, at: EntryTimestamp::default(), commands })]
}

#[tokio::test(flavor = "multi_thread")]
async fn older_state_is_raised_before_the_first_answer_and_gets_a_snapshot() {
    let token = UserToken::generate();
    let log = log_of_version_7(&token, &[]);
    let cluster = Group::start_after(|dir| drop(append(dir, &log))).await;

    let status = cluster.fleet(&token).status(StatusRequest {}).await.expect("a status");
    assert_eq!(status.get_ref().state_version, 8);
    wait_for_async("a snapshot", TIMEOUT, async || {
        let mut files = fs_err::read_dir(cluster.dir().join("raft")).expect("a folder").flatten();
        let has_snapshot = files.any(|file| file.path().extension().is_some_and(|it| it == "snap"));
        has_snapshot.then_some(()).ok_or_else(|| "there is none".to_owned())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_names_the_older_peer_and_serves_once_it_is_removed() {
    let token = UserToken::generate();
    let log = log_of_version_7(&token, &[2]);
    let has_peer_port = true;
    let cluster = Group::start_as(has_peer_port, |dir| drop(append(dir, &log))).await;
    let list = async || cluster.fleet(&token).list_projects(ListProjectsRequest {}).await;
    let remedy = "remove it with `runyard cluster remove 0000000000000002`";

    wait_for_async("the reason", TIMEOUT, async || {
        let refusal = list().await.expect_err("it waits");
        let is_explained =
            refusal.code() == Code::Unavailable && refusal.message().contains(remedy);
        is_explained.then_some(()).ok_or_else(|| refusal.to_string())
    })
    .await;
    let status = cluster.fleet(&token).status(StatusRequest {}).await.expect("a status");
    assert!(status.get_ref().trouble.contains(remedy), "{status:?}");

    // The end of the wait can interrupt the request, which the CLI then repeats.
    wait_for_async("the removal", TIMEOUT, async || {
        let removal = RemovePeerRequest { id: "2".into(), two: false };
        cluster.fleet(&token).remove_peer(removal).await.map_err(|status| status.to_string())
    })
    .await;
    wait_for_async("an answer", TIMEOUT, async || list().await.map_err(|it| it.to_string())).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_before_0_6_is_refused_with_the_remedy() {
    let cluster = Group::start().await;
    let status_for = async |user_agent: &str| {
        let mut request = Request::new(StatusRequest {});
        request.metadata_mut().insert("user-agent", user_agent.parse().expect("a value"));
        cluster.fleet(&cluster.admin).status(request).await
    };

    let refusal = status_for("runyard/0.5.0").await.expect_err("it is too old");
    assert_eq!(refusal.code(), Code::FailedPrecondition);
    assert!(refusal.message().contains("this CLI is runyard 0.5.0"), "{refusal}");
    for user_agent in ["runyard/0.6.0", "grpc-python/1.60.0"] {
        status_for(user_agent).await.expect(user_agent);
    }
    cluster.stop().await;
}
