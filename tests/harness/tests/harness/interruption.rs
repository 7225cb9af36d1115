//! Tests that no process survives its test binary, by ending a second run of this binary.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use runyard_devcluster::ProcessIdentity;
use runyard_testkit::{test_name, wait_for};

/// Set in the second run.
const INNER_RUN: &str = "RUNYARD_TEST_INNER_RUN";
/// Starts a daemon with a child, and prints their PIDs. Like a shim, it has its own session, no
/// parent and no environment, and it survives SIGTERM.
const DAEMON: &str =
    r#"env -i PATH="$PATH" setsid sh -c 'trap "" TERM; sleep 600 & echo $$ $! >&2; wait' &"#;

/// A second run of the calling test, which has started a daemon and waits for its input to end.
struct InnerRun {
    child: Child,
    daemons: Vec<ProcessIdentity>,
}

impl InnerRun {
    fn start() -> Self {
        let mut child = Command::new(std::env::current_exe().expect("the test binary"))
            .args(["--exact", &test_name()])
            .env(INNER_RUN, "1")
            .env_remove("RUNYARD_TEST_NO_REAPER")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the test binary starts");

        let mut pids = String::new();
        BufReader::new(child.stderr.as_mut().expect("piped")).read_line(&mut pids).expect("a line");
        let identify = |pid: &str| ProcessIdentity::from_pid(pid.parse().ok()?);
        let daemons: Vec<_> = pids.split_whitespace().filter_map(identify).collect();
        assert_eq!(daemons.len(), 2, "{pids}");
        Self { child, daemons }
    }

    fn running_daemons(&self) -> usize {
        self.daemons.iter().filter(|daemon| daemon.is_alive()).count()
    }
}

/// Starts the daemon from a thread that ends, and fails if there is any input.
fn act_as_inner_run() {
    let starter = std::thread::spawn(|| Command::new("sh").args(["-c", DAEMON]).status());
    starter.join().expect("no panic").expect("sh runs");
    assert_eq!(std::io::read_to_string(std::io::stdin()).expect("text"), "");
}

#[test]
fn killed_test_binary_leaves_no_process_and_spares_those_of_other_runs() {
    if std::env::var_os(INNER_RUN).is_some() {
        return act_as_inner_run();
    }
    let mut other_run = InnerRun::start();

    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGKILL] {
        for send in [kill::<Signal>, killpg::<Signal>] {
            let mut run = InnerRun::start();
            let pid = Pid::from_raw(run.child.id().cast_signed());
            send(pid, signal).expect("the run is alive");
            if signal == Signal::SIGINT {
                // A shell's background jobs ignore SIGINT, and this binary may be one.
                send(pid, Signal::SIGTERM).expect("the run is not reaped yet");
            }

            wait_for("the daemons to end", Duration::from_secs(20), || {
                match run.running_daemons() {
                    0 => Ok(()),
                    count => Err(format!("{count} left after {signal}")),
                }
            });
            assert!(!run.child.wait().expect("the run ends").success());
        }
    }

    assert_eq!(other_run.running_daemons(), 2);
    other_run.child.wait().expect("the run ends");
}

#[test]
fn finished_test_binary_leaves_no_process_and_keeps_its_exit_code() {
    if std::env::var_os(INNER_RUN).is_some() {
        return act_as_inner_run();
    }

    for (input, code) in [("", 0), ("fail", 101)] {
        let mut run = InnerRun::start();
        run.child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("written");
        assert_eq!(run.child.wait().expect("the run ends").code(), Some(code));
        assert_eq!(run.running_daemons(), 0);
    }
}
