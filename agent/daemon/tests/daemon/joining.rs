//! A18: a join token is single-use, but an agent whose join response was lost can use it again.

use std::collections::BTreeSet;

use crate::common::{Group, Heard};

/// Waits until `processes` distinct agent processes have opened a session.
async fn sessions_of(group: &Group, processes: usize) {
    let enough = |heard: &Heard| {
        let all: BTreeSet<u64> = heard.hellos().iter().map(|hello| hello.process_nonce).collect();
        (all.len() == processes).then_some(())
    };
    group.wait("a session", enough).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a18_join_retry_after_lost_response_reuses_token_and_keeps_one_key() {
    let group = Group::start().await;
    let dir = group.state_dir("a");
    let (joining, identity) = (dir.join("joining.pem"), dir.join("identity.pem"));
    // The agent retries on its own, for a second or two.
    (0..5).for_each(|_| group.heard.lose_a_join());
    let agent = group.agent("a");
    let key = group.wait("its key", |heard| {
        std::fs::read(&joining).ok().filter(|key| !key.is_empty() && heard.has_joined("a"))
    });
    let key = key.await;
    assert!(!identity.exists(), "no answer has come");

    sessions_of(&group, 1).await;
    assert!(identity.exists() && !joining.exists());
    agent.kill();

    // Simulate a crash between saving the identity and removing the join key.
    std::fs::write(&joining, key).expect("written");
    let _agent = group.agent("a");
    sessions_of(&group, 2).await;
    assert!(!joining.exists(), "a key lies there for good");
}
