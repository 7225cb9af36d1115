//! Tests of the outbox.

mod comment;
mod queue;
mod status;
