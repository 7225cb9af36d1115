//! The replicated state: commands, entities and `apply`.
//!
//! Invariant: `apply` is a pure function of the log. It reads no clock, file, archive or random
//! source and iterates only in key order, so the same log gives the same state on every peer.

mod apply;
mod blob_lifetime;
mod blob_ref;
mod blob_refs;
mod captured_rows;
mod clock;
mod collection_switch;
mod command;
mod compact_serde;
mod compact_types;
mod decay;
mod deployment_urls;
pub mod entity;
mod error;
mod event;
mod invariants;
mod joined_member;
mod new_features;
mod recovery;
mod registry_invariants;
mod release_version;
mod released_content;
mod state;
mod sweep_invariants;
mod sweeps;
mod version;
mod version_gates;
mod wording;

pub use apply::REGISTRY_READS_MAX;
pub use apply::{
    PREFETCH_CHAIN_MAX, ReleaseStatus, ReleaseSubject, SECRETS_MAX, ServedRelease, ServedRole,
    StageModel,
};
pub use blob_lifetime::{BlobLifetime, RetentionRules, RunRetention};
pub use blob_ref::{BlobOwner, BlobPart, BlobRef, BlobShape, StorageKind};
pub use clock::{EntryTimestamp, StateClock};
pub use command::*;
pub use compact_types::{BoxedDefault, CompactMap, DefaultRef};
pub use decay::USAGE_HALF_LIFE;
pub use error::CommandError;
pub use event::{Event, EventKind, EventNumber};
pub use invariants::{StateViolation, check_invariants};
pub use new_features::stage_uses_v4_features;
pub use state::{ApplyResult, CommandReply, FiringWait, RunRef, StageRef, State, StateLimits};
pub use sweeps::is_trial;
pub use version::{OLDEST_SERVED_VERSION, STATE_VERSION};
pub use wording::Wording;
