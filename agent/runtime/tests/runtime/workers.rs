//! Tests a shim's guarantees for one worker, using real processes.

use std::time::{Duration, Instant};

use crate::common::{
    Gate, LONG, Yard, await_output, bytes, ended, heard, kill9, records, refuse, text, until,
};
use nix::libc;
use runyard_runtime::spool::{CutReason, OutputStream, RecordBody};
use runyard_runtime::{
    ExitReason, ExitStatus, IsolationMode, LaunchError, SpoolLimits, WorkerDir, WorkerDirState,
    WorkerSpec,
};
use runyard_testkit::{scaled_timeout, skip, write_script};

#[test]
fn worker_gets_environment_and_reports_exit_code_and_streams() {
    let yard = Yard::new();
    let mut spec = yard.script("echo out $A; echo err >&2; cat; exit 7");
    spec.env.push(("A".into(), "b c".into()));
    let (worker, status) = yard.run(&spec);
    assert_eq!((status.code, status.signal, status.reason), (Some(7), None, ExitReason::Exit));
    let all = records(&worker);
    assert_eq!(bytes(&all, Some(OutputStream::Stdout)), b"out b c\n");
    assert_eq!(bytes(&all, Some(OutputStream::Stderr)), b"err\n");
    assert_eq!(status.log_end_offset, 12);
    worker.remove().expect("removed");
    assert!(!worker.path().exists());
}

#[test]
fn worker_start_failure_reports_reason() {
    let yard = Yard::new();
    let mut spec = yard.script("");
    spec.argv = vec!["no-such-command".into()];
    let (_, status) = yard.run(&spec);
    let error = status.error.expect("an error");
    assert!(error.contains("command not found: no-such-command (PATH="), "{error}");
    assert_eq!((status.code, status.reason), (Some(127), ExitReason::NotStarted));
    let mut spec = yard.script("");
    spec.cwd = "/no/such/folder".into();
    let error = yard.run(&spec).1.error.expect("an error");
    assert!(error.contains("working directory /no/such/folder"), "{error}");
}

#[test]
fn simple_command_skips_shell_and_falls_back_if_exec_fails() {
    let yard = Yard::new();
    let shell = |command: &str| {
        let mut spec = yard.script(command);
        spec.direct_argv = command.split(' ').map(Into::into).collect();
        spec
    };
    let (worker, status) = yard.run(&shell("/usr/bin/env"));
    assert_eq!(status.code, Some(0));
    let said = text(&worker);
    let cwd = format!("PWD={}", yard.path().canonicalize().expect("there").display());
    assert!(said.lines().any(|l| l == cwd), "{said}");
    // Two commands that cannot be executed directly: a missing file, and a script without a
    // shebang.
    let (worker, status) = yard.run(&shell("/no/such/program x"));
    assert_eq!((status.code, status.reason), (Some(127), ExitReason::Exit), "{}", text(&worker));
    assert!(text(&worker).contains("/no/such/program"), "{}", text(&worker));
    let script = yard.path().join("script");
    write_script(&script, "echo by the shell; exit 4\n");
    let (worker, status) = yard.run(&shell(&script.display().to_string()));
    assert_eq!((status.code, text(&worker).as_str()), (Some(4), "by the shell\n"));
}

#[test]
fn worker_accepts_ping_and_stop_immediately_after_launch() {
    let yard = Yard::new();
    for _ in 0..5 {
        let worker = yard.start(&yard.script("sleep 100"));
        assert!(!heard(|| worker.ping()).ended);
        heard(|| worker.stop(Duration::from_millis(500)));
        assert_eq!(ended(&worker).reason, ExitReason::Stopped);
        assert!(!worker.path().join("sock").exists());
    }
    // Stopping a worker that ends before it listens is not an error. On a busy machine it may
    // listen first.
    let worker = yard.start(&yard.script("exit 0"));
    heard(|| worker.stop(Duration::ZERO));
    let status = ended(&worker);
    assert!(status.code == Some(0) || status.reason == ExitReason::Stopped, "{status:?}");
    heard(|| worker.stop(Duration::ZERO));
}

