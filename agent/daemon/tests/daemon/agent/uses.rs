//! Tests that a worker's GPU usage accumulates across agent restarts.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_daemon::AgentConfig;
use runyard_proto::agent::Phase;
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
