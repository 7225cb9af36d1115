//! The coordinator: gRPC and HTTP services, agent sessions, controllers and startup.
//!
//! Invariant: only the replicated state is authoritative. Everything else here can be lost at any moment and is rebuilt
//! from the agents' reports, the log's events or the blob store.
//!
//! The modules form layers. Each uses only modules in the rows below its own, or earlier in its row.
//!
//! | Modules | Subject |
//! |---|---|
//! | `startup` | Starts and stops a coordinator, builds its context and its routes |
//! | `ci` | Polls repositories, starts their runs, and delivers statuses and notifications |
//! | `api`, `web` | The gRPC services for users; the web UI and the JSON API |
//! | `mlflow` | MLflow's REST protocol |
//! | `context` | The full set of handles, from which each part below gets its own subset |
//! | `cluster`, `controllers` | Coordinators among themselves; the leader's control loops |
//! | `agents` | Enrolment, sessions, reports and logs of agents |
//! | `repositories` | Git and forge clients of connected repositories, and the outcome of their last polls |
//! | `metrics`, `admission`, `audit`, `auth` | What every request passes through |
//! | all others | Small helpers and tables |

mod admission;
mod agents;
mod api;
mod audit;
mod auth;
mod build_info;
mod ci;
mod cluster;
mod config;
mod context;
mod controllers;
mod grpc_status;
mod http_error;
mod metrics;
mod mlflow;
mod mlflow_error;
mod mlflow_policy;
mod proposals;
mod repositories;
mod rpc_policy;
mod stage_cache;
mod startup;
mod storage_roots;
#[cfg(test)]
mod testing;
mod tracking;
mod web;

pub use build_info::COMMIT;
pub use cluster::certificate_renewal::CertRenewalError;
pub use cluster::join::{JoinClusterError, JoinedCluster, join as enter};
pub use cluster::versions::PreUpgradeBackupError;
pub use config::ServerConfig;
pub use controllers::gate::child_process::gate_child_main;
pub use runyard_backup::{
    BackupDir, BackupError, BackupSummary, BlobCheckReport, ClusterRecovery, ListedBackup,
    RecoveryReport, RestoreCa, RestoreReport, StoreSummary, VerifiedBackup, backup_size, inspect,
    list, prepare_recovery, resolve_backup_dir, restore, verify, verify_backup_file,
};
pub use runyard_datadir::error::InitError;
pub use runyard_datadir::init::{ExternalCa, InitReport, init, init_cluster_with_ca};
pub use runyard_datadir::shared_blob_dir::SharedBlobDirError;
pub use runyard_leader::node_timeouts::{NodeTimeoutError, NodeTimeouts};
pub use runyard_pki::error::CaSetError;
pub use runyard_support::VERSION;
pub use startup::{RunningServer, ServerError, ShutdownReason, start};
pub use web::preview_child_main;
