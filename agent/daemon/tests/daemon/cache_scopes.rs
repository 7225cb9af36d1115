//! Tests that a worker with a cache scope leaves nothing in the caches that other workers read.

use std::process::Command;

use runyard_proto::agent::{Channel, Python};

use crate::common::{AGENT, Group};

/// Runs a Python stage in `scope`, and returns the lines of its log and its warning.
async fn run(group: &Group, name: &str, scope: &str, command: &str) -> (Vec<String>, String) {
    let mut worker = group.worker(name, command);
    let spec = worker.spec.as_mut().expect("it has one");
    (spec.cache_scope, spec.python) = (scope.into(), Some(Python::default()));
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    let done = group.released(&worker.key).await;
    let log = String::from_utf8(group.sealed(&worker.key, Channel::Log).await).expect("text");
    assert!(done.result.as_ref().expect("a result").succeeded, "{done:?}\n{log}");
    (log.lines().map(str::to_owned).collect(), done.warning)
}

#[tokio::test(flavor = "multi_thread")]
async fn scoped_worker_gets_its_own_environment_and_a_throwaway_home() {
    let group = Group::start().await;
    let home = group.folder.path().join("home");
    let models = home.join(".cache/models");
    std::fs::create_dir_all(&models).expect("created");
    let mut agent = Command::new(AGENT);
    agent.env("HOME", &home).env("HF_HOME", &models);
    let _agent = group.agent_by("a", agent);

    let fill = "echo $VIRTUAL_ENV; mkdir -p $HF_HOME && touch $HOME/fork $HF_HOME/fork";
    let (first, warning) = run(&group, "first", "p-1", fill).await;
    assert!(warning.contains("stages run as the agent's user"), "{warning}");
    let look = "echo $VIRTUAL_ENV; find $HOME -name fork";
    let (second, _) = run(&group, "second", "p-1", look).await;
    assert_eq!(second, first, "one environment per run, one home per worker");
    let (trusted, warning) = run(&group, "trusted", "", look).await;
    assert_eq!((trusted.len(), warning.as_str()), (1, ""), "{trusted:?}");
    assert_ne!(trusted, first);

    let write = format!("touch {}/x {}/x 2>/dev/null", models.display(), trusted[0]);
    let (other, _) = run(&group, "other", "p-2", &format!("{write}; {look}")).await;
    assert!(other != first && other != trusted, "{other:?}");
    let isolation = group.heard.hellos()[0].inventory.clone().expect("it has one").isolation;
    if isolation.contains("read-only mounts: ") {
        return runyard_testkit::skip(format!("read-only caches: {isolation}"));
    }
    assert!(!models.join("x").exists() && !std::path::Path::new(&trusted[0]).join("x").exists());
}
