//! Tests how the coordinator learns of a container engine that responds only after the hello.

use runyard_proto::agent::Hello;

use crate::common::{Agent, Group};

fn engine(hello: &Hello) -> &str {
    &hello.inventory.as_ref().expect("an inventory").containers
}

/// Restarts an agent that has a worker, and lets its engine respond once the second session is open.
async fn restart_with_late_engine(group: &Group) -> Agent {
    let agent = group.agent("a");
    let worker = group.worker("train", "echo done");
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.released(&worker.key).await;
    agent.kill();

    let agent = group.agent_by("a", group.agent_with_slow_podman());
    let hello = group.wait("the second session", |heard| heard.hellos().get(1).cloned()).await;
    assert_eq!(engine(&hello), "");
    std::fs::write(group.folder.path().join("podman-responds"), "").expect("written");
    agent
}

#[tokio::test(flavor = "multi_thread")]
async fn late_engine_is_reported_on_the_open_session() {
    let group = Group::start().await;
    let _agent = restart_with_late_engine(&group).await;

    let hello = group.wait("a repeated hello", |heard| heard.repeated_hellos().pop()).await;
    assert_eq!((engine(&hello), hello.workers.len()), ("podman 5.0.0", 1));
    assert_eq!(hello.session_counter, group.heard.hellos()[1].session_counter);

    group.run_marker().await;
    assert_eq!((group.heard.hellos().len(), group.heard.repeated_hellos().len()), (2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn late_engine_is_reported_to_an_old_coordinator_in_a_new_session() {
    let group = Group::start().await;
    group.heard.act_as_old_release();
    let _agent = restart_with_late_engine(&group).await;

    let hello = group.wait("a third session", |heard| heard.hellos().get(2).cloned()).await;
    assert_eq!(engine(&hello), "podman 5.0.0");
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_calls_no_engine_if_containers_are_turned_off() {
    let group = Group::start().await;
    let mut command = group.agent_with_slow_podman();
    command.env("RUNYARD_CONTAINER_ENGINE", "none");
    let _agent = group.agent_by("a", command);

    group.run_marker().await;
    let isolation = group.heard.hellos().remove(0).inventory.expect("an inventory").isolation;
    assert!(isolation.ends_with("RUNYARD_CONTAINER_ENGINE is `none`"), "{isolation}");
    assert!(!group.folder.path().join("podman-called").exists());
}