#[test]
fn worker_directory_cannot_be_launched_twice() {
    let yard = Yard::new();
    let (worker, _) = yard.run(&yard.script("echo x"));
    let error = yard.launcher.launch(worker.path(), &[]).expect_err("started twice");
    assert!(
        matches!(&error, LaunchError::Refused { reason: why, .. } if why.contains("already started")),
        "{error}"
    );
    assert_eq!(text(&worker), "x\n");
}

#[test]
fn notice_signal_reaches_handler_without_killing_wrapping_shell() {
    notices();
}

#[test]
fn notice_signal_works_without_pidfd_open() {
    refuse(libc::SYS_pidfd_open, libc::ENOSYS);
    notices();
}

fn notices() {
    let yard = Yard::new();
    // A shell blocks all signals while it starts a child, which looks like waiting for them. So the inner
    // shell starts no child, and is ready only when the outer one sleeps.
    let script = r#"sh -c 'trap "echo saved; exit 3" USR1
        until read -r _ _ state _ </proc/$PPID/stat && [ "$state" = S ]; do :; done
        echo ready; while :; do :; done'; echo left $?"#;
    for isolation in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let worker = yard.start(&WorkerSpec { isolation, ..yard.script(script) });
        await_output(&worker, "ready\n");
        assert_eq!(worker.signal_if_handled("USR2").expect("a signal"), 0, "nobody handles that");
        assert_eq!(worker.signal_if_handled("USR1").expect("a signal"), 1, "{isolation:?}");
        let status = ended(&worker);
        assert_eq!((status.code, status.reason), (Some(0), ExitReason::Exit), "{isolation:?}");
        assert_eq!(text(&worker), "ready\nsaved\nleft 3\n", "{isolation:?}");
        assert_eq!(worker.signal_if_handled("USR1").expect("a signal"), 0, "it has ended");
    }
    assert!(yard.start(&yard.script("exit 0")).signal_if_handled("NOTHING").is_err());
}

#[test]
fn signal_death_is_distinguished_from_exit_and_signals_are_forwarded() {
    let yard = Yard::new();
    let (_, status) = yard.run(&yard.script("kill -SEGV $$"));
    assert_eq!((status.code, status.signal), (None, Some(11)));
    let worker = yard.start(
        &yard.script("trap 'echo saved; exit 3' USR1; echo up; while :; do sleep 0.05; done"),
    );
    await_output(&worker, "up");
    heard(|| worker.signal(10));
    let status = ended(&worker);
    assert_eq!(status.code, Some(3));
    assert!(text(&worker).contains("saved\n"), "{}", text(&worker));
}

#[test]
fn stop_deadline_and_timeout_end_stage_with_distinct_reasons() {
    let yard = Yard::new();
    let script = "trap 'echo bye; exit 5' TERM; echo up; while :; do sleep 0.05; done";
    let worker = yard.start(&yard.script(script));
    await_output(&worker, "up");
    let answer = heard(|| worker.ping());
    assert!(!answer.ended && answer.log_offset == 3, "{answer:?}");
    heard(|| worker.stop(LONG));
    let status = ended(&worker);
    assert_eq!((status.code, status.reason), (Some(5), ExitReason::Stopped));
    assert!(text(&worker).contains("bye\n"), "{}", text(&worker));

    a_later_deadline_replaces_an_earlier_one(&yard, script);
    let status = overdue(&yard);
    assert_eq!((status.reason, status.signal), (ExitReason::Timeout, Some(9)));
}

fn a_later_deadline_replaces_an_earlier_one(yard: &Yard, script: &str) {
    let now = runyard_runtime::clock::boottime_ms;
    for first_ms in [100, 1_000, 10_000] {
        let worker = yard.start(&yard.script(script));
        await_output(&worker, "up");
        let (first, later) = (now() + first_ms, now() + 4 * first_ms);
        let told = [worker.set_deadline(first), worker.set_deadline(later)];
        // The shim must receive the second deadline before the first passes. If that took too long,
        // retry with later deadlines.
        if now() >= first {
            heard(|| worker.stop(Duration::ZERO));
            ended(&worker);
            continue;
        }
        for told in told {
            told.expect("heard");
        }
        assert_eq!(ended(&worker).reason, ExitReason::LeaseExpired);
        assert!(now() >= later, "the first deadline still held");
        return;
    }
    panic!("ten seconds are not enough to say a word to a shim");
}

