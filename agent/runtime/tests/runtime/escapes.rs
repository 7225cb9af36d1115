//! F32: tests with processes that evade every means of finding them.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::common::freezer::Freezer;
use crate::common::{LONG, Yard, await_output, heard, keeper, kill9, until};
use runyard_runtime::cgroup::CgroupLayout;
use runyard_runtime::{ExitReason, IsolationMode, WorkerDir, WorkerDirState, WorkerSpec};
use runyard_testkit::{AllowedSkip, scaled_timeout, skip, skip_allowed};

/// Returns the PIDs that have `word` as an argument. This is the only way to find a stage's process
/// that has cleared its environment.
fn with_word(word: &str) -> Vec<u32> {
    let pids = std::fs::read_dir("/proc").expect("listed").flatten();
    let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let has = |pid: &u32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).any(|one| one == word.as_bytes())
    };
    pids.filter(has).collect()
}

fn groups(pid: u32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default()
}

/// Returns a stage that ignores SIGTERM and starts a double-forked daemon in its own session. The
/// daemon has no marker variable, moves into the cgroups `into`, and is identified by `word`.
fn stage(yard: &Yard, into: &[PathBuf], word: &str) -> WorkerSpec {
    let enter: String = into
        .iter()
        .map(|dir| format!("echo 0 >{}; ", dir.join("cgroup.procs").display()))
        .collect();
    let daemon = format!("trap \"\" TERM HUP; {enter} echo away; while :; do sleep 1; done");
    // The stage's trap comes first, because a test may send SIGTERM as soon as the daemon has printed.
    yard.script(&format!(
        "trap '' TERM; (env -i PATH=\"$PATH\" setsid sh -c '{daemon}' {word} &) ; while :; do sleep 1; done"
    ))
}

/// Waits until only the daemon has its command line, and returns its PID. Its children share that
/// command line until they exec.
fn daemon(word: &str) -> u32 {
    let mut found = Vec::new();
    until("the daemon alone", || {
        found = with_word(word);
        found.len() == 1
    });
    found[0]
}

