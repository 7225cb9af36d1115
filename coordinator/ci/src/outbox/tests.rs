//! Tests of the outbox.

mod comment;
mod headline;
mod queue;
mod status;
