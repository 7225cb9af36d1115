//! What agents report about their hosts: health, clock and devices.

use prost::Message as _;
use runyard_proto::agent::{NodeHealth, Report, UpgradeReport};
use runyard_proto::v1::{Device, DeviceSample};
use runyard_types::NodeName;

use super::LeaderSoftState;
use super::sessions::AgentConnection;

impl LeaderSoftState {
    pub fn set_health(&self, node: &NodeName, health: NodeHealth) {
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node) {
                connection.health = health;
            }
        });
    }

    pub fn set_clock_ahead_ms(&self, node: &NodeName, ahead_ms: i64) {
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node) {
                connection.clock_ahead_ms = ahead_ms;
            }
        });
    }

    /// Returns how far a node's clock is ahead of the leader's, or 0 if no session is open.
    pub fn clock_ahead_ms(&self, node: &NodeName) -> i64 {
        self.with_inner(|inner| {
            let connection =
                inner.connections.get(node).filter(|connection| connection.session.is_some());
            connection.map_or(0, |connection| connection.clock_ahead_ms)
        })
    }

    /// Describes the largest users of a node's full disk, across all projects. Empty if the disk is
    /// not full.
    pub fn largest_disk_users(&self, node: &NodeName) -> String {
        self.with_inner(|inner| {
            let connection = inner.connections.get(node);
            connection.map(|connection| connection.health.owners.clone()).unwrap_or_default()
        })
    }

    /// Returns the agent's report on its last upgrade request.
    pub fn upgrade_report(&self, node: &NodeName) -> Option<UpgradeReport> {
        self.with_inner(|inner| inner.connections.get(node)?.health.upgrade.clone())
    }

    pub fn set_devices(&self, node: &NodeName, devices: Vec<Device>) {
        let report = Report { devices, ..Report::default() };
        let encoded = report.encode_to_vec();
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node) {
                connection.encoded_devices = encoded;
                connection.gpu_trends.record(&report.devices);
            }
        });
    }

    /// Returns a device's recent samples under its current worker, oldest first.
    pub fn recent_device_samples(&self, node: &NodeName, device: &str) -> Vec<DeviceSample> {
        let samples = |connection: &AgentConnection| connection.gpu_trends.device_samples(device);
        self.with_inner(|inner| inner.connections.get(node).map(samples).unwrap_or_default())
    }

    pub fn devices(&self, node: &NodeName) -> Vec<Device> {
        let encoded =
            self.with_inner(|inner| Some(inner.connections.get(node)?.encoded_devices.clone()));
        // Decoding cannot fail, because `set_devices` encoded it.
        encoded.and_then(|encoded| Report::decode(&*encoded).ok()).unwrap_or_default().devices
    }
}
