//! Persists the addresses of the other coordinators, which are needed before the replicated state
//! can provide them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use runyard_state::entity::Peer;

/// Maps peer IDs to `host:port` addresses, persisted in a file next to the Raft log.
#[derive(Debug)]
pub struct PeerAddressBook {
    path: PathBuf,
    addresses: Mutex<BTreeMap<u64, String>>,
}

pub fn path(dir: &Path) -> PathBuf {
    dir.join("peers.json")
}

impl PeerAddressBook {
    /// Opens the address book in the data directory `dir`. A missing or unreadable file yields an
    /// empty book, which fills again because peers announce their addresses when they connect.
    pub fn open(dir: &Path) -> Self {
        let path = path(dir);
        let addresses = match fs_err::read(&path) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_else(|error| {
                tracing::warn!(path = %path.display(), %error, "failed to parse peer address book");
                BTreeMap::new()
            }),
            Err(_) => BTreeMap::new(),
        };
        Self { path, addresses: Mutex::new(addresses) }
    }

    fn addresses(&self) -> MutexGuard<'_, BTreeMap<u64, String>> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn address(&self, peer: u64) -> Option<String> {
        self.addresses().get(&peer).cloned()
    }

    pub fn entries(&self) -> BTreeMap<u64, String> {
        self.addresses().clone()
    }

    /// Records the address that a peer announced.
    pub fn record_address(&self, peer: u64, address: &str) {
        if !address.is_empty()
            && self.addresses().insert(peer, address.to_owned()).as_deref() != Some(address)
        {
            self.save();
        }
    }

    /// Updates the book from the peers in the replicated state. A removed peer's address is
    /// retained while the peer is still a Raft member, because only this book still has it.
    pub fn update_from_peers<'a>(
        &self,
        peers: impl Iterator<Item = (&'a u64, &'a Peer)>,
        is_member: impl Fn(u64) -> bool,
    ) {
        let mut has_changed = false;
        {
            let mut addresses = self.addresses();
            for (id, peer) in peers {
                has_changed |= match (peer.removed, peer.address.as_str()) {
                    (true, _) => !is_member(*id) && addresses.remove(id).is_some(),
                    (false, "") => false,
                    (false, address) => {
                        addresses.insert(*id, address.to_owned()).as_deref() != Some(address)
                    }
                };
            }
        }

        if has_changed {
            self.save();
        }
    }

    fn save(&self) {
        if let Err(error) = write(&self.path, &self.entries()) {
            tracing::warn!(path = %self.path.display(), %error, "failed to save peer address book");
        }
    }
}

/// Writes an address book file.
pub fn write(
    path: &Path,
    addresses: &BTreeMap<u64, String>,
) -> Result<(), runyard_transport::SecretFileError> {
    let text =
        serde_json::to_string_pretty(addresses).expect("numbers and strings serialize to JSON");
    runyard_transport::write_secret(path, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_addresses_survive_restart_and_follow_replicated_state() {
        let dir = tempfile::tempdir().expect("a folder");
        let book = PeerAddressBook::open(dir.path());
        book.record_address(1, "a:1");
        book.record_address(2, "b:1");
        book.record_address(2, "");
        let here = Peer { address: "b:2".into(), ..Peer::default() };
        let gone = Peer { removed: true, ..Peer::default() };
        let peers = [(&1, &gone), (&2, &here), (&3, &Peer::default())];
        book.update_from_peers(peers.into_iter(), |id| id == 1);
        assert_eq!(book.address(1).as_deref(), Some("a:1"), "its vote is needed still");
        book.update_from_peers(peers.into_iter(), |_| false);
        let again = PeerAddressBook::open(dir.path());
        assert_eq!(again.entries(), BTreeMap::from([(2, "b:2".to_owned())]));
        assert_eq!((again.address(1), again.address(2)), (None, Some("b:2".into())));
        fs_err::write(path(dir.path()), "{").expect("written");
        assert!(
            PeerAddressBook::open(dir.path()).entries().is_empty(),
            "damage is no reason not to start"
        );
    }
}
