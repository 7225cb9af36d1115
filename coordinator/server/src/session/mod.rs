//! The service for agents: sessions, heartbeats, seals, live tails.

mod checkpoints;
mod clones;
mod convert;
pub(crate) mod desired;
mod devices;
mod enrol;
mod finish;
mod idle;
mod ingest;
mod leaving;
mod lost;
mod orphans;
mod outputs;
mod probation;
mod push;
mod seal;
mod secrets;
mod service;

pub(crate) use checkpoints::{complaint, has_news};
pub use convert::hello;
pub(crate) use enrol::EnrolService;
pub(crate) use idle::follows as follows_from_idle;
pub use ingest::{TakenIn, note_revisions, releases, take_in};
pub(crate) use ingest::{ingest_workers, step};
pub(crate) use lost::close_removed;
pub use lost::{closable, missing};
pub use orphans::{news as orphans_news, note as note_orphans};
pub use push::Pushed;
pub use seal::sealed;
pub use secrets::secrets_for;
pub use service::admit;
pub(crate) use service::{AgentService, welcome};
