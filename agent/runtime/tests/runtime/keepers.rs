//! Tests when a keeper and its memory are reused for the next shim, and when they are not.

use std::path::Path;

use crate::common::{Gate, Yard, ended, keeper, kill9, text, until};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use runyard_runtime::{IsolationMode, WorkerDir, WorkerSpec};
use runyard_testkit::skip;

fn is_there(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

/// Returns whether a keeper has a shim waiting for the next worker. Only root can see this.
fn waits(pid: u32) -> bool {
    let receives = format!("{} ", nix::libc::SYS_recvmsg);
    let shims = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    shims.unwrap_or_default().split_whitespace().any(|shim| {
        let call = std::fs::read_to_string(format!("/proc/{shim}/syscall"));
        call.is_ok_and(|call| call.starts_with(&receives))
    })
}

/// Starts workers until one gets the keeper `wanted`. The other workers keep running; otherwise
/// their keepers would be reused, and a keeper that became idle later would never be chosen.
fn start_with(yard: &Yard, spec: &WorkerSpec, wanted: u32) -> WorkerDir {
    let (mut found, mut tries) = (None, 0);
    until("the keeper to be used again", || {
        tries += 1;
        let worker =
            yard.start(&WorkerSpec { uid: format!("{}-{tries}", spec.uid), ..spec.clone() });
        found = Some(worker).filter(|worker| keeper(worker) == wanted);
        found.is_some()
    });
    found.expect("it was found")
}

#[test]
fn reused_keeper_runs_each_worker_in_clean_state() {
    let yard = Yard::new();
    for isolate in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let gate = Gate::new(&yard);
        let mut spec = yard.script(&format!(
            "echo $OWN $$; ls /proc/self/fd | wc -l; umask; {}; exit 3",
            gate.wait()
        ));
        spec.isolation = isolate;
        spec.env.push(("OWN".into(), "first".into()));
        let first = yard.start(&spec);
        let pid = keeper(&first);
        gate.open();
        let was = ended(&first);
        let gate = Gate::new(&yard);
        let mut spec = yard.script(&format!(
            "echo $OWN $$; ls /proc/self/fd | wc -l; umask; {}; exit 3",
            gate.wait()
        ));
        spec.isolation = isolate;
        let second = start_with(&yard, &spec, pid);
        gate.open();
        let is = ended(&second);
        assert_eq!((was.code, is.code), (Some(3), Some(3)), "{isolate:?}");
        assert_eq!(was.isolation_report, is.isolation_report);
        let lines = |worker: &WorkerDir| {
            let text = text(worker);
            let (first, rest) = text.split_once('\n').expect("lines");
            (first.starts_with("first"), rest.to_owned())
        };
        let (mine, rest) = lines(&first);
        assert!(mine, "{rest}");
        assert_eq!(lines(&second), (false, rest), "{isolate:?}");
    }
}

#[test]
fn mount_added_while_shim_is_idle_is_visible_to_its_worker() {
    if !nix::unistd::Uid::effective().is_root() {
        return skip("mounts made while a shim waits: only root makes any");
    }
    // Give this thread and its children private mounts that do not propagate to other namespaces,
    // as in most containers.
    let tried = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNS).expect("a namespace");
        let none = None::<&str>;
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(none, "/", none, private, none).expect("private");
        let yard = Yard::new();
        let data = yard.path().join("data");
        std::fs::create_dir(&data).expect("made");
        let pid = {
            let gate = Gate::new(&yard);
            let worker = yard.start(&yard.script(&gate.wait()));
            let pid = keeper(&worker);
            gate.open();
            ended(&worker);
            pid
        };
        until("a shim to wait", || waits(pid));
        mount(Some("data"), &data, Some("tmpfs"), MsFlags::empty(), none).expect("mounted");
        std::fs::write(data.join("new"), "here").expect("written");
        let (worker, status) = yard.run(&yard.script("cat data/new"));
        nix::mount::umount(&data).expect("unmounted");
        assert_eq!((status.code, text(&worker).as_str()), (Some(0), "here"));
    });
    tried.join().expect("it was there");
}

#[test]
fn worker_leaks_no_file_descriptors_into_keeper() {
    if !nix::unistd::Uid::effective().is_root() {
        return skip("descriptors of keepers: only root sees them");
    }
    let yard = Yard::new();
    for isolate in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let gate = Gate::new(&yard);
        let mut spec = yard.script(&format!("{}; sleep 1000 & echo left behind", gate.wait()));
        spec.isolation = isolate;
        let worker = yard.start(&spec);
        let pid = keeper(&worker);
        gate.open();
        ended(&worker);
        let count = || std::fs::read_dir(format!("/proc/{pid}/fd")).expect("it is there").count();
        until("it to wait for work", || waits(pid));
        let first = count();
        let gate = Gate::new(&yard);
        let mut spec = yard.script(&gate.wait());
        spec.isolation = isolate;
        let next = start_with(&yard, &spec, pid);
        gate.open();
        ended(&next);
        until("it to wait for work", || waits(pid));
        assert_eq!(count(), first, "{isolate:?}");
    }
}

#[test]
fn a29_keeper_is_not_reused_after_secrets_or_killed_shim() {
    let yard = Yard::new();
    let gate = Gate::new(&yard);
    let worker = WorkerDir::create(yard.path(), &yard.script(&gate.wait())).expect("a worker");
    yard.launcher.launch(worker.path(), &[("TOKEN".into(), "hunter22".into())]).expect("launched");
    let pid = keeper(&worker);
    gate.open();
    ended(&worker);
    until("the keeper of secrets to leave", || !is_there(pid));
    let worker = yard.start(&yard.script("sleep 100"));
    let pid = keeper(&worker);
    kill9(worker.shim_pid().expect("readable").expect("a shim"));
    until("the keeper of a killed shim to leave", || !is_there(pid));
    assert_eq!(yard.run(&yard.script("exit 5")).1.code, Some(5));
}

#[test]
fn launch_does_not_wait_for_dead_keepers() {
    if !nix::unistd::Uid::effective().is_root() {
        return skip("keepers that left: only root sees what a keeper waits for");
    }
    let yard = Yard::new();
    let gate = Gate::new(&yard);
    let workers: Vec<_> = (0..4).map(|_| yard.start(&yard.script(&gate.wait()))).collect();
    let keepers: Vec<u32> = workers.iter().map(keeper).collect();
    gate.open();
    workers.iter().for_each(|worker| assert!(ended(worker).success()));
    for pid in &keepers {
        until("it to wait for work", || waits(*pid));
    }
    // All keepers have reported themselves idle.
    keepers.iter().for_each(|pid| kill9(*pid));
    until("all to leave", || !keepers.iter().any(|pid| is_there(*pid)));
    assert_eq!(yard.run(&yard.script("exit 6")).1.code, Some(6));
}

#[test]
fn f24_keeper_exits_after_agent_only_once_its_worker_ends() {
    let yard = Yard::new();
    let (first, second) = (Gate::new(&yard), Gate::new(&yard));
    let idle = yard.start(&yard.script(&first.wait()));
    let busy = yard.start(&yard.script(&format!("{}; exit 4", second.wait())));
    let keepers = [keeper(&idle), keeper(&busy)];
    first.open();
    ended(&idle);
    let Yard { root, launcher } = yard;
    drop(launcher);
    until("the idle one to leave", || !is_there(keepers[0]));
    assert!(is_there(keepers[1]), "it left its worker");
    second.open();
    assert_eq!(ended(&busy).code, Some(4));
    until("the other to leave", || !is_there(keepers[1]));
    drop(root);
}
