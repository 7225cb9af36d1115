//! Integration tests of the scheduler: recorded scenarios and property tests.

mod backlogs;
mod common;
mod fair_share;
mod fleet_model;
mod gpu_models;
mod input_space;
mod properties;
mod reservations;
mod scenarios;
mod share_properties;
mod shares;
