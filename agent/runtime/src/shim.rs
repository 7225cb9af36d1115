//! The shim: a small process that supervises one worker and is PID 1 of its PID namespace.
//!
//! The shim owns the stage's processes, output and exit status, so the agent can crash, restart or
//! be upgraded while the stage runs. It is single-threaded and uses only std and nix. Protocol v1
//! is frozen, because a shim may be weeks older than the agent that adopts it.
//!
//! The worker's directory contains:
//!
//! * `spec`: a [`crate::WorkerSpec`].
//! * `lock`: the shim holds an flock on it while the shim or any process of the stage is alive, and
//!   the keeper holds it if the shim is killed. It contains `pid boot-id started-ms began-ticks`,
//!   where the last field is the shim's start time from `/proc/PID/stat`.
//! * `spool/`: the output, see [`crate::spool`].
//! * `reads`: the [`crate::HostReads`], if there are any, written before the status.
//! * `status`: the [`crate::ExitStatus`], written at the end.
//! * `sock`: a Unix socket, bound within the worker's first 50 ms.
//!
//! The socket accepts these lines, and responds to anything else with `error WHY`:
//!
//! * `ping` → `ok PID LOG_OFFSET running|ended`.
//! * `stop GRACE_MS` → `ok`: sends SIGTERM to all processes, and SIGKILL after the grace period.
//! * `deadline BOOTTIME_MS` → `ok`: stops the stage at that time. Replaces any earlier deadline.
//! * `signal N` → `ok`: sends a signal to the stage's process group.
//!
//! A worker is *finished* once `status` exists. It is *released* once `lock` is also free, which
//! means that none of its processes is left.

mod closed_devices;
mod container_env;
mod container_stop;
mod control;
mod event_loop;
mod host_reads;
mod host_shutdown;
mod keeper;
mod mounts;
mod namespaces;
mod read_only;
mod stage;
mod stage_log;
mod start;

pub(crate) use closed_devices::stage_variables;
pub(crate) use container_env::push_export_line;
pub use host_reads::HostReads;
pub(crate) use keeper::{IDLE_MESSAGE, LaunchRequest, PACKET_MAX, PATH_MAX, run_keeper};
pub use read_only::with_read_only_paths;
pub(crate) use stage::StageCommand;
pub(crate) use start::STATUS_RESERVED_BYTES;
