//! Where tasks run and when they must leave: queue demands, placement, preemption and maintenance windows.

pub mod demands;
pub mod end_times;
mod failed_placements;
pub(crate) mod gangs;
mod input_prefetch;
pub mod input_space;
mod locality;
pub(crate) mod maintenance;
pub mod placement;
pub mod pools;
pub(crate) mod preempt;
pub(crate) mod prefetch;
pub mod queue_report;
mod running_workers;
pub mod sharing;
#[cfg(test)]
mod tests;
