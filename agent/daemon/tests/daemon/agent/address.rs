//! Tests that replicas follow their node's address.

use runyard_daemon::AgentConfig;
use runyard_proto::agent::{Phase, Serve};
use runyard_transport::task;
use tokio_util::sync::CancellationToken;

use super::{reason, run_when_free, spec};
use crate::common::{AGENT, Group};

#[tokio::test(flavor = "multi_thread")]
async fn replica_on_loopback_is_stopped_once_the_node_has_another_address() {
    let group = Group::start().await;
    let agent = group.agent("a");
    let mut replica = group.worker("serve", "sleep 3600");
    spec(&mut replica).serve = Some(Serve::default());
    group.heard.want(|set| set.workers = vec![replica.clone()]).await;
    assert_eq!(group.phase(&replica.key, Phase::Running).await.result, None);
    agent.kill();

    let node = "a".parse().expect("a name");
    let mut config = AgentConfig::new(group.state_dir("a"), vec![group.address.clone()], node);
    config.address = Some("a.invalid".into());
    config.simulated_devices = Some(2);
    config.shim_exe = Some(AGENT.into());
    let stop = CancellationToken::new();
    let agent = task::spawn("agent", run_when_free(config, stop.clone()));

    let (cause, text) = reason(&group.released(&replica.key).await);
    assert_eq!((&*cause, &*text), ("error", "stopped locally on its host"));
    stop.cancel();
    agent.await.expect("no panic").expect("an orderly end");
}