/// Waits until the worker reaches the state `over`, and asserts that the daemon is dead at that
/// moment.
fn watch_end(worker: &WorkerDir, over: WorkerDirState, word: &str) {
    let end = Instant::now() + scaled_timeout(LONG);
    loop {
        match worker.state().expect("a state") {
            state if state == over => break,
            WorkerDirState::Running | WorkerDirState::Finished => {}
            other => panic!("{other:?}"),
        }
        assert!(
            Instant::now() < end,
            "never {over:?}: {:?} {:?}",
            worker.live_processes(),
            with_word(word)
        );
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(with_word(word), Vec::<u32>::new(), "{over:?}, and it lives");
}

/// Repeatedly asserts that the worker stays in `state` while the daemon is alive.
fn watch_life(worker: &WorkerDir, state: WorkerDirState, word: &str) {
    for _ in 0..20 {
        assert_eq!(worker.state().expect("a state"), state);
        assert!(!with_word(word).is_empty());
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn f32_daemon_escaping_its_cgroup_is_killed_before_worker_release() {
    let layout = CgroupLayout::detect();
    let roots: Vec<PathBuf> = layout.writable.values().cloned().collect();
    if roots.is_empty() {
        skip(format!("leaving a cgroup: none can be made here: {:?}", layout.unusable));
    }
    for isolate in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let yard = Yard::new();
        let word = format!("daemon-{}-{isolate:?}", std::process::id());
        let mut spec = stage(&yard, &roots, &word);
        spec.isolation = isolate;
        // Plan a cgroup through which the daemon could be killed. The daemon leaves it.
        spec.cgroups = layout.plan(&spec.uid, &spec.limits, true);
        let worker = yard.start(&spec);
        await_output(&worker, "away");
        let groups = groups(daemon(&word));
        assert!(!groups.contains(&spec.uid), "{isolate:?}: it is where it was: {groups}");
        heard(|| worker.stop(Duration::from_millis(300)));
        watch_end(&worker, WorkerDirState::Released, &word);
        let status = worker.status().expect("readable").expect("a status");
        assert_eq!((status.signal, status.reason), (Some(9), ExitReason::Stopped), "{isolate:?}");
    }
}

fn frozen(layout: &CgroupLayout, name: &str) -> Option<Freezer> {
    Freezer::make(layout.writable.get("freezer")?, name)
}

#[test]
fn f32_unkillable_process_blocks_worker_release() {
    let layout = CgroupLayout::detect();
    let Some(freezer) = frozen(&layout, "stopped") else {
        return skip_allowed(AllowedSkip::CgroupV1Freezer, "no cgroup v1 freezer here");
    };
    for isolate in [IsolationMode::Auto, IsolationMode::None] {
        let yard = Yard::new();
        let word = format!("frozen-{}-{isolate:?}", std::process::id());
        let mut spec = stage(&yard, std::slice::from_ref(&freezer.0), &word);
        spec.isolation = isolate;
        let worker = yard.start(&spec);
        await_output(&worker, "away");
        freezer.set("FROZEN");
        heard(|| worker.stop(Duration::ZERO));
        until("the result", || worker.state().expect("a state") != WorkerDirState::Running);
        // The daemon has been sent SIGKILL several times by now, but cannot exit.
        watch_life(&worker, WorkerDirState::Finished, &word);
        assert!(!worker.kill_shim("wedged").expect("looked"), "its shim still has work");
        freezer.set("THAWED");
        watch_end(&worker, WorkerDirState::Released, &word);
    }
}

#[test]
fn f25_hidden_unkillable_process_blocks_cleanup_after_shim_is_killed() {
    let layout = CgroupLayout::detect();
    let Some(freezer) = frozen(&layout, "killed") else {
        return skip_allowed(AllowedSkip::CgroupV1Freezer, "no cgroup v1 freezer here");
    };
    for (isolate, has_result) in [
        (IsolationMode::Auto, false),
        (IsolationMode::Auto, true),
        (IsolationMode::None, false),
        (IsolationMode::None, true),
    ] {
        let yard = Yard::new();
        let word = format!("left-{}-{isolate:?}-{has_result}", std::process::id());
        let mut spec = stage(&yard, std::slice::from_ref(&freezer.0), &word);
        spec.isolation = isolate;
        let worker = yard.start(&spec);
        await_output(&worker, "away");
        freezer.set("FROZEN");
        let (is, over) = match has_result {
            false => (WorkerDirState::Running, WorkerDirState::Lost { rebooted: false }),
            true => {
                heard(|| worker.stop(Duration::ZERO));
                until("the result", || worker.state().expect("a state") != WorkerDirState::Running);
                (WorkerDirState::Finished, WorkerDirState::Released)
            }
        };
        assert!(!worker.is_dying().expect("looked"));
        kill9(worker.shim_pid().expect("readable").expect("a shim"));
        watch_life(&worker, is, &word);
        assert!(worker.is_dying().expect("looked"), "{isolate:?}: nobody would know why it stays");
        freezer.set("THAWED");
        watch_end(&worker, over, &word);
    }
}

#[test]
fn f25_cleanup_waits_for_empty_pid_namespace_after_shim_and_keeper_are_killed() {
    let layout = CgroupLayout::detect();
    let Some(freezer) = frozen(&layout, "orphaned") else {
        return skip_allowed(AllowedSkip::CgroupV1Freezer, "no cgroup v1 freezer here");
    };
    let yard = Yard::new();
    let word = format!("orphaned-{}", std::process::id());
    let worker = yard.start(&stage(&yard, std::slice::from_ref(&freezer.0), &word));
    await_output(&worker, "away");
    let shim = worker.shim_pid().expect("readable").expect("a shim");
    let space = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/pid")).expect("it lives");
    if space("self") == space(&shim.to_string()) {
        heard(|| worker.stop(Duration::ZERO));
        return skip("a namespace's last processes: no PID namespace can be had here");
    }
    freezer.set("FROZEN");
    kill9(keeper(&worker));
    kill9(shim);
    until("the lock to fall", || !worker.is_alive().expect("looked"));
    for _ in 0..20 {
        let left = worker.kill_leftovers(Duration::from_millis(10)).expect("looked");
        assert!(!left.is_empty() && !with_word(&word).is_empty(), "{left:?}");
    }
    freezer.set("THAWED");
    assert!(worker.kill_leftovers(scaled_timeout(LONG)).expect("cleaned").is_empty());
    assert_eq!(with_word(&word), Vec::<u32>::new());
}