#[test]
fn f22_deadline_expired_while_shim_was_paused_cannot_be_extended() {
    let now = runyard_runtime::clock::boottime_ms;
    let yard = Yard::new();
    let until = |at| {
        let mut spec = yard.script("echo up; while :; do sleep 0.05; done");
        (spec.deadline_ms, spec.grace_ms) = (Some(at), 100);
        spec
    };
    let (worker, status) = yard.run(&until(now() - 1));
    assert_eq!((status.reason, text(&worker).as_str()), (ExitReason::NotStarted, ""), "{status:?}");
    assert!(status.error.expect("why").contains("lease expired"));

    // The deadline in the spec must work by itself, because the agent may not survive to send one.
    let deadline = now() + 3_000;
    let worker = yard.start(&until(deadline));
    await_output(&worker, "up");
    // On a busy machine the shim may already have exited by now, which is fine too.
    let shim = worker.shim_pid().expect("readable").filter(|_| now() + 500 < deadline);
    let signal = |signal| {
        if let Some(shim) = shim {
            let pid = nix::unistd::Pid::from_raw(shim as i32);
            nix::sys::signal::kill(pid, signal).expect("it is there");
        }
    };
    signal(nix::sys::signal::Signal::SIGSTOP);
    crate::common::until("the deadline to pass", || now() > deadline);
    // The shim reads this request as soon as it resumes.
    let _ = worker.set_deadline(now() + 3_600_000);
    signal(nix::sys::signal::Signal::SIGCONT);
    assert_eq!(ended(&worker).reason, ExitReason::LeaseExpired);
}

#[test]
fn f22_process_started_by_container_daemon_ends_with_its_client() {
    use std::os::unix::process::ExitStatusExt as _;
    let yard = Yard::new();
    let deaf = "trap '' TERM; echo up; while :; do sleep 0.05; done";
    for script in [deaf, "echo up"] {
        let mut spec = yard.script(script);
        spec.isolation = IsolationMode::None;
        spec.container_env = vec![("A".into(), "1".into())];
        // This process is not a child of the shim.
        let mut contained = std::process::Command::new("sleep")
            .arg("60")
            .env(runyard_runtime::WORKER_MARKER, &spec.uid)
            .spawn()
            .expect("it starts");
        let worker = yard.start(&spec);
        if script == deaf {
            await_output(&worker, "up");
            heard(|| worker.stop(Duration::ZERO));
        }
        ended(&worker);
        assert_eq!(contained.wait().expect("waited for").signal(), Some(9), "{script}");
    }
}

/// Returns the status of a stage that ignores SIGTERM and exceeds its timeout.
fn overdue(yard: &Yard) -> ExitStatus {
    // On a busy machine, the stage may need longer to start ignoring SIGTERM.
    for timeout_ms in [200, 2_000, 20_000] {
        let mut spec = yard.script("trap '' TERM; echo up; while :; do sleep 0.05; done");
        (spec.timeout_ms, spec.grace_ms) = (Some(timeout_ms), 100);
        let (worker, status) = yard.run(&spec);
        if text(&worker) == "up\n" {
            return status;
        }
        assert_eq!(status.reason, ExitReason::Timeout);
    }
    panic!("a shell did not start within 20 s");
}

#[test]
fn time_limits_are_enforced_without_timerfd() {
    refuse(libc::SYS_timerfd_create, libc::ENOMEM);
    let yard = Yard::new();
    let status = overdue(&yard);
    assert_eq!((status.reason, status.signal), (ExitReason::Timeout, Some(9)));
    let worker = yard.start(&yard.script("sleep 100"));
    heard(|| worker.set_deadline(runyard_runtime::clock::boottime_ms() + 100));
    assert_eq!(ended(&worker).reason, ExitReason::LeaseExpired);
    let worker = yard.start(&yard.script("trap '' TERM; echo up; while :; do sleep 0.05; done"));
    await_output(&worker, "up");
    heard(|| worker.stop(Duration::from_millis(100)));
    assert_eq!(ended(&worker).signal, Some(9));
}

