//! A18: a reused join token is rejected and raises an alarm.

use runyard_proto::agent::enrol_client::EnrolClient;
use runyard_proto::agent::{JoinRequest, JoinResponse};
use runyard_proto::peer::EnterRequest;
use runyard_proto::peer::group_client::GroupClient;
use runyard_proto::v1::{
    CreateTokenRequest, Device, Event, ListTokensRequest, NodeBinding, RevokeTokenRequest,
};
use runyard_state::STATE_VERSION;
use runyard_testkit::wait_for_async;
use runyard_transport::token::JoinToken;
use runyard_transport::{AgentKey, RequestKey};
use tonic::{Code, Status};

use crate::common::{DEADLINE, Group, Session, hello};

async fn join(
    group: &Group,
    token: &JoinToken,
    node: &str,
    key: &AgentKey,
) -> Result<JoinResponse, Status> {
    let request = JoinRequest {
        token_id: token.id.as_str().into(),
        token_secret: token.secret.expose().into(),
        node: node.into(),
        csr_der: key.signing_request().expect("a request").into(),
        version: "test".into(),
    };
    let mut enrol = EnrolClient::new(group.anybody().lazy_channel());
    enrol.join(request).await.map(tonic::Response::into_inner)
}

async fn token(group: &Group, ttl_ms: u64) -> JoinToken {
    group.token("agent", "node-1", ttl_ms).await.parse().expect("a join token")
}

fn key() -> AgentKey {
    AgentKey::generate().expect("a key")
}

async fn alarms(group: &Group, token: &JoinToken) -> Vec<Event> {
    let events = group.events(token.id.as_str()).await;
    events.into_iter().filter(|event| event.kind == "token.alarm").collect()
}

async fn alarm(group: &Group, token: &JoinToken) -> Event {
    wait_for_async("the alarm", DEADLINE, async || {
        alarms(group, token).await.pop().ok_or_else(|| "no event".to_owned())
    })
    .await
}

/// Returns the latest log index.
async fn written(group: &Group) -> u64 {
    let list = group.fleet(&group.admin).list_tokens(ListTokensRequest::default()).await;
    list.expect("a list").into_inner().index
}

