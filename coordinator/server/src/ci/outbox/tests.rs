//! Tests of the outbox.

mod comment;
mod delivery;
mod queue;
mod status;
