//! What only older versions need. A new cluster with current pipeline files depends on none of it.
//!
//! `source_holds` and `own_changes` are for pipeline files before version 3. `migrate` and
//! `unrecorded` are for what was released before state version 6.

mod migrate;
mod own_changes;
mod source_holds;
mod unrecorded;

pub(super) use source_holds::KeptSuspects;
