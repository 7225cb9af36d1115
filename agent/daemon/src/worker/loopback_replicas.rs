//! Stops the replicas that listen only on loopback once the node has another address. No gateway
//! reaches them there, and the leader replaces them. Other replicas listen on every address.

use std::sync::Arc;

use runyard_runtime::container::published_address;

use super::env_vars::server_bind_address;
use super::stop::stop;
use super::{WorkerContext, WorkerHandle};

/// Checks the replicas at each new address, until the agent stops.
pub(crate) async fn stop_loopback_replicas(ctx: Arc<WorkerContext>) {
    let mut addresses = ctx.client.node_address.subscribe();
    addresses.mark_changed();

    while addresses.changed().await.is_ok() {
        let address = addresses.borrow_and_update().clone();
        if address.is_empty() || server_bind_address(&address).is_loopback() {
            continue;
        }

        for replica in ctx.registry.serving_replicas() {
            if is_bound_to_loopback(&ctx, &replica) {
                tracing::info!(worker = %replica.key, address, "stopping replica that does not listen on the node's address");
                stop(&ctx, &replica, replica.spec().grace_ms).await;
            }
        }
    }
}

fn is_bound_to_loopback(ctx: &WorkerContext, replica: &WorkerHandle) -> bool {
    let shim = replica.open_shim_dir(&ctx.paths).ok().flatten();
    let Some(spec) = shim.and_then(|shim| shim.spec().ok()) else { return false };
    if let Some(address) = published_address(&spec.argv) {
        return address.ip().is_loopback();
    }

    let mut variables = spec.env.iter().chain(&spec.container_env);
    variables.any(|(name, value)| name == "HOST" && value == "127.0.0.1")
}
