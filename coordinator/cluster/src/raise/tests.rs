//! Tests the raise of states that older releases left.

use runyard_state::entity::{RetainedData, RetentionPeriod};
use runyard_state::{EntryTimestamp, RemovePeer};
use runyard_types::{decode, encode};

use super::*;
use crate::testing::TestPeer;
use crate::versions::finalize;

const LOCAL: u64 = 1;

fn announcement(peer: u64, version: &str, state_version: u32) -> Command {
    let (address, version) = (format!("host-{peer}:7444"), version.to_owned());
    Command::SetPeer(SetPeer { peer, address, addresses: Vec::new(), version, state_version })
}

/// Returns a leader whose state has a history, and was last raised to `version`.
async fn leader_at(version: u32) -> TestPeer {
    let mut state = State::default();
    for (index, version) in [(1, 2), (2, version)] {
        let command = Command::SetVersion(SetVersion { version, principal: "ada".into() });
        state.apply(index, EntryTimestamp::default(), command).outcome.expect("it is raised");
    }
    TestPeer::start_with_state(state, tempfile::tempdir().expect("a folder")).await
}

#[tokio::test]
async fn raise_keeps_collection_off_in_the_same_entry_until_an_operator_finalizes() {
    let leader = leader_at(3).await;
    let replicated = &leader.ctx.replicated;
    leader.propose(announcement(LOCAL, "0.1.0", 3)).await;
    let before = replicated.local_view().index;
    raise(replicated, LOCAL).await.expect("it is raised");

    let raised = replicated.local_view();
    assert_eq!((raised.index, raised.state.version), (before + 1, OLDEST_SERVED_VERSION));
    assert!(!raised.state.is_collection_on());
    for data in [RetainedData::Outputs, RetainedData::Checkpoints, RetainedData::Logs] {
        assert_eq!(raised.state.retention.default_period(data), RetentionPeriod::Never);
    }

    // As after a restart, a change of leader or the restore of a later backup.
    let stored: State = decode("a state", &encode(&*raised.state)).expect("it is read");
    let next = TestPeer::start_with_state(stored, tempfile::tempdir().expect("a folder")).await;
    let replicated = &next.ctx.replicated;
    raise(replicated, LOCAL).await.expect("nothing is to do");
    assert!(!replicated.local_view().state.is_collection_on());

    finalize(replicated, &next.ctx.identity, "ada".into(), None).await.expect("it is finalized");
    let state = &replicated.local_view().state;
    assert!(state.is_collection_on());
    assert_eq!(state.retention.default_period(RetainedData::Partial).to_string(), "14d");
}

#[tokio::test]
async fn raise_leaves_collection_on_where_it_was_on_and_in_a_new_cluster() {
    let dir = tempfile::tempdir().expect("a folder");
    let new = TestPeer::start_with_state(State::default(), dir).await;
    for leader in [leader_at(4).await, leader_at(7).await, new] {
        raise(&leader.ctx.replicated, LOCAL).await.expect("it is raised");
        let view = leader.ctx.replicated.local_view();
        assert!(view.state.version >= OLDEST_SERVED_VERSION && view.state.is_collection_on());
    }
}

#[tokio::test]
async fn raise_waits_until_each_older_peer_is_upgraded_or_removed() {
    let leader = leader_at(7).await;
    let replicated = &leader.ctx.replicated;
    for peer in [LOCAL, 2, 3] {
        leader.propose(announcement(peer, "0.5.0", 7)).await;
    }
    let reason = async || raise(replicated, LOCAL).await.expect_err("it waits").to_string();

    let waiting = reason().await;
    assert!(waiting.contains("at host-2:7444, which runs runyard 0.5.0; upgrade it"), "{waiting}");
    leader.propose(announcement(2, "0.6.0", 8)).await;
    assert!(reason().await.ends_with("`runyard cluster remove 0000000000000003`"));
    assert_eq!(replicated.local_view().state.version, 7);

    leader.propose(Command::RemovePeer(RemovePeer { peer: 3, principal: "ada".into() })).await;
    raise(replicated, LOCAL).await.expect("it is raised");
}

#[tokio::test]
async fn state_without_collection_waits_for_a_peer_that_would_collect() {
    let leader = leader_at(3).await;
    leader.propose(announcement(2, "0.6.0", 8)).await;
    let refusal = raise(&leader.ctx.replicated, LOCAL).await.expect_err("it waits");
    assert!(refusal.to_string().contains("runs runyard 0.6.0; upgrade it"), "{refusal}");

    leader.propose(announcement(2, VERSION, STATE_VERSION)).await;
    raise(&leader.ctx.replicated, LOCAL).await.expect("it is raised");
}