#[test]
fn f24_workers_outlive_their_launcher_and_are_adopted_without_losing_a_byte() {
    use std::io::{BufRead, BufReader, Write};
    let yard = Yard::new();
    let mut agent = std::process::Command::new(env!("CARGO_BIN_EXE_runyard-shim-test"))
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .expect("an agent");
    let mut to = agent.stdin.take().expect("piped");
    let mut from = BufReader::new(agent.stdout.take().expect("piped")).lines();
    let zygote = from.next().expect("a line").expect("read");
    let zygote: u32 = zygote.strip_prefix("zygote ").expect("its pid").parse().expect("a number");
    // Each stage writes half of its lines after the agent is gone.
    let gate = Gate::new(&yard);
    let lines = |until| format!("while [ $i -lt {until} ]; do echo line $i; i=$((i+1)); done");
    let script = format!("i=0; {}; {}; {}; exit 4", lines(150), gate.wait(), lines(300));
    let mut workers = Vec::new();
    for _ in 0..20 {
        let worker = WorkerDir::create(yard.path(), &yard.script(&script)).expect("a worker");
        writeln!(to, "{}", worker.path().display()).expect("asked");
        assert_eq!(from.next().expect("a line").expect("read"), "ok");
        workers.push(worker);
    }
    agent.kill().expect("killed");
    agent.wait().expect("reaped");
    until("the zygote to follow its agent", || {
        !std::path::Path::new(&format!("/proc/{zygote}")).exists()
    });
    let adopted = WorkerDir::scan(yard.path()).expect("scanned");
    assert_eq!(adopted.len(), 20);
    assert!(adopted.iter().all(|w| w.state().expect("a state") == WorkerDirState::Running));
    gate.open();
    let expected: String = (0..300).map(|i| format!("line {i}\n")).collect();
    for worker in adopted {
        assert_eq!(ended(&worker).code, Some(4));
        assert_eq!(text(&worker), expected, "log bytes were lost");
    }
}

const HYDRA: &str = "sh -c 'trap \"\" TERM HUP; echo one; while :; do sleep 1000; done' & \
    setsid sh -c 'trap \"\" TERM HUP; echo two; sleep 1000 & wait; sleep 1000' & \
    (setsid setsid nohup sleep 1000 >/dev/null 2>&1 &) ; trap '' TERM; \
    sleep 0.1; echo up; while :; do sleep 1000; done";

/// Waits until all processes of the [`HYDRA`] script are running.
fn await_hydra(worker: &WorkerDir) {
    await_output(worker, "up");
    for head in ["one", "two"] {
        await_output(worker, head);
    }
    until("all its processes", || worker.live_processes().expect("looked").len() >= 5);
}

#[test]
fn f25_killing_shim_kills_all_stage_processes() {
    for isolate in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let yard = Yard::new();
        let mut spec = yard.script(HYDRA);
        spec.isolation = isolate;
        let worker = yard.start(&spec);
        await_hydra(&worker);
        kill9(worker.shim_pid().expect("readable").expect("a shim"));
        until("the lock to fall", || !worker.is_alive().expect("looked"));
        assert_eq!(worker.state().expect("a state"), WorkerDirState::Lost { rebooted: false });
        let left = worker.kill_leftovers(scaled_timeout(LONG)).expect("cleaned");
        assert!(left.is_empty(), "{isolate:?}: leaked {left:?}");
        assert!(worker.status().expect("readable").is_none(), "a lost shim never succeeds");
    }
}

