//! Applies a rotated certificate authority or encryption key when it appears in the replicated state.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use runyard_pki::identity::ClusterIdentity;
use runyard_replication::ReplicatedState;
use runyard_support::error_chain;
use tokio_util::sync::CancellationToken;

/// Retry interval after a failure to apply new CAs or keys.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between checks. Under load the state changes constantly, and each check wakes a
/// thread.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Follows the CAs in the replicated state until the coordinator stops, reissuing this
/// coordinator's certificates after each change.
pub async fn follow(
    replicated: ReplicatedState,
    cluster: Arc<ClusterIdentity>,
    dir: PathBuf,
    stop: CancellationToken,
) {
    let mut changes = replicated.watch();
    let mut are_certificates_current = true;
    loop {
        changes.mark_unchanged();
        let result = adopt_updates(&replicated, &cluster, &dir, are_certificates_current).await;
        are_certificates_current = result.is_ok();

        let wait_for_change = async {
            match result {
                Ok(()) => {
                    tokio::time::sleep(CHECK_INTERVAL_MIN).await;
                    changes.changed().await.is_ok()
                }
                Err(reason) => {
                    tracing::error!(why = %reason, "failed to apply the cluster's new CA or sealing key; will retry");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    true
                }
            }
        };
        // Cancel-safe: it only sleeps and watches a value.
        if stop.run_until_cancelled(wait_for_change).await != Some(true) {
            return;
        }
    }
}

/// Adopts any newer CAs and encryption key. Renews this coordinator's certificates, unless the CAs
/// are unchanged and `are_certificates_current` is set.
async fn adopt_updates(
    replicated: &ReplicatedState,
    cluster: &ClusterIdentity,
    dir: &Path,
    are_certificates_current: bool,
) -> Result<(), String> {
    let current_cas = cluster.authorities();
    let state = Arc::clone(&replicated.local_view().state);
    let sealing_key =
        cluster.encryption_key_for_state(&state).map_err(|error| error_chain(&error))?;
    let newer_cas = current_cas.adopt_newer(&state, dir, &cluster.cluster_id, &sealing_key);
    match newer_cas.map_err(|error| error_chain(&error))? {
        Some(newer_cas) => cluster.authorities.store(Arc::new(newer_cas)),
        None if are_certificates_current => return Ok(()),
        None => {}
    }

    cluster.certificates.renew().await?;
    tracing::info!(pins = ?cluster.authorities().pins(), "cluster CAs updated");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use runyard_encryption::EncryptionKey;
    use runyard_pki::authority::CaSet;
    use runyard_pki::error::CaSetError;
    use runyard_state::State;
    use runyard_state::entity::{self, Ciphertext};
    use runyard_transport::CaPin;
    use runyard_transport::ca::Ca;

    /// Produces the state at each step of a CA rotation.
    struct CaRotationFixture {
        old: Ca,
        new: Ca,
        key: EncryptionKey,
    }

    fn made() -> Ca {
        Ca::create("test", SystemTime::now()).expect("a CA")
    }

    impl CaRotationFixture {
        fn new() -> Self {
            Self { old: made(), new: made(), key: EncryptionKey::generate().expect("random bytes") }
        }

        fn state(&self, revision: u64) -> State {
            let sealed = |ca: &Ca| entity::StoredCa {
                certificates: ca.to_pem(),
                key: Ciphertext(self.key.encrypt("group", ca.key_der()).expect("sealed")),
            };
            let (old, new) = (sealed(&self.old), sealed(&self.new));
            let authorities = match revision {
                1 => entity::CaBundle { revision, active: old, next: Some(new), previous: None },
                2 => entity::CaBundle { revision, active: new, next: None, previous: Some(old) },
                _ => entity::CaBundle { revision, active: new, next: None, previous: None },
            };
            let mut state = State::default();
            state.authorities = Some(authorities.into());
            state
        }
    }

    #[test]
    fn f42_coordinator_persists_and_uses_newest_known_ca_set() {
        let rotation = CaRotationFixture::new();
        let (old, new) = (rotation.old.pin(), rotation.new.pin());
        let (folder, key) = (tempfile::tempdir().expect("a folder"), &rotation.key);
        let load_ca_set = || CaSet::load(folder.path(), made(), "group", key).expect("read");
        let steps: [(CaPin, CaPin, usize); 3] = [(old, new, 2), (new, new, 2), (new, new, 1)];
        for (revision, (shown, signs, trusted)) in (1..).zip(steps) {
            let state = rotation.state(revision);
            let newer =
                load_ca_set().adopt_newer(&state, folder.path(), "group", key).expect("it opens");
            for held in [newer.expect("it is newer"), load_ca_set()] {
                let pins = (held.current.pin(), held.newest().pin(), held.trusted().count());
                assert_eq!(pins, (shown, signs, trusted));
            }
        }
        // After a power cut, the local log may be older than the CAs that this coordinator has
        // already adopted.
        for revision in 1..=3 {
            let state = rotation.state(revision);
            let older =
                load_ca_set().adopt_newer(&state, folder.path(), "group", key).expect("it opens");
            assert!(older.is_none(), "{revision}");
        }
        let other = EncryptionKey::generate().expect("random bytes");
        let refused = CaSet::load(folder.path(), made(), "group", &other).err();
        assert!(matches!(refused, Some(CaSetError::CannotDecrypt)), "{refused:?}");
    }
}
