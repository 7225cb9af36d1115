//! The read model: an index for listing, filtering and searching. It is derived from the state's
//! events and can be deleted at any time.
//!
//! Invariant: no decision depends on the read model, and a broken read model never blocks a write.

pub(crate) mod archives;
pub mod error;
mod event_pages;
mod keys;
mod progress;
pub mod query;
pub mod row;
pub mod store;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod write;
