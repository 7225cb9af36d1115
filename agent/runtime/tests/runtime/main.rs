//! Integration tests of the worker runtime, with real shim processes.

mod common;
mod devices;
mod directory_reuse;
mod environments;
mod escapes;
mod exec;
mod graceful_stop;
mod host_reads;
mod host_shutdown;
mod hung_file_server;
mod installers;
mod isolation;
mod keepers;
mod output;
mod privacy;
mod read_only;
mod worker_dir_format;
mod workers;
mod zygote;

runyard_testkit::kill_descendants_on_exit!();
