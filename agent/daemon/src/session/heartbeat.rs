//! Sends heartbeats from a dedicated thread and runtime, which also drives the connection that they
//! share with the session. A busy agent therefore never makes its node look lost.
//!
//! A stuck agent is different: a hung disk blocks the rest of the agent, so work placed on the node
//! would never start. A stuck agent sends no heartbeats, and the cluster treats its node like any
//! other silent node. Running workers continue.
//!
//! Responses carry the coordinator's time, so that clock skew is detected before it causes
//! confusion.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use runyard_agent_core::CoreInput;
use runyard_proto::agent::HeartbeatRequest;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_runtime::clock;
use runyard_support::wall_ms;
use runyard_transport::retry;
use runyard_types::NodeName;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::error::AgentError;
use crate::inbox::ReconcilerInbox;
use crate::tasks::LoopWatchdog;

const RPC_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The agent counts as stuck after this many heartbeat intervals without a control loop tick,
/// normally two minutes.
const STUCK_AFTER_INTERVALS: u32 = 60;

/// The session ID, interval and channel for heartbeats.
#[derive(Debug, Clone)]
pub(crate) struct HeartbeatConfig {
    pub(crate) session: String,
    pub(crate) interval: Duration,
    pub(crate) channel: Channel,
}

/// The parts of the agent that the heartbeat thread uses.
#[derive(Debug)]
pub(crate) struct HeartbeatContext {
    pub(crate) node: NodeName,
    /// Named in error messages.
    pub(crate) state_dir: PathBuf,
    /// Shows whether the control thread has stalled.
    pub(crate) watchdog: LoopWatchdog,
    pub(crate) inbox: ReconcilerInbox,
    /// Notified by the reconciler when it wants a heartbeat ahead of schedule.
    pub(crate) heartbeat_now: Arc<Notify>,
    /// Notifies the session that the coordinator no longer knows it.
    pub(crate) session_rejected: Arc<Notify>,
    pub(crate) stop: CancellationToken,
}

/// Starts the heartbeat thread, which ends with the agent. Returns its runtime, which drives any
/// connection opened on it.
pub(crate) fn start(
    ctx: &Arc<HeartbeatContext>,
    configs: watch::Receiver<Option<HeartbeatConfig>>,
) -> Result<Handle, AgentError> {
    let start_error = || AgentError::io("start the heartbeat thread for", &ctx.state_dir);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(start_error())?;

    let agent = ctx.clone();
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("heartbeat".into());
    let run = move || {
        runtime.block_on(async {
            // Cancel-safe: losing one heartbeat is harmless.
            tokio::select! {
                () = send_periodically(&agent, configs) => {}
                () = agent.stop.cancelled() => {}
            }
        });
    };
    thread.spawn(run).map(|_| handle).map_err(start_error())
}

async fn send_periodically(
    ctx: &HeartbeatContext,
    mut configs: watch::Receiver<Option<HeartbeatConfig>>,
) {
    let node = ctx.node.to_string();
    let mut was_stuck = false;
    let mut clock_ahead_ms = 0;
    loop {
        let Some(config) = configs.borrow_and_update().clone() else {
            if configs.changed().await.is_err() {
                return;
            }
            continue;
        };

        let interval = config.interval;
        let is_stuck = ctx.watchdog.since_last_tick() >= interval * STUCK_AFTER_INTERVALS;
        if is_stuck != std::mem::replace(&mut was_stuck, is_stuck) {
            if is_stuck {
                tracing::error!(
                    state_dir = %ctx.state_dir.display(),
                    "agent stalled, possibly because the state directory's disk hangs; workers keep \
                     running, but no new work is accepted until it recovers"
                );
            } else {
                tracing::info!("agent recovered from stall");
            }
        }
        if !is_stuck {
            send(ctx, &node, config, &configs, &mut clock_ahead_ms).await;
        }

        // Cancel-safe: a timer, a watched value, and a notification that persists until it is
        // consumed.
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            _ = configs.changed() => {}
            () = ctx.heartbeat_now.notified() => {}
        }
    }
}

async fn send(
    ctx: &HeartbeatContext,
    node: &str,
    config: HeartbeatConfig,
    configs: &watch::Receiver<Option<HeartbeatConfig>>,
    clock_ahead_ms: &mut i64,
) {
    let request = HeartbeatRequest {
        node: node.to_owned(),
        session: config.session.clone(),
        sent_boottime_ms: clock::boottime_ms(),
        clock_ahead_ms: *clock_ahead_ms,
    };
    let mut client = AgentClient::new(config.channel);
    let sent_ms = wall_ms();
    let response = client
        .heartbeat(retry::request_with_timeout(request, config.interval.max(RPC_TIMEOUT_MIN)))
        .await;

    if let Ok(response) = &response {
        *clock_ahead_ms =
            estimate_skew(*clock_ahead_ms, sent_ms, response.get_ref().now_ms, wall_ms());
    }
    match response {
        Ok(response) if !response.get_ref().known => {
            // Either the leader changed or the session was taken over. A new hello resolves both.
            let is_current_session =
                configs.borrow().as_ref().is_some_and(|current| current.session == config.session);
            if is_current_session {
                ctx.session_rejected.notify_one();
            }
        }
        // If the inbox is full, drop the acknowledgement; the next one supersedes it.
        Ok(response) => {
            let sent_ms = response.get_ref().sent_boottime_ms;
            ctx.inbox.try_send_input(CoreInput::HeartbeatAcked { sent_ms });
        }
        Err(status) => tracing::debug!(%status, "heartbeat not acknowledged"),
    }
}

/// Updates the estimate of how far the local clock is ahead of the coordinator's, in ms. The
/// coordinator read `coordinator_ms` between the local times `sent_ms` and `received_ms`. The previous
/// estimate is clamped to the range consistent with that, so a slow response changes it only as far
/// as it is certainly wrong.
fn estimate_skew(estimate_ms: i64, sent_ms: u64, coordinator_ms: u64, received_ms: u64) -> i64 {
    // The local clock may have stepped backwards during the request.
    if received_ms < sent_ms {
        return estimate_ms;
    }

    let skew_at =
        |local_ms: u64| local_ms.cast_signed().saturating_sub(coordinator_ms.cast_signed());
    estimate_ms.clamp(skew_at(sent_ms), skew_at(received_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_skew_estimate_allows_for_heartbeat_round_trip() {
        assert_eq!(estimate_skew(0, 10_000, 9_950, 10_100), 50);
        assert_eq!(estimate_skew(0, 10_000, 22_050, 10_100), -11_950);
        assert_eq!(
            estimate_skew(0, 10_000, 10_900, 11_800),
            0,
            "it may be the answer that was slow"
        );
        assert_eq!(estimate_skew(-12_000, 10_000, 10_900, 11_800), -900, "it was put right since");
        assert_eq!(estimate_skew(7, 10_000, 22_050, 9_000), 7, "ours was put back meanwhile");
    }
}
