//! Tests installing and uninstalling as users do: the install script, the package and the systemd
//! units.

pub(crate) mod debian;
mod kubernetes;
mod manifests;
mod nginx;
mod reboots;
pub(crate) mod release;
mod script;
mod slurm;
mod supervised;
mod systemd;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
