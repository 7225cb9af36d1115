//! Integration tests of GPU discovery and health checks, against a fake driver and real GPUs.

mod docs;
mod driver;
mod gpu;

runyard_testkit::kill_descendants_on_exit!();
