//! The health of this coordinator: its disks, its bucket, and whether it is ready to serve.

mod bucket_health;
pub mod disks;
pub mod readiness;
pub mod store_ownership;