#[test]
fn f25_killing_shim_without_namespaces_kills_process_with_cleared_environment() {
    let yard = Yard::new();
    let mut spec = yard.script("env -i setsid sleep 1000 & echo $!; wait");
    spec.isolation = IsolationMode::None;
    let worker = yard.start(&spec);
    await_output(&worker, "\n");
    let hidden = bytes(&worker.output_reader().poll_new(100).expect("readable"), None);
    let hidden = String::from_utf8(hidden).expect("a number").trim().to_string();
    let is_there = || std::path::Path::new("/proc").join(&hidden).exists();
    assert!(is_there(), "{hidden}");
    kill9(worker.shim_pid().expect("readable").expect("a shim"));
    until("it to die", || !is_there());
}

#[test]
fn f26_shim_paused_by_sigstop_loses_nothing() {
    let yard = Yard::new();
    let (gate, over) = (Gate::new(&yard), yard.path().join("over"));
    let script = format!("echo a; {}; echo b; : >{}; exit 6", gate.wait(), over.display());
    let worker = yard.start(&yard.script(&script));
    await_output(&worker, "a");
    let shim =
        nix::unistd::Pid::from_raw(worker.shim_pid().expect("readable").expect("a shim") as i32);
    nix::sys::signal::kill(shim, nix::sys::signal::Signal::SIGSTOP).expect("stopped");
    gate.open();
    until("the stage to end", || over.exists());
    assert_eq!(
        worker.state().expect("a state"),
        WorkerDirState::Running,
        "absence of an answer is no death"
    );
    nix::sys::signal::kill(shim, nix::sys::signal::Signal::SIGCONT).expect("woken");
    assert_eq!(ended(&worker).code, Some(6));
    assert_eq!(text(&worker), "a\nb\n");
}

#[test]
fn f30_liveness_uses_lock_file_so_reused_pid_is_not_killed() {
    let yard = Yard::new();
    let worker = WorkerDir::create(yard.path(), &yard.script("true")).expect("a worker");
    assert_eq!(worker.state().expect("a state"), WorkerDirState::Prepared);
    // An unrelated process without the marker variable now has the PID recorded in the lock.
    let mut foreign = std::process::Command::new("sleep").arg("100").spawn().expect("a sleeper");
    let lock = worker.path().join("lock");
    let boot = runyard_runtime::clock::boot_id();
    std::fs::write(&lock, format!("{} {boot} 1\n", foreign.id())).expect("written");
    assert_eq!(worker.state().expect("a state"), WorkerDirState::Lost { rebooted: false });
    assert!(worker.kill_leftovers(scaled_timeout(LONG)).expect("cleaned").is_empty());
    assert!(foreign.try_wait().expect("looked").is_none(), "a foreign process was signalled");
    std::fs::write(&lock, format!("{} 11111111-2222 1\n", foreign.id())).expect("written");
    assert_eq!(worker.state().expect("a state"), WorkerDirState::Lost { rebooted: true });
    foreign.kill().expect("killed");
    foreign.wait().expect("reaped");
}

#[test]
fn f32_daemons_die_within_the_grace_and_two_seconds() {
    for isolate in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let yard = Yard::new();
        let mut spec = yard.script(HYDRA);
        spec.isolation = isolate;
        let worker = yard.start(&spec);
        await_hydra(&worker);
        let begin = Instant::now();
        heard(|| worker.stop(Duration::from_millis(300)));
        // Unless killed, the processes would sleep for longer than this wait.
        let status = ended(&worker);
        assert!(begin.elapsed() >= Duration::from_millis(300), "the grace was cut short");
        assert_eq!((status.signal, status.reason), (Some(9), ExitReason::Stopped), "{status:?}");
        assert!(worker.live_processes().expect("looked").is_empty(), "{isolate:?}");
        // A stage that exits on its own while its daemons keep running and hold the pipes open.
        let mut spec = yard.script(
            &HYDRA
                .replace("while :; do sleep 1000; done", "exit 9")
                .replace("sh -c 'trap \"\" TERM HUP; echo one; exit 9'", "sleep 1000"),
        );
        spec.isolation = isolate;
        let (worker, status) = yard.run(&spec);
        assert_eq!(status.code, Some(9), "{isolate:?} {status:?}");
        assert!(worker.live_processes().expect("looked").is_empty(), "{isolate:?}");
    }
}

