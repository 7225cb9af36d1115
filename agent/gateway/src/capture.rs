//! Records requests and labels in a spool on disk, from which the daemon uploads them.
//!
//! A request's [`Recording`] copies bytes or assembles a stream, and ends in a bounded `queue`. The
//! `writer` thread parses the bodies, removes the dropped fields and appends to the deployment's `spool`.
//!
//! Invariant: no request waits for the writer or the disk, and only parsed JSON without the dropped
//! fields is written, besides the uploaded files that `files` asks for.

mod queue;
mod raw_request;
mod recording;
mod segment_file;
mod spool;
mod spools;
mod streamed_answer;
mod writer;

pub(crate) use queue::{CaptureQueue, CaptureTarget};
pub(crate) use recording::Recording;
pub use spool::{SegmentUpload, SpoolName, UploadResult};
pub use spools::{CaptureSpools, remove_capture_spools};
pub(crate) use writer::CaptureWriter;
