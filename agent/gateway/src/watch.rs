//! Observes a deployment's requests and feeds them to the tests that compare each revision with its
//! predecessor. The statistics are in [`runyard_evaluation::watch`].

mod baseline_store;
mod body_reader;
mod bursts;
mod coverage;
mod fields;
mod monitors;
mod observation;
mod outage;
mod replica_history;
mod request_profile;
#[cfg(test)]
mod simulation;
mod state;
mod streak;
mod watched_revision;

pub(crate) use baseline_store::BaselineStore;
pub(crate) use body_reader::BodyReader;
pub(crate) use monitors::Watch;
pub(crate) use observation::{Observation, RequestEnd, RoutingTicket};
pub(crate) use request_profile::RequestProfile;