#[test]
fn f34_log_over_quota_keeps_head_and_tail_and_marks_gap() {
    let yard = Yard::new();
    let mut spec =
        yard.script("i=0; while [ $i -lt 60000 ]; do echo \"line $i\"; i=$((i+1)); done");
    spec.spool = SpoolLimits { segment_bytes: 16_384, head_bytes: 20_000, tail_bytes: 30_000 };
    let (worker, status) = yard.run(&spec);
    let full: String = (0..60_000).map(|i| format!("line {i}\n")).collect();
    assert_eq!(status.log_end_offset, full.len() as u64);
    let mut kept = 0;
    for r in records(&worker) {
        let (at, end) = (r.offset as usize, r.end() as usize);
        match &r.body {
            RecordBody::Data(data) => {
                assert_eq!(data, &full.as_bytes()[at..end], "other bytes at {at}");
                kept += data.len() as u64;
            }
            RecordBody::Cut { len, reason } => {
                assert_eq!((*len, *reason), (status.log_dropped_bytes, CutReason::Quota));
                assert!(at >= 20_000 && end <= full.len() - 30_000, "cut {at}..{end}");
            }
            RecordBody::End => {}
        }
    }
    assert_eq!(kept + status.log_dropped_bytes, status.log_end_offset);
    // The bound is loose because a delayed shim reads everything in the pipe at once, and records
    // are never split.
    assert!(status.log_dropped_bytes > 100_000, "{status:?}");
}

#[test]
fn f34_full_disk_does_not_stop_stage_or_lose_exit_status() {
    if !nix::unistd::Uid::effective().is_root() {
        return skip("a full disk: only root can mount a small tmpfs");
    }
    let yard = Yard::new();
    let disk = yard.path().join("disk");
    std::fs::create_dir(&disk).expect("made");
    let size = Some("size=1m");
    let flags = nix::mount::MsFlags::empty();
    if let Err(e) = nix::mount::mount(Some("tmpfs"), &disk, Some("tmpfs"), flags, size) {
        return skip(format!("a full disk: no tmpfs can be mounted here: {e}"));
    }
    let spec = yard.script("head -c 5000000 /dev/zero; echo end; exit 8");
    let worker = WorkerDir::create(&disk, &spec).expect("a worker");
    yard.launcher.launch(worker.path(), &[]).expect("launched");
    let status = ended(&worker);
    assert_eq!((status.code, status.log_end_offset), (Some(8), 5_000_004));
    // At most the disk's capacity, minus other files, can hold output.
    assert!(status.log_dropped_bytes > 5_000_004 - (1 << 20), "{status:?}");
    let all = records(&worker);
    let cut: u64 =
        all.iter().map(|r| if let RecordBody::Cut { len, .. } = r.body { len } else { 0 }).sum();
    assert_eq!(cut, status.log_dropped_bytes, "the cut is not what was dropped");
    nix::mount::umount2(&disk, nix::mount::MntFlags::MNT_DETACH).expect("unmounted");
}

#[test]
fn f35_100_mb_line_is_captured_exactly_with_bounded_shim_memory() {
    let yard = Yard::new();
    let source = yard.path().join("source");
    let mut noise = Vec::new();
    let mut x = 0x2545_F491_4F6C_DD1Du64;
    while noise.len() < 1 << 20 {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        noise.extend(x.to_le_bytes().map(|b| if b == b'\n' { 0 } else { b }));
    }
    // An odd period, so that no two buffers or segments have the same content.
    noise.push(0);
    let noise = noise.repeat(100);
    std::fs::write(&source, &noise).expect("written");
    let worker = yard.start(&yard.script("cat source; sleep 1000"));
    until("all output", || heard(|| worker.ping()).log_offset == noise.len() as u64);
    let pid = worker.shim_pid().expect("readable").expect("a shim");
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the shim's memory");
    let field = |name: &str| -> u64 {
        let line = status.lines().find(|l| l.starts_with(name)).expect(&status);
        line.split_whitespace().nth(1).expect("a number").parse().expect("a number")
    };
    eprintln!(
        "shim: VmRSS {} kB (anon {}, file {}), VmHWM {} kB",
        field("VmRSS"),
        field("RssAnon"),
        field("RssFile"),
        field("VmHWM")
    );
    assert!(field("VmHWM") < 3 << 10, "the shim takes {} kB", field("VmHWM"));
    heard(|| worker.stop(Duration::ZERO));
    ended(&worker);
    let got = bytes(&records(&worker), Some(OutputStream::Stdout));
    assert!(got == noise, "{} bytes came", got.len());
}

