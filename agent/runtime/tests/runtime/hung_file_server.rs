//! F33: tests with a stage whose executable is on an unresponsive file server.

use std::fs::File;
use std::os::unix::net::UnixListener;
use std::process::Command;
use std::time::Duration;

use crate::common::hung_mount::Silent;
use crate::common::{LONG, Yard, until};
use nix::fcntl::{Flock, FlockArg};
use runyard_runtime::{IsolationMode, WorkerDir, WorkerDirState, WorkerError};
use runyard_testkit::{close_listener, scaled_timeout, skip};

#[test]
fn f33_shim_blocked_on_hung_file_server_can_be_killed_cleanly() {
    let yard = Yard::new();
    let silent = match Silent::mount(&yard.path().join("silent")) {
        Ok(silent) => silent,
        Err(e) => return skip(format!("a dead file server: no FUSE can be mounted here: {e}")),
    };
    for isolate in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let mut spec = yard.script("");
        (spec.argv, spec.isolation) = (vec![silent.path.join("train").into()], isolate);
        let worker = yard.start(&spec);
        worker.stop(Duration::ZERO).expect_err("nobody listens");
        assert_eq!(worker.state().expect("a state"), WorkerDirState::Running, "{isolate:?}");
        assert!(worker.kill_shim("it was deaf").expect("allowed"), "{isolate:?}");
        until("the lock to fall", || !worker.is_alive().expect("looked"));
        assert_eq!(worker.state().expect("a state"), WorkerDirState::Lost { rebooted: false });
        assert_eq!(worker.kill_reason().as_deref(), Some("it was deaf"));
        assert!(
            worker.kill_leftovers(scaled_timeout(LONG)).expect("cleaned").is_empty(),
            "{isolate:?}"
        );
        assert!(!worker.kill_shim("again").expect("looked"), "it is gone");
        assert_eq!(worker.kill_reason().as_deref(), Some("it was deaf"));
        worker.remove().expect("removed");
    }
}

#[test]
fn f30_kill_does_not_signal_reused_pid() {
    let yard = Yard::new();
    let worker = WorkerDir::create(yard.path(), &yard.script("true")).expect("a worker");
    assert!(!worker.kill_shim("never begun").expect("looked"));
    let mut foreign = Command::new("sleep").arg("100").spawn().expect("a sleeper");
    let boot = runyard_runtime::clock::boot_id();
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", foreign.id())).expect("it lives");
    let began = stat.rsplit(") ").next().and_then(|rest| rest.split(' ').nth(19)).expect("a field");
    let lock = hold(&worker);
    // The lock names this PID, but for a shim that started earlier, ran in an earlier boot, or is
    // too old to record its start time.
    for claim in [format!("{boot} 1 1"), format!("11111111-2222 1 {began}"), format!("{boot} 1")] {
        let text = format!("{} {claim}\n", foreign.id());
        std::fs::write(worker.path().join("lock"), text).expect("written");
        assert!(!worker.kill_shim("deaf").expect("looked"), "{claim}");
        assert_eq!(worker.kill_reason(), None);
        assert!(foreign.try_wait().expect("looked").is_none(), "a foreign process was killed");
    }
    // The lock names exactly this process, but it is not held, so the shim counts as dead.
    let text = format!("{} {boot} 1 {began}\n", foreign.id());
    std::fs::write(worker.path().join("lock"), text).expect("written");
    drop(lock);
    assert!(!worker.kill_shim("deaf").expect("looked"));
    assert!(foreign.try_wait().expect("looked").is_none(), "it was killed after its end");
    let _lock = hold(&worker);
    assert!(worker.kill_shim("deaf").expect("allowed"));
    assert!(!foreign.wait().expect("reaped").success());
    assert_eq!(worker.kill_reason().as_deref(), Some("deaf"));
}

/// Holds the worker's lock to simulate a live shim.
fn hold(worker: &WorkerDir) -> Flock<File> {
    let mut options = File::options();
    let file = options.write(true).create(true).truncate(false).open(worker.path().join("lock"));
    Flock::lock(file.expect("opened"), FlockArg::LockExclusive).expect("free")
}

#[test]
fn f33_stop_reports_unresponsive_shim_and_succeeds_for_exited_shim() {
    let yard = Yard::new();
    let worker = WorkerDir::create(yard.path(), &yard.script("true")).expect("a worker");
    let lock = hold(&worker);
    let is_silent = || matches!(worker.stop(Duration::ZERO), Err(WorkerError::Unresponsive { .. }));
    assert!(is_silent(), "without a socket");
    let mute = UnixListener::bind(worker.path().join("sock")).expect("bound");
    assert!(is_silent(), "it never answers");
    close_listener(mute);
    assert!(is_silent(), "nobody is behind its socket");
    drop(lock);
    worker.stop(Duration::ZERO).expect("it has ended");
}
