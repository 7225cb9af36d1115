//! What is needed to list, filter and search: derived from the state's events, deletable at any time.
//!
//! Invariant: nothing is decided by what stands here, and a broken read model stops no write.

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
