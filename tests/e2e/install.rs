//! Getting on a host, and off: the install script, the package and the units, as people use them.

pub(crate) mod debian;
mod kubernetes;
mod manifests;
pub(crate) mod release;
mod script;
mod slurm;
mod supervised;
mod systemd;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
