//! Proposes changes to a node's device list.

use runyard_leader::reports::devices::node_devices;
use runyard_proto::v1::Device;
use runyard_requests::grpc_status;
use runyard_state::entity::NodeDevice;
use runyard_state::{Command, SetDevices};
use runyard_types::NodeName;
use tonic::Status;

use crate::context::ReportContext;

/// Proposes the reported device list if it differs from the stored one.
pub(crate) async fn propose_if_changed(
    ctx: &ReportContext,
    name: &NodeName,
    devices: &[Device],
) -> Result<(), Status> {
    let view = ctx.replicated.local_view();
    let state = &view.state;
    let Some(node) = state.nodes.get(name) else { return Ok(()) };

    let devices = node_devices(devices);
    if is_same(&node.devices, &node.apply_device_limit(devices.clone())) {
        return Ok(());
    }

    let command = SetDevices { node: name.clone(), devices };
    ctx.replicated
        .propose(Command::SetDevices(command))
        .await
        .map_err(grpc_status::proposal_status)?;
    Ok(())
}

/// Compares two device lists, ignoring which process uses a busy device: that changes constantly
/// and affects no decision.
fn is_same(stored: &[NodeDevice], reported: &[NodeDevice]) -> bool {
    let without_process = |device: &NodeDevice| NodeDevice {
        occupied_by: device.occupied_by.as_ref().map(|_| String::new()),
        ..device.clone()
    };
    stored.iter().map(without_process).eq(reported.iter().map(without_process))
}
