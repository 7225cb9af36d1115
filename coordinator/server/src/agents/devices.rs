//! Proposes changes to a node's device list.

use runyard_leader::reports::devices::named;
use runyard_proto::v1::Device;
use runyard_state::entity::NodeDevice;
use runyard_state::{Command, SetDevices};
use runyard_types::NodeName;
use tonic::Status;

use super::context::ReportContext;
use crate::grpc_status;

/// Proposes the reported device list if it differs from the stored one.
pub(super) async fn note(
    ctx: &ReportContext,
    name: &NodeName,
    devices: &[Device],
) -> Result<(), Status> {
    let view = ctx.replicated.local_view();
    let state = &view.state;
    let Some(node) = state.nodes.get(name).filter(|_| state.records_device_updates()) else {
        return Ok(());
    };
    let devices = named(state, devices);
    if is_same(&node.devices, &node.apply_device_limit(devices.clone())) {
        return Ok(());
    }
    let set = SetDevices { node: name.clone(), devices };
    ctx.replicated.propose(Command::SetDevices(set)).await.map_err(grpc_status::status)?;
    Ok(())
}

/// Compares two device lists, ignoring which process uses a busy device: that changes constantly
/// and affects no decision.
fn is_same(known: &[NodeDevice], new: &[NodeDevice]) -> bool {
    let plain = |device: &NodeDevice| NodeDevice {
        busy: device.busy.as_ref().map(|_| String::new()),
        ..device.clone()
    };
    known.iter().map(plain).eq(new.iter().map(plain))
}
