//! Replicates bytes for any [`StateMachine`]: raft driver, durable log, snapshots.
//!
//! * [`Core`] decides: a sync state machine around raft-rs, `step(inputs) -> outputs`.
//! * [`Handle`] is the shell around it: a thread each for raft's clock, the log and the state machine.
//! * [`Lockstep`] is the same peer on one thread, for simulations.
//! * The log and the snapshots are files of our own, written through a [`Disk`].
//!
//! Invariant: nothing here knows what the bytes mean, and no type of raft-rs leaves this crate.

mod anew;
mod applier;
mod boot;
mod config;
mod core;
mod disk;
mod error;
mod ids;
mod lockstep;
mod log;
mod machine;
mod members;
mod room;
mod shell;
pub mod sim;
mod snapshot;
mod transfer;

pub use anew::{Remains, begin_from, salvage};
pub use boot::{Founding, discard_unstarted, enter, identity, init};
pub use config::{Config, FatalHook, LeaderHook, Transport, WriteHook};
pub use core::{
    Answer, Applicable, Body, Change, Core, CoreConfig, CoreStatus, Envelope, Input, Outputs, Role,
};
pub use disk::{DirLock, Disk, DiskFile, LockError, OsDisk};
pub use error::{CannotApply, Fatal, ProposeError, ReadError, RestoreError, StartError};
pub use ids::{GroupId, Identity, PeerId};
pub use lockstep::{Effects, Lockstep};
pub use machine::{Serialise, StateMachine};
pub use members::Members;
pub use room::{DiskState, SLOW_DISK};
pub use shell::{ChangeDone, Handle, Inlet, ProposeDone, ReadDone, Status, start};
pub use snapshot::SnapshotMark;
pub use transfer::{DownloadError, SnapshotDownload, SnapshotFile};
