//! A pipeline as runs store it, and the functions of it that `apply` calls. **This crate is frozen.**
//!
//! A coordinator rebuilds its state by replaying commands that any earlier release logged, and no
//! state version protects the code here. So each function must give the same result for a stored
//! pipeline as it did in every release.
//!
//! * Allowed: a new function; a new variant; a new optional field, which is not written at its default
//!   and whose default keeps the old meaning; a refactoring.
//! * Forbidden: another encoding or default of a field; another result for a pipeline that may be
//!   stored. That includes the limits, the order and labels of a matrix's points, the value of an
//!   expression, and the text of an error that `apply` stores. To correct such a rule, let the parser
//!   set a new field, or keep both rules in `apply` behind a state version.
//!
//! Parsing files, diagnostics, warnings and what a submission does to a pipeline can change with any
//! release, and belong in `runyard-pipeline`.
//!
//! Invariant: nothing here uses a clock, the file system or a random source.

mod day;
pub mod expr;
mod matrix;
mod messages;
mod model;
pub mod number;
mod private_server;
mod role;
mod select;
mod tiers;

pub use day::Day;
pub use matrix::{MatrixError, Point, RUN_TASKS_MAX, STAGE_TASKS_MAX, expand_matrix};
pub use messages::{closest_match, excerpt, without_credentials};
pub use model::*;
pub use role::{FanOut, StageRole};
pub use select::{SelectError, Selection, data_dependencies};
