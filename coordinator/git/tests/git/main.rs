//! Tests against real git, git-lfs and sshd processes, with servers on loopback.

mod checkout;
mod credentials;
mod fixture;
mod history;
mod http_server;
mod lfs;
mod limits;
mod merge;
mod partial;
mod ssh;
mod submodules;

runyard_testkit::kill_descendants_on_exit!();
