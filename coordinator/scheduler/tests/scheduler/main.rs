//! Integration tests of the scheduler: recorded scenarios and property tests.

mod common;
mod properties;
mod scenarios;
