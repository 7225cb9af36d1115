//! Tests how the coordinator learns of a container engine that responds only after the hello.

use runyard_proto::agent::Hello;
use runyard_types::NodeFault;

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

/// A podman that starts no container. A file next to it has its error for the agent's empty image.
const FAILING_PODMAN: &str = r#"#!/bin/sh
case " $* " in
  ' info '*) echo "runyard:5.0.0 cgroupfs v2 $0-store false" ;;
  *' run '*runyard-doctor-*) cat "$0-error"; exit 126 ;;
  *' run '*) exit 126 ;;
esac
"#;

#[tokio::test(flavor = "multi_thread")]
async fn engine_is_blamed_and_withdrawn_only_if_it_also_fails_with_an_empty_image() {
    let group = Group::start().await;
    let command = group.agent_with_slow_podman();
    runyard_testkit::write_script(&group.folder.path().join("podman"), FAILING_PODMAN);
    let _agent = group.agent_by("a", command);

    for (task, error, fault) in [
        ("image", "Error: stat /bin/sh: no such file", None),
        ("engine", "Error: setting rlimits", Some(NodeFault::ContainerEngine)),
    ] {
        std::fs::write(group.folder.path().join("podman-error"), error).expect("written");
        let mut worker = group.worker(task, "true");
        worker.spec.as_mut().expect("a spec").image = "localhost/x:1".into();
        group.heard.want(|set| set.workers = vec![worker.clone()]).await;

        let reason = group.released(&worker.key).await.result.expect("a result").reason;
        assert!(reason.contains("exit status 126"), "{reason}");
        assert_eq!(NodeFault::from_reason(&reason), fault, "{reason}");
    }

    let hello = group
        .wait("a hello without an engine", |heard| {
            heard.repeated_hellos().pop().filter(|hello| engine(hello).is_empty())
        })
        .await;
    let isolation = hello.inventory.expect("an inventory").isolation;
    let fault = NodeFault::ContainerEngine.reason("podman: Error: setting rlimits");
    assert!(isolation.ends_with(&format!("; containers: none: {fault}")), "{isolation}");
}
