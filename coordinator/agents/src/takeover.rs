//! Applies a grace period when a process takes over a node's session from another process that may
//! still be alive.
//!
//! An agent started from a copied state directory finds the workers listed there dead, and would
//! report that although they are running. A process that has exited closes its connection, while a
//! live one takes its session back on its next heartbeat. So the new process waits: its reports are
//! not read and it is sent no work until the old one has had its chance.

use std::time::Duration;

use runyard_leader::node_timeouts::HEARTBEAT_MS;
use runyard_leader::soft_state::SessionHandle;
use runyard_types::NodeName;

use crate::context::SessionContext;

/// The grace period: two heartbeats, plus slack for a busy host.
const GRACE_PERIOD: Duration = Duration::from_millis(2 * HEARTBEAT_MS + 1_000);
/// Time within which a live agent reconnects after dropping a session that was taken over.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits out the grace period. Returns `true` if the previous process, whose session was `previous`,
/// did not take the session back.
pub(crate) async fn wait_out_grace_period(
    ctx: &SessionContext,
    node: &NodeName,
    session: u64,
    previous: &SessionHandle,
) -> bool {
    // Both branches are cancel-safe.
    tokio::select! {
        () = previous.sender.closed() => tokio::time::sleep(RECONNECT_TIMEOUT).await,
        () = tokio::time::sleep(GRACE_PERIOD) => {}
    }
    ctx.soft_state.session(node).is_some_and(|newest| newest.id == session)
}