#[test]
fn a26_secrets_reach_the_stage_and_not_its_log() {
    let yard = Yard::new();
    let spec = yard.script("printf 'a '; printf hunt; sleep 0.2; printf 'er22 b\\n'; [ \"$TOKEN\" = hunter$((20+2)) ] && echo known");
    let worker = WorkerDir::create(yard.path(), &spec).expect("a worker");
    yard.launcher.launch(worker.path(), &[("TOKEN".into(), "hunter22".into())]).expect("launched");
    ended(&worker);
    assert_eq!(text(&worker), "a *** b\nknown\n");
    let mut grep = std::process::Command::new("grep");
    let found = grep.args(["-rl", "hunter22"]).arg(yard.path()).output().expect("grep runs");
    assert_eq!(found.status.code(), Some(1), "the secret is on disk: {found:?}");
}

#[test]
fn a43_shim_socket_rejects_other_users() {
    use std::os::unix::fs::PermissionsExt as _;
    if !nix::unistd::Uid::effective().is_root() {
        return skip("a socket that another user finds: only root can become another");
    }
    let yard = Yard::new();
    let worker = yard.start(&yard.script("sleep 100"));
    assert!(!heard(|| worker.ping()).ended);
    let socket = worker.path().join("sock");
    let mode = |path: &std::path::Path, bits: u32| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(bits)).expect("ours");
    };
    let is = std::fs::metadata(&socket).expect("it listens").permissions().mode();
    assert_eq!(is & 0o777, 0o600);
    // The shim checks the peer's user, regardless of file permissions.
    mode(worker.path(), 0o711);
    mode(&socket, 0o666);
    let ask = "import socket; s = socket.socket(socket.AF_UNIX); s.connect('/proc/self/fd/3/sock'); s.sendall(b'ping\\n'); print(s.recv(9))";
    let asked = |user: &str| {
        // The first `python3` on `PATH` may be in a directory that only the current user can
        // access.
        let script =
            format!("exec 3< \"$0\"; exec {user} env PATH=/usr/bin:/bin python3 -c \"{ask}\"");
        let mut sh = std::process::Command::new("sh");
        let done = sh.args(["-c", &script]).arg(worker.path()).output().expect("sh runs");
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
    };
    assert!(asked("").contains("b'ok"), "{}", asked(""));
    let stranger = asked("setpriv --reuid=65534 --regid=65534 --clear-groups");
    // The shim closes the connection, either before or after the request is sent.
    let hung_up = ["b''", "ConnectionResetError", "BrokenPipeError"];
    assert!(hung_up.iter().any(|end| stranger.contains(end)), "{stranger}");
    heard(|| worker.stop(Duration::ZERO));
}

#[test]
fn a29_a_stage_inherits_three_descriptors_and_no_ignored_signal() {
    let yard = Yard::new();
    for isolate in [IsolationMode::Auto, IsolationMode::None] {
        let mut spec = yard.script("for n in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19; do [ -e /proc/$$/fd/$n ] && echo $n; done; grep SigIgn /proc/self/status; grep SigBlk /proc/self/status; exec readlink /proc/self/fd/0");
        spec.isolation = isolate;
        let (worker, _) = yard.run(&spec);
        let zero = "0000000000000000";
        assert_eq!(
            text(&worker),
            format!("0\n1\n2\nSigIgn:\t{zero}\nSigBlk:\t{zero}\n/dev/null\n")
        );
    }
}
