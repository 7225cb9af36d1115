//! Tests of the set metrics.
