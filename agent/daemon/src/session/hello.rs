//! Builds the inventory of resources that this node offers in its hello.

use runyard_proto::agent as wire;
use runyard_runtime::environment::find_python;
use runyard_types::PROTECTS_CACHES_LABEL;
use runyard_types::is_gateway_exposed;

use super::SessionContext;
use crate::config::AgentConfig;
use crate::gpus;
use crate::host::{host_memory_bytes, interfaces};
use crate::worker::protects_caches;

/// The part of the inventory that is constant while the agent runs.
#[derive(Debug, Clone)]
pub(crate) struct StaticInventory {
    cpu_milli: u64,
    memory_bytes: u64,
    platform: String,
}

impl StaticInventory {
    /// Inspects the host. Blocks briefly, because it runs Python to get its version.
    pub(crate) fn detect(config: &AgentConfig) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        let system = format!("{}-{}", std::env::consts::OS, std::env::consts::ARCH);
        let any_version = None;
        let platform = match find_python(any_version) {
            Ok(python) => {
                let minor: Vec<&str> = python.version.split('.').take(2).collect();
                format!("{system}-cpython-{}", minor.join("."))
            }
            Err(_) => system,
        };

        Self {
            cpu_milli: config.cpu.map_or(cores * 1_000, |cpu| cpu.0),
            memory_bytes: config.memory.map_or_else(host_memory_bytes, |memory| memory.0),
            platform,
        }
    }

    /// Builds the full inventory message for the leader.
    pub(crate) fn to_message(&self, ctx: &SessionContext) -> wire::Inventory {
        let config = &ctx.config;
        let address = ctx.client.node_address.borrow().clone();
        let gateway = ctx.gateway.as_ref().map(|gateway| {
            let listen = gateway.address();
            let url = config.public_gateway_url(listen, &address).map(|url| url.to_string());
            let at_node = format!("{address}:{}", listen.port());
            if !listen.ip().is_unspecified() {
                (listen.to_string(), url.unwrap_or_default())
            } else if is_gateway_exposed(&at_node, url.as_deref().unwrap_or_default()) {
                (at_node, url.unwrap_or_default())
            } else {
                // The node's loopback address would hide that other hosts can reach the gateway.
                (listen.to_string(), url.unwrap_or_else(|| format!("http://{at_node}")))
            }
        });
        let (gateway, gateway_url) = gateway.unwrap_or_default();

        let mut labels = config.labels.clone();
        if protects_caches(&ctx.host, &config.stage_users) {
            labels.entry(PROTECTS_CACHES_LABEL.to_owned()).or_insert_with(|| "true".to_owned());
        }

        wire::Inventory {
            cpu_milli: self.cpu_milli,
            memory_bytes: self.memory_bytes,
            devices: gpus::inventory(&ctx.devices),
            labels,
            networks: config.networks.clone(),
            isolation: describe_isolation(ctx),
            address,
            gateway,
            gateway_url,
            platform: self.platform.clone(),
            containers: ctx.containers.engine_name(),
            mounts: config.mounts.iter().map(|path| path.display().to_string()).collect(),
            until_ms: config.available_until_ms,
            taints: config.taints.iter().map(ToString::to_string).collect(),
            interfaces: interfaces()
                .into_iter()
                .map(|(name, address)| wire::Interface { name, address: address.to_string() })
                .collect(),
        }
    }
}

fn describe_isolation(ctx: &SessionContext) -> String {
    let isolation = &ctx.host.isolation;
    let mut text = format!("process: {}", isolation.cleanup_guarantee());

    let mut missing = isolation.missing_features.clone();
    if ctx.config.stage_users.default_user.is_none() {
        let risk = if isolation.agent_is_root {
            "stages run as root and can read this agent's key and undo their isolation (use `agent \
             --stage-user NAME`)"
        } else {
            "stages run as the agent's user and can read its key"
        };
        missing.push(format!("stage user: {risk}"));
    }
    if !missing.is_empty() {
        text = format!("{text} (missing: {})", missing.join("; "));
    }

    let users = &ctx.config.stage_users;
    let containers = ctx.containers.describe();
    format!("{text}; {users}; containers: {containers}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_memory_is_detected() {
        assert!(host_memory_bytes() > 64 << 20);
    }
}
