//! Tests hellos on an open session, by which an agent reports a changed inventory.

use std::time::Duration;

use runyard_proto::agent::HeartbeatRequest;
use runyard_testkit::wait_for_async;

use crate::common::{Group, Session, hello};

const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn repeated_hello_updates_the_node_and_ends_the_session_only_if_rejected() {
    let group = Group::start().await;
    let agent = group.agent(&group.join("node-1").await);
    let session = Session::open(agent.clone(), hello("node-1", 1, 2)).await.expect("open");
    let is_open = async || {
        let request = HeartbeatRequest { session: session.id.clone(), ..Default::default() };
        agent.clone().heartbeat(request).await.expect("a response").into_inner().known
    };

    let mut changed = hello("node-1", 1, 2);
    changed.inventory.as_mut().expect("an inventory").isolation = "containers: podman".into();
    session.repeat_hello(changed).await;
    wait_for_async("the engine", TIMEOUT, async || {
        let isolation = group.node("node-1").await.isolation;
        if isolation.contains("podman") { Ok(()) } else { Err(isolation) }
    })
    .await;
    assert!(is_open().await);

    let older_counter = 1;
    session.repeat_hello(hello("node-1", 1, older_counter)).await;
    wait_for_async("the session to end", TIMEOUT, async || {
        if is_open().await { Err("it is open".into()) } else { Ok(()) }
    })
    .await;
    assert!(group.node("node-1").await.isolation.contains("podman"));
    group.stop().await;
}
