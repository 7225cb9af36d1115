//! Persists the chosen ports, so that a restarted process keeps its address.

use std::collections::BTreeMap;
use std::net::{IpAddr, TcpListener};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{ClusterError, replace_file};

/// The ports of a cluster. 0 means not yet chosen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClusterPorts {
    pub(super) coordinator: u16,
    pub(super) gateways: BTreeMap<String, u16>,
    /// Whether the coordinator ever had another port, which agents may still remember.
    #[serde(default)]
    pub(super) has_coordinator_moved: bool,
}

impl ClusterPorts {
    pub(super) fn load(path: &Path) -> Result<Self, ClusterError> {
        match std::fs::read(path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| ClusterError::Corrupt {
                path: path.to_owned(),
                reason: error.to_string(),
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(ClusterError::io("read", path)(error)),
        }
    }

    pub(super) fn save(&self, path: &Path) -> Result<(), ClusterError> {
        let text = serde_json::to_string(self).expect("names and numbers serialize to JSON");
        replace_file(path, &text)
    }
}

/// Returns a port that is currently free.
pub(super) fn find_free_port(ip: IpAddr) -> std::io::Result<u16> {
    Ok(TcpListener::bind((ip, 0))?.local_addr()?.port())
}
