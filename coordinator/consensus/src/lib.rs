//! Replicates bytes for any [`StateMachine`]: raft driver, durable log, snapshots.
//!
//! * [`RaftCore`] decides: a sync state machine around raft-rs, `step(inputs) -> outputs`.
//! * [`RaftHandle`] is the shell around it: a thread each for raft's clock, the log and the state machine.
//! * [`LockstepPeer`] is the same peer on one thread, for simulations.
//! * The log and the snapshots are files of our own, written through a [`Disk`].
//!
//! Invariant: nothing here knows what the bytes mean, and no type of raft-rs leaves this crate.

mod applier;
mod bootstrap;
mod config;
mod core;
mod disk;
mod disk_admission;
mod error;
mod ids;
mod lockstep;
mod log;
mod machine;
mod members;
mod recovery;
mod shell;
pub mod sim;
mod snapshot;
mod snapshot_transfer;

pub use bootstrap::{BootstrapConfig, discard_unstarted, identity, init, init_joining};
pub use config::{FatalHook, LeaderHook, RaftConfig, RaftTransport, WriteHook};
pub use core::{
    ApplyItem, CoreConfig, CoreStatus, EntryPayload, MembershipChange, OutboundMessage, RaftCore,
    RaftInput, RaftOutputs, RaftResponse, RaftRole,
};
pub use disk::{DirLock, Disk, DiskFile, LockError, OsDisk};
pub use disk_admission::{DiskState, SLOW_DISK};
pub use error::{CannotApply, FatalError, ProposeError, ReadError, RestoreError, StartError};
pub use ids::{ClusterId, PeerId, PeerIdentity};
pub use lockstep::{LockstepPeer, StepEffects};
pub use machine::{SnapshotSerializer, StateMachine};
pub use members::Members;
pub use recovery::{RecoveredPeer, init_from_snapshot, salvage};
pub use shell::{
    ChangeCallback, ProposeCallback, RaftHandle, RaftInputSender, RaftStatus, ReadCallback, start,
};
pub use snapshot::SnapshotMeta;
pub use snapshot_transfer::{DownloadError, SnapshotDownload, SnapshotFile};
