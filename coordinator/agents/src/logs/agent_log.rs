//! Streams an agent's own log. Each agent buffers its most recent lines and sends them on request.

use runyard_proto::agent::TailRequest;
use runyard_types::NodeName;
use tonic::Status;

use super::reader::{LogReadCursor, LogSink, RETRY_INTERVAL, read_live};
use crate::context::LogReaderContext;

/// Sends the buffered log of a node's agent to `sink`. With `follow`, also streams new lines,
/// across agent restarts. Returns `false` if the reader has disconnected.
pub async fn follow_agent_log(
    ctx: &LogReaderContext,
    node: &NodeName,
    since_ms: u64,
    follow: bool,
    sink: &LogSink,
) -> Result<bool, Status> {
    let mut cursor = LogReadCursor { log_name: node.to_string(), since_ms, offset: 0, sink };
    loop {
        match ctx.soft_state.session(node).filter(|session| !session.sender.is_closed()) {
            Some(session) => {
                // `system` selects the agent's own log instead of a worker's.
                let request = TailRequest { system: true, follow, ..Default::default() };
                let is_log_complete = || false;
                if !read_live(ctx, &session.sender, request, &mut cursor, is_log_complete).await {
                    return Ok(false);
                }
                if !follow {
                    return Ok(true);
                }
            }
            None if !follow => {
                return Err(Status::failed_precondition(format!(
                    "cannot read the agent log: the agent on node {node} is not connected; on that host, \
                     run `journalctl -u runyard-agent` or check the agent's stderr"
                )));
            }
            None => {}
        }

        tokio::select! {
            // Both branches are cancel-safe.
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
            () = sink.closed() => return Ok(false),
        }
    }
}
