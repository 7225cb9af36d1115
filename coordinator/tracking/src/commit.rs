//! Group commit, and the points that wait for it.

mod buffer;
mod cell;
mod committer;
mod draft;

pub(crate) use buffer::{BufferingSwitch, PointBuffer};
pub(crate) use cell::ProjectCell;
pub(crate) use draft::CommitDraft;
