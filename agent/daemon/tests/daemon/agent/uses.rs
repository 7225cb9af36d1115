//! Tests that a worker's GPU usage accumulates across agent restarts, and ends with its exit.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_daemon::AgentConfig;
use runyard_proto::agent::{Input, Phase, Tombstone};
use runyard_transport::task;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::{reason, run_when_free, spec};
use crate::common::Group;

#[tokio::test(flavor = "multi_thread")]
async fn worker_gpu_usage_survives_agent_restart_and_shim_loss() {
    let group = Group::start().await;
    let node = "a".parse().expect("a name");
    let mut config = AgentConfig::new(group.state_dir("a"), vec![group.address.clone()], node);
    config.join_token = Some(group.token.clone());
    config.simulated_devices = Some(1);
    config.shim_exe = Some(env!("CARGO_BIN_EXE_runyard-agent-test").into());
    let run = |config: AgentConfig, stop: &CancellationToken| {
        task::spawn("agent", run_when_free(config, stop.clone()))
    };
    let stop = CancellationToken::new();
    let first = run(config.clone(), &stop);
    let device = group.wait("its device", |heard| heard.devices().first().cloned()).await;
    let mut worker = group.worker("train", "while :; do sleep 0.02; done");
    spec(&mut worker).devices = vec![device.uuid.clone()];
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    let works = |device: &runyard_proto::v1::Device| {
        let busy = device.last.as_ref().and_then(|last| last.utilization_ratio);
        device.held_by == worker.key && busy > Some(0.5)
    };
    group.wait("its device at work", |heard| heard.devices().iter().any(works).then_some(())).await;
    stop.cancel();
    first.await.expect("no panic").expect("an orderly end");

    // Simulate days of accumulated usage.
    let dirs = runyard_runtime::WorkerDir::scan(&group.state_dir("a").join("workers"));
    let dir = dirs.expect("listed").remove(0);
    let file = group.state_dir("a").join("spaces").join(dir.uid()).join("uses");
    let kept = std::fs::read(&file).expect("the first agent has noted it");
    let mut kept: Value = serde_json::from_slice(&kept).expect("it is JSON");
    kept[&device.uuid]["energy_joules"] = 1e9.into();
    std::fs::write(&file, kept.to_string()).expect("written");

    group.heard.want(|set| set.workers[0].started = true).await;
    let hellos = group.heard.hellos().len();
    let stop = CancellationToken::new();
    let again = run(AgentConfig { join_token: None, ..config }, &stop);
    group.wait("the next agent", |heard| heard.hellos().get(hellos).map(drop)).await;
    let shim = dir.shim_pid().expect("readable").expect("it runs");
    kill(Pid::from_raw(i32::try_from(shim).expect("a pid")), Signal::SIGKILL).expect("killed");
    let done = group.released(&worker.key).await;
    assert_eq!(reason(&done).0, "error", "its shim is lost");
    let used = done.used.first().expect("what it made of its device is told all the same");
    assert_eq!(used.device, device.uuid);
    assert!(used.energy_joules >= Some(1e9), "{used:?}");
    stop.cancel();
    again.await.expect("no panic").expect("an orderly end");
}

#[tokio::test(flavor = "multi_thread")]
async fn exited_worker_leaves_its_gpu_to_the_next_also_after_an_agent_restart() {
    let group = Group::start().await;
    // The check of this sparse file delays the result as a long upload would.
    let data = group.nas().join("data");
    std::fs::create_dir_all(&data).expect("made");
    std::fs::File::create(data.join("large")).expect("made").set_len(8 << 40).expect("sparse");
    let agent = group.agent("a");
    let device = group.wait("its device", |heard| heard.devices().first().cloned()).await;
    let mut first = group.worker("first", "true");
    spec(&mut first).devices = vec![device.uuid.clone()];
    spec(&mut first).inputs = vec![Input {
        name: "data".into(),
        mount: data.display().to_string(),
        mount_digest: "0".repeat(64),
        mount_content: true,
        ..Input::default()
    }];
    group.heard.want(|set| set.workers = vec![first.clone()]).await;
    let exit =
        || group.wait("its exit", |heard| heard.report(&first.key).filter(|it| it.has_exited));
    let report = exit().await;
    assert!(report.result.is_none(), "{report:?}");

    let mut next = group.worker("next", "sleep 600");
    spec(&mut next).devices = vec![device.uuid.clone()];
    group.heard.want(|set| set.workers.push(next.clone())).await;
    group.phase(&next.key, Phase::Running).await;
    agent.kill();
    group.heard.forget();
    let _agent = group.agent("a");
    exit().await;
    let restarted_ms = runyard_support::wall_ms();
    let is_new = |it: &runyard_proto::v1::Device| {
        it.uuid == device.uuid && it.last.as_ref().is_some_and(|last| last.at_ms > restarted_ms)
    };
    let sampled =
        group.wait("a new sample", |heard| heard.devices().into_iter().find(is_new)).await;
    assert_eq!(sampled.held_by, next.key);

    for worker in [&first, &next] {
        let (project, key) = (worker.project.clone(), worker.key.clone());
        let stop = Tombstone { project, key, ..Tombstone::default() };
        group.heard.want(|set| set.tombstones.push(stop)).await;
        group.released(&worker.key).await;
    }
}
