//! Replicates opaque commands for any [`StateMachine`]. Provides the Raft driver, the write-ahead
//! log (WAL) and snapshots.
//!
//! * [`RaftCore`] makes all decisions. It is a synchronous state machine around raft-rs:
//!   `step(inputs) -> outputs`.
//! * [`RaftHandle`] is the shell that runs the core, with one thread each for the Raft clock, the
//!   WAL and the state machine.
//! * [`LockstepPeer`] runs the same peer on a single thread, for simulations.
//! * The WAL and snapshots use this crate's own file formats and are written through a [`Disk`].
//!
//! Invariant: this crate never interprets the commands, and exposes no raft-rs types.

mod applier;
mod bootstrap;
mod codec;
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
pub use disk_admission::{DiskState, SLOW_DISK_THRESHOLD};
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
