//! Warns if a command that would see the workstation's GPUs in a shell gets none in its run.

use runyard_client::{Client, CommandContext, request_once};
use runyard_proto::v1;

use super::source::RunSourceArgs;

pub(super) async fn warn(client: &Client, env: &CommandContext, source: &RunSourceArgs) {
    if !source.command.is_empty()
        && source.gpus.is_none()
        && env.is_workstation()
        && let Ok(nodes) = request_once(client.fleet().list_nodes(v1::ListNodesRequest {})).await
        && nodes.items.iter().any(|node| !node.devices.is_empty())
    {
        env.printer
            .warn("warning: this run gets no GPU; add `--gpus 1` before `--` if it needs one");
    }
}
