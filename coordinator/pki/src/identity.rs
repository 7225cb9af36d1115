//! This coordinator's identity in its cluster, with the keys that it currently uses.

use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use runyard_encryption::EncryptionKey;
use runyard_state::State;
use runyard_state::entity::{self, Ciphertext, Peer};
use runyard_support::error_chain;
use runyard_transport::ca::Ca;

use crate::authority::CaSet;
use crate::error::CaSetError;
use crate::keyring::EncryptionKeyStore;
use crate::own_certificates::LocalCertificates;

impl ClusterIdentity {
    /// Returns the ID and generation of the cluster, which together identify one history of events.
    pub fn id_and_generation(&self) -> (String, u64) {
        (self.cluster_id.clone(), self.generation)
    }

    /// Returns the addresses at which users and agents reach the cluster, this coordinator's first.
    pub fn cluster_addresses(&self, state: &State) -> Vec<String> {
        let peers = state.peers.values().filter(|peer| !peer.removed);
        let mut addresses = self.addresses.clone();
        // Skip a peer's loopback address, which leads elsewhere from other hosts, unless it is the
        // peer's only address.
        let is_routable = |peer: &Peer, address: &str| {
            peer.addresses.len() == 1 || !address.starts_with("127.0.0.1:")
        };

        for (peer, address) in
            peers.flat_map(|peer| peer.addresses.iter().map(move |address| (peer, address)))
        {
            if is_routable(peer, address) && !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// Returns the CAs that this coordinator currently uses.
    pub fn authorities(&self) -> Arc<CaSet> {
        self.authorities.load_full()
    }

    /// Returns the CAs of `state` if they are newer than those that this coordinator uses, and the
    /// current ones otherwise.
    pub fn ca_set_for_state(&self, state: &State) -> Result<Arc<CaSet>, CaSetError> {
        let current = self.authorities();
        match current.newer_ca_bundle(state) {
            Some(bundle) => {
                let key = self.encryption_key_for_state(state)?;
                CaSet::decrypt(bundle, &self.cluster_id, &key).map(Arc::new)
            }
            None => Ok(current),
        }
    }

    /// Returns the encryption key for `state`.
    pub fn encryption_key_for_state(
        &self,
        state: &State,
    ) -> Result<Arc<EncryptionKey>, CaSetError> {
        self.key_store.key_for_state(&self.cluster_id, state)
    }

    /// Encrypts a CA's private key for storage in `state`.
    pub fn encrypt_ca(&self, state: &State, ca: &Ca) -> Result<entity::StoredCa, tonic::Status> {
        let key = self.encryption_key_for_state(state);
        let key = key.map_err(|error| tonic::Status::internal(error_chain(&error)))?;
        let encrypted = key.encrypt(&self.cluster_id, ca.key_der());
        let encrypted = encrypted.map_err(|error| tonic::Status::internal(error.to_string()))?;
        Ok(entity::StoredCa { certificates: ca.to_pem(), key: Ciphertext(encrypted) })
    }
}

/// This coordinator's identity, keys and certificates.
#[derive(Debug)]
pub struct ClusterIdentity {
    /// The trusted CAs; see [`authorities`](Self::authorities).
    pub authorities: ArcSwap<CaSet>,
    /// The key that encrypts stored secrets and backups; see
    /// [`encryption_key_for_state`](Self::encryption_key_for_state).
    pub key_store: EncryptionKeyStore,
    /// The cluster's ID.
    pub cluster_id: String,
    /// This coordinator's ID.
    pub peer_id: u64,
    /// The cluster's generation, which increases with each restore and recovery.
    pub generation: u64,
    /// The addresses at which users and agents reach this coordinator.
    pub addresses: Vec<String>,
    /// The URL of the web UI on this coordinator.
    pub web_url: String,
    /// The binary to run for computing a gate's statistics: this process's own executable.
    pub executable: PathBuf,
    pub started_ms: u64,
    /// The certificates that this coordinator has issued to itself.
    pub certificates: LocalCertificates,
}
