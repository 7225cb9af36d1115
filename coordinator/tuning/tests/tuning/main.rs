//! Tests of the samplers, the stopping rules and the summaries of a sweep.

mod common;
mod distributions;
mod samplers;
mod summaries;
