//! The coordinator: its gRPC services for users, and the startup that connects all other parts.
//!
//! Invariant: only the replicated state is authoritative. Everything else here can be lost at any moment and is rebuilt
//! from the agents' reports, the log's events or the blob store.
//!
//! The modules form layers. Each uses only modules in the rows below its own, or earlier in its row.
//!
//! | Modules | Subject |
//! |---|---|
//! | `startup` | Starts and stops a coordinator, builds its context and its routes |
//! | `ci`, `mlflow`, `web` | Connect the crates of those names to this one, and test them on a whole coordinator |
//! | `api` | The gRPC services for users |
//! | `context` | The full set of handles, from which each crate below gets its own subset |
//! | all others | Small helpers and tables |

mod api;
mod ci;
mod config;
mod context;
mod mlflow;
mod sso;
mod startup;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod web;

pub use config::ServerConfig;
pub use runyard_backup::{
    BackupDir, BackupError, BackupSummary, BlobCheckReport, ClusterRecovery, ListedBackup,
    RecoveryReport, RestoreCa, RestoreReport, StoreSummary, VerifiedBackup, backup_size,
    credentials_recorded_ms, inspect, list, prepare_recovery, reclaim_store, resolve_backup_dir,
    restore, restore_as, restored_store_use, verify, verify_backup_file,
};
pub use runyard_cluster::certificate_renewal::CertRenewalError;
pub use runyard_cluster::join::{JoinClusterError, JoinedCluster, join as enter};
pub use runyard_cluster::versions::PreUpgradeBackupError;
pub use runyard_controllers::gate::child_process::gate_child_main;
pub use runyard_datadir::error::InitError;
pub use runyard_datadir::init::{
    ExternalCa, INITIAL_ADMIN, InitReport, init, init_cluster_with_ca,
};
pub use runyard_datadir::restored::RestoreMode;
pub use runyard_datadir::shared_blob_dir::SharedBlobDirError;
pub use runyard_leader::node_timeouts::{NodeTimeoutError, NodeTimeouts};
pub use runyard_pki::error::CaSetError;
pub use runyard_requests::audit::AuditRecord;
pub use runyard_requests::audit::surviving::SurvivingAudit;
pub use runyard_support::VERSION;
pub use runyard_web::preview_child_main;
pub use startup::{RunningServer, ServerError, ShutdownReason, start};
