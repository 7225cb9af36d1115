//! The health of this coordinator: its disks, its bucket, and whether it is ready to serve.

mod bucket_health;
pub(crate) mod disks;
pub(crate) mod readiness;
pub(crate) mod store_ownership;
