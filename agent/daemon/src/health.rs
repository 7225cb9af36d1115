//! Monitoring of the node: disk pressure, disk and GPU faults, idle GPUs, and `/metrics`.

mod disk_check;
mod gpu_monitor;
mod idle_gpus;
mod input_space;
pub(crate) mod metrics;
mod pressure;

pub(crate) use disk_check::watch_disk;
pub(crate) use gpu_monitor::watch_gpus;
pub(crate) use input_space::measure_input_space;
pub(crate) use pressure::{NodePressure, watch_pressure};
