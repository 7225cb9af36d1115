//! Tests interactive shells.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::process::Child;
use std::time::Instant;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::pty::{OpenptyResult, Winsize, openpty};
use nix::sys::termios::{LocalFlags, tcgetattr};
use nix::unistd::ttyname;

use super::*;

/// A simulated user who runs the CLI in a pseudo-terminal.
struct Person {
    terminal: File,
    /// The path of the terminal's slave side.
    path: String,
    call: Child,
    shown: String,
}

impl Person {
    fn calls(cluster: &Cluster, args: &[&str]) -> Self {
        let size = Winsize { ws_row: 33, ws_col: 101, ws_xpixel: 0, ws_ypixel: 0 };
        let OpenptyResult { master, slave } = openpty(Some(&size), None).expect("a terminal");
        let path = ttyname(&slave).expect("a path").display().to_string();
        let called = cluster.command(&cluster.folder("desk"), args);
        // Terminal signals only reach processes that have it as their controlling terminal.
        let mut command = Command::new("setsid");
        command.args(["--ctty", "--wait"]).arg(called.get_program()).args(called.get_args());
        for (name, value) in called.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.current_dir(cluster.folder("desk")).env("TERM", "dumb");
        let again = || slave.try_clone().expect("a descriptor");
        command.stdin(again()).stdout(again()).stderr(again());
        let call = command.spawn().expect("it starts");
        Self { terminal: File::from(master), path, call, shown: String::new() }
    }

    fn types(&mut self, text: &str) {
        self.terminal.write_all(text.as_bytes()).expect("it is typed");
    }

    /// Waits until `text` appears, and discards the output up to and including it.
    #[track_caller]
    fn sees(&mut self, text: &str) {
        let give_up = Instant::now() + scaled_timeout(OVER);
        let mut buffer = [0; 4096];
        loop {
            if let Some(at) = self.shown.find(text) {
                self.shown.drain(..at + text.len());
                return;
            }
            assert!(Instant::now() < give_up, "`{text}` is not in {}", self.shown);
            let mut ready = [PollFd::new(self.terminal.as_fd(), PollFlags::POLLIN)];
            if poll(&mut ready, PollTimeout::from(200_u16)) != Ok(1) {
                continue;
            }
            match self.terminal.read(&mut buffer) {
                Ok(read) => self.shown += &String::from_utf8_lossy(&buffer[..read]),
                Err(_) => panic!("the terminal was left; `{text}` is not in {}", self.shown),
            }
        }
    }

    /// Waits for the CLI to exit, checks that it restored the terminal, and returns its exit code.
    fn ends(mut self) -> Option<i32> {
        let status = self.call.wait().expect("it ends");
        let now = tcgetattr(&self.terminal).expect("a terminal");
        assert!(now.local_flags.contains(LocalFlags::ECHO | LocalFlags::ICANON), "left as it was");
        status.code()
    }
}

#[test]
fn shell_gets_an_interactive_terminal_that_follows_resizes() {
    let (cluster, run) = running(PIPELINE);
    let mut person = Person::calls(&cluster, &["shell", &run]);
    person.types("echo \"$COLOUR is $((6 * 7))\"; stty size\n");
    person.sees("teal is 42");
    person.sees("33 101");
    let mut resize = Command::new("stty");
    resize.args(["-F", &person.path, "rows", "44", "columns", "99"]);
    assert!(resize.status().expect("stty starts").success());
    person.types("until stty size | grep 44; do sleep 0.1; done\n");
    person.sees("44 99");

    person.types("sleep 4713\n");
    wait_for("the command in the shell", OVER, || {
        let all = processes_of(cluster.root());
        let is_there = all.iter().any(|line| line.trim() == "sleep 4713");
        if is_there { Ok(()) } else { Err(all.join("\n")) }
    });
    person.types("\u{3}");
    person.types("echo \"interrupted: $?\"\n");
    person.sees("interrupted: 130");
    person.types("exit 5\n");
    assert_eq!(person.ends(), Some(5));
    assert_eq!(cluster.run(&run).expect("a run")["state"], "running", "the stage goes on");
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn shell_stage_does_not_idle_out_while_a_session_is_open() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    write_files(&cluster.folder("desk"), &[("notes", "mine\n")]);
    let room = ["shell", "--gpus", "1", "--cpus", "0.5", "--idle", "6s", "--keep"];
    let mut person = Person::calls(&cluster, &room);
    person.types("cat notes; echo \"on ${RUNYARD_DEVICES:+a GPU}\"\n");
    person.sees("mine");
    person.sees("on a GPU");
    // Stay longer than the idle timeout.
    person.types("sleep 8; echo \"still $((1 + 1))\"\n");
    person.sees("still 2");
    person.types("exit\n");
    assert_eq!(person.ends(), Some(0));
    assert_eq!(cluster.wait_over("shell-1", OVER)["state"], "succeeded");
    let log = cluster.cli(cluster.root(), &["logs", "shell-1"]).exits(0);
    assert!(log.stdout.contains("no shell connected for 6 s"), "{log}");

    // Without `--keep`, the stage ends with the shell.
    let mut person = Person::calls(&cluster, &["shell", "--cpus", "0.5"]);
    person.types("echo \"in $((2 + 1))\"\n");
    person.sees("in 3");
    person.types("exit\n");
    assert_eq!(person.ends(), Some(0));
    assert_eq!(cluster.wait_over("shell-2", OVER)["state"], "cancelled");
}
