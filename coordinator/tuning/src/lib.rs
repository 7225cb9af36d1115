//! Pure samplers for hyperparameter search.
//!
//! Invariant: the samplers use no clock, I/O or external randomness. A point is a function of the
//! space, the seed and the trial number, so a sweep resumes with the same trials after a failover.

mod grid;
mod random;
mod space;

pub use grid::{GridError, GridSampler, POINTS_MAX};
pub use random::RandomSampler;
pub use space::{Dimension, HyperparamValue, Scale, SearchPoint, SearchSpace, SearchSpaceError};