#[tokio::test(flavor = "multi_thread")]
async fn a18_stolen_join_token_raises_alarm_when_its_owner_tries_to_join() {
    let group = Group::start().await;
    let token = token(&group, 0).await;
    join(&group, &token, "thief", &key()).await.expect("whoever comes first is let in");

    let refused = join(&group, &token, "node-1", &key()).await.expect_err("it is good once");
    assert_eq!(refused.code(), Code::PermissionDenied);
    for part in [
        token.id.as_str(),
        "node thief",
        "runyard nodes ls",
        "runyard nodes rm thief",
        "runyard token revoke",
        "runyard token create agent",
    ] {
        assert!(refused.message().contains(part), "`{part}` is missing in {}", refused.message());
    }
    let event = alarm(&group, &token).await;
    let said = |name: &str| event.attributes.get(name).map(String::as_str);
    assert_eq!(said("why"), Some("used"));
    assert_eq!(said("address"), Some("127.0.0.1"));
    assert_eq!(said("asked"), Some("node-1"));
    assert_eq!(said("first"), Some("node thief"));
    for part in ["127.0.0.1", "node-1", "node thief"] {
        assert!(event.message.contains(part), "`{part}` is missing in {}", event.message);
    }
    assert!(!format!("{event:?}{refused:?}").contains(token.secret.expose()), "{event:?}");

    // Further attempts write nothing to the log.
    let before = written(&group).await;
    for _ in 0..50 {
        join(&group, &token, "node-1", &key()).await.expect_err("it is good once");
    }
    assert_eq!(written(&group).await, before);
    assert_eq!(alarms(&group, &token).await.len(), 1);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a17_join_token_binding_overrides_agent_reported_attributes() {
    let group = Group::start().await;
    let request = CreateTokenRequest {
        kind: "agent".into(),
        binding: Some(NodeBinding {
            labels: [("site".to_owned(), "lab".to_owned())].into(),
            networks: vec!["lab".into()],
            devices: Some(1),
            taints: vec!["site=lab".into()],
        }),
        ..CreateTokenRequest::default()
    };
    let made = group.fleet(&group.admin).create_token(request).await.expect("a token");
    let identity = group.join_by(&made.into_inner().token, "node-1").await;
    let mut hello = hello("node-1", 1, 1);
    let inventory = hello.inventory.as_mut().expect("it has one");
    let claimed = [("site", "vault"), ("rack", "7")];
    inventory.labels = claimed.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    inventory.networks = vec!["vault".into(), "lab".into()];
    inventory.taints = vec!["rack".into()];
    let device =
        |uuid: &str| Device { uuid: uuid.into(), health: "ok".into(), ..Device::default() };
    inventory.devices = vec![device("GPU-1"), device("GPU-2")];
    let _session = Session::open(group.agent(&identity), hello).await.expect("open");
    let node = group.node("node-1").await;
    let labels: Vec<_> = node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    assert_eq!(labels, ["rack=7", "site=lab"]);
    assert_eq!(node.networks, ["lab"]);
    assert_eq!(node.taints, ["rack", "site=lab"], "it can add to them");
    let healths: Vec<_> = node.devices.iter().map(|device| device.health.as_str()).collect();
    assert!(healths[0] == "ok" && healths[1].contains("a token for 1 devices"), "{healths:?}");
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a18_peer_join_token_allows_retry_by_same_peer_and_raises_alarm_for_others() {
    let group = Group::start_first().await;
    // The coordinator becomes the leader shortly after it starts listening.
    let token: JoinToken = wait_for_async("a token", DEADLINE, async || {
        let request = CreateTokenRequest { kind: "peer".into(), ..CreateTokenRequest::default() };
        let made = group.fleet(&group.admin).create_token(request).await;
        made.map(|made| made.into_inner().token).map_err(|status| status.to_string())
    })
    .await
    .parse()
    .expect("a join token");
    let enter = async |key: &RequestKey| {
        let mut request = tonic::Request::new(EnterRequest {
            token_id: token.id.as_str().into(),
            token_secret: token.secret.expose().into(),
            version: "test".into(),
            state_version: STATE_VERSION,
        });
        key.add_to_metadata(request.metadata_mut());
        GroupClient::new(group.anybody().lazy_channel()).enter(request).await
    };
    let key = RequestKey::generate();
    // Send two concurrently, as a client does that assumes the first was lost, and then a third.
    let (one, two) = tokio::join!(enter(&key), enter(&key));
    let first = one.expect("it enters").into_inner();
    for again in [two, enter(&key).await] {
        assert_eq!(again.expect("its answer was lost").into_inner(), first);
    }
    let first = format!("{:016x}", first.peer);
    let refused = enter(&RequestKey::generate()).await.expect_err("it is good once");
    assert_eq!(refused.code(), Code::PermissionDenied);
    for part in [format!("coordinator {first}"), format!("runyard cluster remove {first}")] {
        assert!(refused.message().contains(&part), "`{part}` is missing in {}", refused.message());
    }
    let event = alarm(&group, &token).await;
    assert_eq!(event.attributes.get("first"), Some(&format!("coordinator {first}")));
    assert!(event.message.contains("to join as a coordinator"), "{event:?}");
    assert_eq!(alarms(&group, &token).await.len(), 1);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a18_join_retry_with_same_key_succeeds_without_alarm() {
    let group = Group::start().await;
    let (first, other) = (token(&group, 0).await, token(&group, 0).await);
    let key = key();
    join(&group, &first, "node-1", &key).await.expect("it joins");
    let again = join(&group, &first, "node-1", &key).await.expect("the answer was lost");
    key.with_certificate(again.certificate_der.to_vec().into(), group.ca.certificate().clone())
        .expect("it is for the same key");
    // Use another token's alarm as a barrier: an alarm for the first token would have arrived
    // before it.
    join(&group, &other, "node-2", &self::key()).await.expect("it joins");
    join(&group, &other, "node-2", &self::key()).await.expect_err("another key is somebody else");
    alarm(&group, &other).await;
    assert_eq!(alarms(&group, &first).await, []);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a18_join_token_lasts_an_hour_by_default_and_its_ttl_is_capped() {
    const HOUR_MS: u64 = 3_600_000;
    let group = Group::start().await;
    for ttl_ms in [0, 1_000, 24 * HOUR_MS, u64::MAX] {
        token(&group, ttl_ms).await;
    }
    let list = group.fleet(&group.admin).list_tokens(ListTokensRequest::default()).await;
    let list = list.expect("a list").into_inner().items;
    let joins = list.iter().filter(|token| token.kind == "agent");
    let mut good_ms: Vec<_> = joins.map(|token| token.expires_ms - token.created_ms).collect();
    good_ms.sort_unstable();
    assert_eq!(good_ms, [1_000, HOUR_MS, 24 * HOUR_MS, 30 * 24 * HOUR_MS]);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a18_revoked_and_expired_join_tokens_raise_alarm_but_guesses_do_not() {
    let group = Group::start().await;
    let (short, gone) = (token(&group, 1).await, token(&group, 0).await);
    let request = RevokeTokenRequest { id: gone.id.as_str().into(), ..Default::default() };
    group.fleet(&group.admin).revoke_token(request).await.expect("revoked");
    for (token, why) in [(&short, "expired"), (&gone, "revoked")] {
        let refused = join(&group, token, "node-1", &key()).await.expect_err("it is over");
        assert!(refused.message().contains(why), "{refused:?}");
        let event = alarm(&group, token).await;
        assert_eq!(event.attributes.get("why").map(String::as_str), Some(why));
    }
    let before = written(&group).await;
    let guess = JoinToken { secret: short.secret.clone(), ..gone.clone() };
    let refused = join(&group, &guess, "node-1", &key()).await.expect_err("a guess");
    assert!(!refused.message().contains("revoked"), "a guess learns nothing: {refused:?}");
    assert_eq!(written(&group).await, before);
    group.stop().await;
}
