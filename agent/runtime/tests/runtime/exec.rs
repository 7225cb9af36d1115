//! Tests running additional commands inside a running worker.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};

use crate::common::{Gate, Yard, await_output, ended, records, refuse, text};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_runtime::cgroup::CgroupLayout;
use runyard_runtime::{CgroupLimits, IsolationMode, WorkerDir};
use runyard_testkit::skip;

/// A script that prints a process's namespaces, cgroups, directory, user, limits and variables.
const WHERE: &str = "for name in user pid mnt; do readlink /proc/self/ns/$name; done; cat /proc/self/cgroup; pwd; \
                     id; stat -c %i /tmp; ulimit -n; echo \"$SEEN $TOKEN\"";

fn enter(yard: &Yard, worker: &WorkerDir, script: &str) -> Command {
    let argv = ["sh", "-c", script].map(str::to_owned);
    let env = BTreeMap::from([("OWN".to_owned(), "a = b".to_owned())]);
    let mut command = yard.launcher.exec_command(worker, &argv, &env, false);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn said(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

#[test]
fn exec_command_runs_in_stage_environment() {
    let yard = Yard::new();
    for isolation in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let gate = Gate::new(&yard);
        let tmp = yard.path().join(format!("tmp-{isolation:?}"));
        std::fs::create_dir(&tmp).expect("made");
        let mut spec = yard.script(&format!("{WHERE}; echo done; {}", gate.wait()));
        (spec.isolation, spec.tmp) = (isolation, Some(tmp));
        spec.env.push(("SEEN".into(), "yes".into()));
        spec.rlimits = vec![(nix::libc::RLIMIT_NOFILE as i32, 321, 321)];
        spec.limits = CgroupLimits { memory_bytes: Some(256 << 20), ..CgroupLimits::default() };
        spec.cgroups = CgroupLayout::detect().plan(&spec.uid, &spec.limits, false);
        let worker = WorkerDir::create(yard.path(), &spec).expect("a worker");
        let secrets = [("TOKEN".to_owned(), "kestrel".to_owned())];
        yard.launcher.launch(worker.path(), &secrets).expect("launched");
        await_output(&worker, "done\n");
        let output = enter(&yard, &worker, &format!("{WHERE}; echo \"$OWN\" >&2; exit 7")).output();
        let (code, stdout, stderr) = said(&output.expect("it starts"));
        assert_eq!((code, stderr.as_str()), (Some(7), "a = b\n"), "{isolation:?}: {stdout}");
        gate.open();
        ended(&worker);
        // The secret is masked in the log.
        let stage = text(&worker).replace("***", "kestrel").replace("done\n", "");
        assert_eq!(stdout, stage, "{isolation:?}");
        assert!(!records(&worker).is_empty());
    }
}

#[test]
fn exec_command_ends_with_stage_or_when_abandoned() {
    come_and_go();
}

#[test]
fn exec_command_works_without_pidfd_open() {
    refuse(nix::libc::SYS_pidfd_open, nix::libc::ENOSYS);
    come_and_go();
}

fn come_and_go() {
    let yard = Yard::new();
    for isolation in [IsolationMode::Auto, IsolationMode::None] {
        let gate = Gate::new(&yard);
        let mut spec = yard.script(&format!("echo up; {}", gate.wait()));
        spec.isolation = isolation;
        let worker = yard.start(&spec);
        await_output(&worker, "up\n");
        let begin = || {
            // The command ignores both SIGHUP and SIGTERM.
            let script = "trap '' HUP TERM; echo in; while :; do sleep 0.1; done";
            let mut child = enter(&yard, &worker, script).spawn().expect("it starts");
            let mut line = String::new();
            let stdout = child.stdout.as_mut().expect("piped");
            BufReader::new(stdout).read_line(&mut line).expect("a line");
            assert_eq!(line, "in\n");
            child
        };
        let unwanted = begin();
        let pid = Pid::from_raw(unwanted.id().cast_signed());
        kill(pid, Signal::SIGHUP).expect("told");
        let (code, _, stderr) = said(&unwanted.wait_with_output().expect("it ends"));
        // The shell may see its `sleep` killed before it is killed itself.
        let is_quiet = ["", "Killed\n"].contains(&stderr.as_str());
        assert!(code == Some(137) && is_quiet, "{isolation:?}: {code:?} {stderr}");

        let last = begin();
        gate.open();
        let (code, _, stderr) = said(&last.wait_with_output().expect("it ends"));
        assert_eq!(code, Some(137), "{isolation:?}: {stderr}");
        assert!(stderr.contains("the stage has ended"), "{isolation:?}: {stderr}");
        ended(&worker);
        let late = enter(&yard, &worker, "true").output().expect("it starts");
        let (code, _, stderr) = said(&late);
        assert!(code == Some(125) && stderr.contains("has ended"), "{isolation:?}: {stderr}");
    }
}

#[test]
fn exec_env_applies_to_command_not_to_entering_helper() {
    let yard = Yard::new();
    let gate = Gate::new(&yard);
    let worker = yard.start(&yard.script(&format!("echo up; {}", gate.wait())));
    await_output(&worker, "up\n");
    let argv = ["sh", "-c", "echo \"$LD_PRELOAD\""].map(str::to_owned);
    // Every loader that acts on this variable prints a warning.
    let env = BTreeMap::from([("LD_PRELOAD".to_owned(), "/no/such/library".to_owned())]);
    let mut command = yard.launcher.exec_command(&worker, &argv, &env, false);
    let (code, stdout, stderr) = said(&command.output().expect("it starts"));
    gate.open();
    ended(&worker);
    if stderr.is_empty() {
        return skip("this host's loader says nothing of a library that is missing");
    }
    assert_eq!((code, stdout.as_str()), (Some(0), "/no/such/library\n"));
    // Only the shell's loader warned, and not the helper's.
    assert_eq!(stderr.matches("/no/such/library").count(), 1, "{stderr}");
}
