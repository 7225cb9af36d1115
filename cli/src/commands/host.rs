//! Everything that needs the coordinator's or the agent's code.
//!
//! Invariant: no other module names those crates. Each item that is used outside this module has a
//! counterpart in `host_stub`.

pub(super) mod agent;
mod allocator;
pub(super) mod backup;
mod child_process;
pub(super) mod demo;
pub(super) mod dev;
mod gpu_flags;
mod hardening;
mod logging;
pub(super) mod recover;
mod sd_notify;
pub(super) mod server;
mod signals;

use std::path::PathBuf;

use runyard_daemon::diagnostics;
use runyard_errors::{CliErrorKind, ErrorContext as _, Result};
use runyard_proto::v1::HostCheck;

pub(crate) use self::allocator::limit_malloc_arenas;
pub(crate) use self::child_process::run_if_child_process;
pub(super) use self::dev::workstation::offer_workstation;

/// The name of this build in `runyard version`.
pub(super) const BUILD: &str = "full";

/// Returns the path of this binary, from which coordinators and agents can be started.
pub(super) fn full_binary() -> Result<PathBuf> {
    std::env::current_exe()
        .context(CliErrorKind::Failed, || "failed to locate the runyard binary".into())
}

/// Checks that this host can run `dev`, `demo`, and its agent if it has one.
pub(super) async fn doctor_checks() -> Vec<HostCheck> {
    let mut checks = vec![diagnostics::check_python().await, diagnostics::check_open_files()];
    if let Some(dir) = agent::find_local_agent_dir() {
        checks.extend(diagnostics::check_host(&dir).await);
    }
    checks
}
