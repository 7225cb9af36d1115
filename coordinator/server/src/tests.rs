//! Tests of the crates below this one that need its services or its startup.

mod archived_logs;
mod blob_migration;
// Only debug builds can inject a divergence.
#[cfg(debug_assertions)]
mod divergence;
mod follower_reads;
mod input_lookup;
mod snapshots;
mod tracked_runs;
