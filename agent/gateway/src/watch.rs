//! Observes a deployment's requests and feeds them to the tests that compare each revision with its
//! predecessor. The statistics are in [`runyard_evaluation::watch`].

mod baseline_store;
mod fields;
mod monitors;
mod observation;
mod watched_revision;

pub(crate) use baseline_store::BaselineStore;
pub(crate) use monitors::Watch;
pub(crate) use observation::{Observation, RequestEnding, RoutingTicket};
