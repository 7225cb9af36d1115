//! Integration tests of the scheduler: recorded scenarios and property tests.

mod common;
mod gpu_models;
mod properties;
mod scenarios;
mod share_properties;
mod shares;
