//! The coordinator: services, reconcilers and the read model.
//!
//! Invariant: nothing here is the truth. What the replicated state does not hold can be lost at any moment
//! and is found again: from the agents' reports, the log's events or the blob store.

mod access;
mod archive;
mod authority;
mod backup;
mod certificate;
mod clock;
mod commit;
mod config;
mod contentkey;
mod core;
mod disks;
mod errors;
mod expiry;
mod http;
mod jointoken;
mod latest;
pub mod leader;
mod live;
mod load;
mod logs;
mod moving;
mod neighbours;
mod node_timeouts;
mod peers;
mod place;
mod readers;
mod readmodel;
mod reconcile;
mod replace;
mod revocation;
mod rpc_policy;
mod run;
mod sealing;
mod services;
mod session;
mod shorten;
mod stagecache;
mod stagespec;
mod surveys;
mod tally;
mod timings;
mod trend;
mod truth;
mod versions;
mod views;

pub use authority::AuthorityError;
pub use backup::{
    Authority, BackupError, FoundBlobs, Listed, Recovered, Recovery, Restored, StoreSummary,
    Summary, Verified, backups_of, check_whole, inspect, list, recover, restore, verify,
};
pub use certificate::RenewError;
pub use commit::{COMMIT, VERSION};
pub use config::{GivenAuthority, InitError, Initialised, ServerConfig, init, init_under};
pub use node_timeouts::{NodeTimeoutError, NodeTimeouts};
pub use peers::{EnterError, Entered, SharedError, enter};
pub use reconcile::gate_child::gate_child_main;
pub use run::{Ended, ServerError, Started, start};
pub use versions::KeepError;
