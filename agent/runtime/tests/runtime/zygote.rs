//! Tests that no worker is lost when a zygote dies, at any point.

use std::path::Path;

use crate::common::{Gate, Yard, ended, kill9, until};
use runyard_runtime::{LaunchError, Launcher, WorkerDir};

/// Runs a worker through a launcher whose first zygote is paused at the given point of its exit
/// (`../bin/shim.rs`).
fn outlasts(point: &str) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let program = folder.path().join("zygote");
    std::fs::hard_link(env!("CARGO_BIN_EXE_runyard-shim-test"), &program).expect("linked");
    let order = program.with_extension("dies");
    std::fs::write(&order, point).expect("written");
    let yard = Yard { launcher: Launcher::new(&program).expect("a launcher"), ..Yard::new() };
    until("it to be dying", || !order.exists());
    let dying = yard.launcher.zygote_pid();
    assert_eq!(yard.run(&yard.script("exit 2")).1.code, Some(2));
    assert_ne!(yard.launcher.zygote_pid(), dying);
}

#[test]
fn a_dead_zygote_is_replaced() {
    let yard = Yard::new();
    kill9(yard.launcher.zygote_pid().expect("a zygote"));
    assert_eq!(yard.run(&yard.script("exit 2")).1.code, Some(2));
    let gate = Gate::new(&yard);
    let worker = yard.start(&yard.script(&format!("{}; exit 3", gate.wait())));
    kill9(yard.launcher.zygote_pid().expect("a zygote"));
    gate.open();
    assert_eq!(ended(&worker).code, Some(3), "a shim died with its zygote");
}

#[test]
fn a_zygote_that_drops_a_request_before_its_socket_is_replaced() {
    outlasts("taking");
}

#[test]
fn a_zygote_that_refuses_requests_and_seems_to_listen_is_replaced() {
    outlasts("closing");
}

#[test]
fn concurrent_launches_succeed_when_zygote_is_killed() {
    let yard = Yard::new();
    let zygote = yard.launcher.zygote_pid().expect("a zygote");
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert_eq!(yard.run(&yard.script("exit 2")).1.code, Some(2)));
        }
        kill9(zygote);
    });
}

#[test]
fn launch_fails_when_every_zygote_dies() {
    let yard = Yard::new();
    let worker = WorkerDir::create(yard.path(), &yard.script("exit 2")).expect("a worker");
    let launcher = Launcher::new(Path::new("/bin/true")).expect("a launcher");
    let error = launcher.launch(worker.path(), &[]).expect_err("no shim comes");
    assert!(matches!(error, LaunchError::Unresponsive { .. }), "{error}");
}
