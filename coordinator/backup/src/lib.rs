//! Backups of the replicated state: the file format, verification, the schedule, restore, and recovery from the last coordinator.
//!
//! Invariant: a backup holds the CA's private key only in encrypted form, and never holds the key that decrypts it.

mod credentials;
mod directory;
mod error;
mod format;
mod header;
mod location;
mod restore;
mod retention;
mod schedule;
mod shared_store;
mod verify;
mod write;

pub use credentials::{CredentialRecord, credentials_recorded_ms, lost_revocations};
pub use directory::{
    ListedBackup, create_scheduled, list, list_in_store, prune, resolve_backup_dir,
};
pub use error::BackupError;
pub use format::verify_backup_file;
pub use header::{BackupSummary, StoreSummary};
pub use location::{BackupDir, backup_size};
pub use restore::{
    ClusterRecovery, RecoveryReport, RestoreCa, RestoreReport, prepare_recovery, restore,
    restore_as,
};
pub use retention::{
    describe_saved_backup_end, for_each_retained_state, prune_saved_backup_copies,
    retain_saved_backup,
};
pub use schedule::{BackupAction, next_backup_action};
pub use shared_store::{reclaim_store, restored_store_use};
pub use verify::{BlobCheckReport, VerifiedBackup, inspect, verify};
pub use write::write;
