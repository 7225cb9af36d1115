//! The shim's event loop: copies output to the spool, and handles control commands, timeouts and
//! the stage's exit.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::time::TimeValLike;
use nix::unistd::{Pid, pipe2};

use super::closed_devices::stage_variables;
use super::container_env;
use super::container_stop::ContainerProcesses;
use super::control::{ControlSocket, ShimCommand};
use super::mounts;
use super::namespaces::{NamespaceLevel, ShimSetup};
use super::stage::StageCommand;
use super::start::{not_started, write_status};
use crate::cgroup::{WorkerCgroups, holds_pids};
use crate::clock::{boot_id, boottime_ms, utc_ms};
use crate::processes::{self, MARK};
use crate::secrets::{SecretMasker, StageSecrets};
use crate::spec::WorkerSpec;
use crate::spool::{OutputStream, SpoolWriter};
use crate::status::{ExitReason, ExitStatus};
use crate::sys::{self, SingleThreaded};

/// Maximum size of one pipe read, and therefore of one spool record.
pub(super) const BUFFER: usize = 256 << 10;
/// A stage that writes again within this interval is busy. Its output is then batched for a
/// millisecond, so that line-by-line writes wake the shim at most a thousand times a second.
const BUSY: Duration = Duration::from_millis(2);
const GATHER_MS: u16 = 1;
/// Pipe capacity between the stage and the shim. A large pipe allows fewer, larger reads.
const PIPE: libc::c_int = 1 << 20;
/// How long to wait after the stage's exit for output from pipes that another process still holds
/// open.
const DRAIN_MS: u64 = 2_000;
/// Minimum number of reads after the stage's exit, however long they take. A slow disk could use up
/// the whole drain timeout while the stage's output is still in the pipes.
const DRAIN_READS_MIN: usize = PIPE as usize / BUFFER + 1;
/// Interval between SIGKILL attempts for processes that survive the first.
const KILL_RETRY_MS: u64 = 200;
/// How often to check the remaining processes of a container that is stopping.
const CONTAINER_POLL_MS: u64 = 50;
/// Delay before a stage is moved into its CPU-weight-only cgroup, if it has one.
const SHARE_AFTER_MS: u64 = 1_000;
/// Maximum poll timeout while a deadline is pending. Deadlines count time spent suspended, but
/// `poll` does not.
const DEADLINE_POLL_MS: u64 = 1_000;

/// Supervises one worker while it runs.
#[derive(Debug)]
pub(super) struct ShimLoop<'a> {
    /// The shim's PID in the host's namespace.
    pid: u32,
    level: NamespaceLevel,
    spec: &'a WorkerSpec,
    secrets: StageSecrets,
    control: ControlSocket,
    spool: SpoolWriter,
    started_ms: u64,
    started_boottime_ms: u64,
    outputs: Vec<OutputPipe>,
    words: Vec<String>,
    failed: Option<String>,
    /// The stage's main process.
    main: Pid,
    /// The main process's wait status and exit time in Unix milliseconds.
    ended: Option<(i32, u64)>,
    /// Whether all of the stage's processes are gone.
    alone: bool,
    reason: ExitReason,
    deadline: Option<u64>,
    /// When to apply the CPU weight. `None` if that is done, or if the stage is a container client.
    share_at: Option<u64>,
    /// When the grace period ends, once the stage has been asked to stop.
    kill_at: Option<u64>,
    /// The container processes that are being stopped.
    contained: Option<ContainerProcesses>,
    /// When output was last read.
    read_at: Option<Instant>,
    /// Whether the last read filled more than half the buffer.
    full: bool,
}

#[derive(Debug)]
struct OutputPipe {
    stream: OutputStream,
    pipe: File,
    /// Whether the pipe has been enlarged, which happens on its first output.
    is_wide: bool,
    mask: Option<SecretMasker>,
}

impl<'a> ShimLoop<'a> {
    pub(super) fn new(
        footing: ShimSetup,
        spec: &'a WorkerSpec,
        secrets: StageSecrets,
        control: ControlSocket,
        started_ms: u64,
    ) -> Self {
        let started_boottime_ms = boottime_ms();
        Self {
            pid: footing.pid,
            level: footing.level,
            spec,
            secrets,
            control,
            spool: SpoolWriter::new(Path::new("spool"), spec.spool),
            started_ms,
            started_boottime_ms,
            outputs: Vec::new(),
            words: footing.missing,
            failed: None,
            main: Pid::from_raw(0),
            ended: None,
            alone: false,
            reason: ExitReason::Exit,
            deadline: spec.deadline_ms,
            share_at: spec.inner.is_empty().then_some(started_boottime_ms + SHARE_AFTER_MS),
            kill_at: None,
            contained: None,
            read_at: None,
            full: false,
        }
    }

    /// Runs the stage to completion. Writes the status as soon as the worker has finished, and
    /// returns once it is released, with no process left.
    ///
    /// `buffer` is the read buffer. It first serves as the stack of the stage's process until exec.
    pub(super) fn run(mut self, proof: SingleThreaded, buffer: &mut [u8]) -> ExitStatus {
        let (cgroups, limits) = (&self.spec.cgroups, &self.spec.limits);
        let mut group = WorkerCgroups::create(cgroups, limits, &mut self.words);
        if self.is_client() {
            // Create the cgroup now, because the container enters it through a hook before it
            // starts.
            group.share(cgroups, limits, Vec::new, &mut self.words);
        }
        let signals = match self.begin(proof, &group, buffer) {
            Ok(signals) => signals,
            Err(why) => {
                group.remove();
                self.spool.finish(utc_ms());
                return not_started(why, self.started_ms);
            }
        };
        let (mut drain_until, mut reads) = (None, 0);
        loop {
            let now = boottime_ms();
            self.control.bind_if_due(now);
            self.enforce_deadlines(now);
            self.apply_cpu_weight_if_due(now, &mut group);
            let share_in = self.share_at.map(|at| at.saturating_sub(now));
            let mut tick = [self.control.due_in(now), self.time_left(now), share_in];
            if self.alone || (self.ended.is_some() && !self.is_in_grace_period()) {
                let until = *drain_until.get_or_insert(now + DRAIN_MS);
                let is_read = now >= until && reads >= DRAIN_READS_MIN;
                if (self.outputs.is_empty() && self.alone) || is_read {
                    break;
                }
                reads += 1;
                // The remaining processes were killed. Poll quickly, so that any that escaped are
                // killed again.
                tick = [Some(if self.alone { until.saturating_sub(now) } else { 1 }), None, None];
            }
            self.turn(&signals, buffer, tick.into_iter().flatten().min());
        }
        let status = self.finish(&group);
        // Do this after writing the status, because inspecting a process that is stuck in the
        // kernel may block.
        self.kill_container_processes();
        self.release(&group, &signals, buffer);
        status
    }

    /// Sets up the stage's mounts and starts it. Returns a descriptor that reports child exits.
    fn begin(
        &mut self,
        proof: SingleThreaded,
        group: &WorkerCgroups,
        scratch: &mut [u8],
    ) -> Result<SignalFd, String> {
        if self.level == NamespaceLevel::Bare {
            if self.spec.limits.pids.is_some() && !holds_pids(&self.spec.cgroups) {
                self.words.push("no-pids:no-pid-namespace".into());
            }
        } else {
            mounts::arrange(self.spec, &mut self.words);
            if self.level == NamespaceLevel::User {
                self.words.push("user-namespace".into());
            }
        }
        let mut mask = SigSet::empty();
        mask.add(Signal::SIGCHLD);
        let signals = mask
            .thread_block()
            .and_then(|()| {
                SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
            })
            .map_err(|e| format!("cannot wait for the stage: {e}"))?;
        if self.deadline.is_some_and(|at| at <= boottime_ms()) {
            return Err("the lease expired before the stage started".into());
        }
        let pipe = || pipe2(OFlag::O_CLOEXEC).map_err(|e| format!("cannot create a pipe: {e}"));
        let (out, stdout) = pipe()?;
        let (err, stderr) = pipe()?;
        for line in &self.spec.notices {
            let line = format!("runyard: {line}\n");
            self.spool.write(OutputStream::Stderr, utc_ms(), line.as_bytes());
        }
        let env = self.environment();
        // The engine's client stays outside the cgroups. Its container enters them through a hook.
        let entrances = if self.is_client() { Vec::new() } else { group.entrances() };
        let stdin = container_env::input(&self.spec.inner, &self.secrets)
            .map_err(|e| format!("cannot pass environment variables to the container: {e}"))?;
        let stage = StageCommand { spec: self.spec, env, entrances, stdin, stdout, stderr };
        let (main, said) = stage
            .start(proof, scratch)
            .map_err(|e| format!("cannot fork the stage's process: {e}"))?;
        self.main = main;
        self.words.extend(said.words);
        self.failed = said.failed;
        let output = |stream, pipe: std::os::fd::OwnedFd| OutputPipe {
            stream,
            pipe: File::from(pipe),
            is_wide: false,
            mask: self.secrets.mask(&self.spec.masked),
        };
        self.outputs = vec![output(OutputStream::Stdout, out), output(OutputStream::Stderr, err)];
        Ok(signals)
    }

    fn environment(&self) -> Vec<CString> {
        let mut env = Vec::new();
        for (k, v) in stage_variables(self.spec, Path::new("/")) {
            let mut pair = k.as_bytes().to_vec();
            pair.push(b'=');
            pair.extend_from_slice(v.as_bytes());
            env.extend(CString::new(pair));
        }
        if !self.is_client() {
            env.extend(self.secrets.pairs().filter_map(|p| CString::new(p).ok()));
        }
        env.extend(CString::new(format!("{MARK}={}", self.spec.uid)));
        env
    }

    /// Waits at most `tick` milliseconds for events, and handles them.
    fn turn(&mut self, signals: &SignalFd, buffer: &mut [u8], tick: Option<u64>) {
        let (outputs, child_ended, control_ready) = {
            let mut fds: Vec<PollFd<'_>> = Vec::with_capacity(8);
            let on = |fd| PollFd::new(fd, PollFlags::POLLIN);
            fds.push(on(signals.as_fd()));
            fds.extend(self.outputs.iter().map(|o| on(o.pipe.as_fd())));
            let at_control = fds.len();
            fds.extend(self.control.fds().map(on));
            let timeout = tick.map_or(PollTimeout::NONE, |ms| {
                PollTimeout::try_from(ms.min(60_000) as i32).unwrap_or(PollTimeout::ZERO)
            });
            match poll(&mut fds, timeout) {
                Ok(_) => {}
                Err(Errno::EINTR) => return,
                // This can only be out of memory, because our descriptors are valid.
                Err(_) => return std::thread::sleep(Duration::from_millis(10)),
            }
            let ready = |f: &PollFd<'_>| f.any().unwrap_or(false);
            let outputs: Vec<bool> = fds[1..at_control].iter().map(ready).collect();
            (outputs, ready(&fds[0]), fds[at_control..].iter().any(ready))
        };
        self.read(&outputs, buffer);
        if outputs.contains(&true) && !child_ended && self.ended.is_none() {
            self.gather(signals);
        }
        if child_ended {
            let _ = signals.read_signal();
        }
        // An exiting main process closes its pipes, and can usually be reaped a moment later.
        if child_ended || self.outputs.is_empty() || self.ended.is_some() {
            self.reap();
        }
        if control_ready {
            // Check deadlines first. A renewal must not undo a deadline that passed while the
            // machine was suspended.
            self.enforce_deadlines(boottime_ms());
            self.handle_control_commands();
        }
    }

    /// Reaps exited children. Once the main process has exited, kills the rest of the stage unless
    /// a grace period is running.
    fn reap(&mut self) {
        loop {
            match sys::wait(-1, libc::WNOHANG) {
                Ok(Some((child, status))) if child == self.main => {
                    self.ended = Some((status, utc_ms()));
                }
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => {
                    self.alone = true;
                    return;
                }
            }
        }
        if self.ended.is_some() && !self.is_in_grace_period() {
            self.level.signal_all(Signal::SIGKILL);
        }
    }

    fn read(&mut self, ready: &[bool], buffer: &mut [u8]) {
        let now = utc_ms();
        let spool = &mut self.spool;
        let mut ready = ready.iter();
        let mut full = false;
        self.outputs.retain_mut(|o| {
            if !ready.next().copied().unwrap_or(false) {
                return true;
            }
            let got = o.pipe.read(buffer);
            full |= matches!(got, Ok(n) if n > buffer.len() / 2);
            match got {
                Ok(0) => {
                    if let Some(mask) = &mut o.mask {
                        spool.write(o.stream, now, &mask.finish());
                    }
                    false
                }
                Ok(n) => {
                    if !std::mem::replace(&mut o.is_wide, true) {
                        // If the user is over the pipe page limit, the pipe stays at 64 KiB.
                        let _ = fcntl(&o.pipe, FcntlArg::F_SETPIPE_SZ(PIPE));
                    }
                    match &mut o.mask {
                        Some(mask) => spool.write(o.stream, now, &mask.push(&buffer[..n])),
                        None => spool.write(o.stream, now, &buffer[..n]),
                    }
                    true
                }
                Err(e) => e.kind() == io::ErrorKind::Interrupted,
            }
        });
        self.full = full;
    }

    /// Pauses briefly so that a busy stage's output accumulates in the pipe. Does not pause if much
    /// is already pending, because a full pipe would apply backpressure to the stage.
    fn gather(&mut self, signals: &SignalFd) {
        let busy = self.read_at.is_some_and(|before| before.elapsed() < BUSY);
        if busy && !self.full {
            // A child's exit still interrupts the pause.
            let _ = poll(&mut [PollFd::new(signals.as_fd(), PollFlags::POLLIN)], GATHER_MS);
        }
        self.read_at = Some(Instant::now());
    }

    fn handle_control_commands(&mut self) {
        let mut commands = Vec::new();
        let state = if self.ended.is_some() { "ended" } else { "running" };
        let answer = format!("ok {} {} {state}", self.pid, self.spool.offset());
        self.control.serve(|command| {
            commands.push(command);
            match command {
                ShimCommand::Ping => answer.clone(),
                _ => "ok".into(),
            }
        });
        for command in commands {
            match command {
                ShimCommand::Ping => {}
                ShimCommand::Stop { grace_ms } => self.stop(ExitReason::Stopped, grace_ms),
                ShimCommand::Deadline { boottime_ms } => self.deadline = Some(boottime_ms),
                ShimCommand::Signal(n) => self.signal_group(n),
            }
        }
    }

    fn signal_group(&self, number: i32) {
        // Once the main process has been reaped, it has no process group and its PID may have been
        // reused.
        if let (None, Ok(signal)) = (self.ended, Signal::try_from(number)) {
            let _ = killpg(self.main, signal);
        }
    }

    /// Returns whether the main process is only a client for something that runs elsewhere, such as
    /// a container.
    fn is_client(&self) -> bool {
        !self.spec.inner.is_empty()
    }

    /// Kills the container's processes. If a daemon started them, they are not the shim's
    /// descendants and can outlive the client, and nothing else would kill them while the agent is
    /// down.
    fn kill_container_processes(&self) {
        if self.is_client() {
            processes::kill_marked(&self.spec.uid);
        }
    }

    /// Returns whether a stop's grace period is running. It continues after the main process exits,
    /// since that may be just a shell that SIGTERM ended immediately. For a container, it ends with
    /// the client.
    fn is_in_grace_period(&self) -> bool {
        !self.is_client() && self.kill_at.is_some_and(|at| boottime_ms() < at)
    }

    /// Sends SIGTERM now and schedules SIGKILL after the grace period. A second call can only
    /// shorten that period.
    fn stop(&mut self, reason: ExitReason, grace_ms: u64) {
        if self.ended.is_some() && !self.is_in_grace_period() {
            return;
        }
        let kill_at = boottime_ms().saturating_add(grace_ms);
        if self.kill_at.is_none() {
            self.reason = reason;
            if self.is_client() {
                self.contained = ContainerProcesses::stop(&self.spec.uid);
                if self.contained.is_none() {
                    let _ = kill(self.main, Signal::SIGTERM);
                }
            } else {
                // A stopped process needs SIGCONT to act on SIGTERM.
                self.level.signal_all(Signal::SIGTERM);
                self.level.signal_all(Signal::SIGCONT);
            }
        }
        self.kill_at = Some(self.kill_at.map_or(kill_at, |at| at.min(kill_at)));
    }

    /// Enforces the timeout, the lease deadline and the end of the grace period. All times use the
    /// boot-time clock, which includes time spent suspended.
    fn enforce_deadlines(&mut self, now: u64) {
        if self.ended.is_some() {
            return;
        }
        let due = |at: Option<u64>| at.is_some_and(|at| at <= now);
        if self.kill_at.is_none() && due(self.time_limit()) {
            self.stop(ExitReason::Timeout, self.spec.grace_ms);
        }
        if self.kill_at.is_none()
            && let Some(at) = self.deadline.filter(|at| *at <= now)
        {
            // If the machine was suspended, the grace period may have expired too.
            let killed = at.saturating_add(self.spec.grace_ms);
            self.stop(ExitReason::Deadline, killed.saturating_sub(now));
        }
        if due(self.kill_at) {
            self.level.signal_all(Signal::SIGKILL);
            self.kill_container_processes();
        } else if self.contained.as_mut().is_some_and(ContainerProcesses::is_over) {
            self.contained = None;
        }
    }

    fn apply_cpu_weight_if_due(&mut self, now: u64, group: &mut WorkerCgroups) {
        if self.share_at.take_if(|at| *at <= now).is_some() && self.ended.is_none() {
            let (cgroups, limits) = (&self.spec.cgroups, &self.spec.limits);
            let stage = || processes::descendants(Pid::this());
            group.share(cgroups, limits, stage, &mut self.words);
        }
    }

    /// Returns the milliseconds until [`Self::enforce_deadlines`] must run again, or `None` if no timer is
    /// set.
    fn time_left(&self, now: u64) -> Option<u64> {
        let next = match self.kill_at {
            Some(at) if at <= now => return Some(KILL_RETRY_MS),
            Some(at) => Some(at),
            None => [self.deadline, self.time_limit()].into_iter().flatten().min(),
        };
        let most = if self.contained.is_some() { CONTAINER_POLL_MS } else { DEADLINE_POLL_MS };
        next.map(|at| at.saturating_sub(now).min(most))
    }

    fn time_limit(&self) -> Option<u64> {
        Some(self.started_boottime_ms.saturating_add(self.spec.timeout_ms?))
    }

    /// Writes the final spool record and then the exit status.
    fn finish(&mut self, group: &WorkerCgroups) -> ExitStatus {
        for o in &mut self.outputs {
            if let Some(mask) = &mut o.mask {
                self.spool.write(o.stream, utc_ms(), &mask.finish());
            }
        }
        self.outputs.clear();
        self.spool.finish(utc_ms());
        let (raw, ended_ms) = self.ended.unwrap_or((libc::SIGKILL, utc_ms()));
        let exited = libc::WIFEXITED(raw);
        // Covers all reaped children and their descendants.
        let used = getrusage(UsageWho::RUSAGE_CHILDREN).ok();
        let cpu = used.map_or(0, |u| (u.user_time() + u.system_time()).num_milliseconds());
        let largest = used.map_or(0, |u| u.max_rss());
        let status = ExitStatus {
            code: exited.then(|| libc::WEXITSTATUS(raw)),
            signal: (!exited).then(|| libc::WTERMSIG(raw)),
            reason: if self.failed.is_some() { ExitReason::NotStarted } else { self.reason },
            error: self.failed.take(),
            oom_kills: group.oom_kills(),
            peak_memory_bytes: group.peak_memory_bytes().unwrap_or(largest.unsigned_abs() * 1024),
            cpu_ms: cpu.unsigned_abs(),
            log_end: self.spool.offset(),
            log_dropped: self.spool.dropped(),
            boot_id: boot_id(),
            started_ms: self.started_ms,
            ended_ms,
            isolation: self.words.join(" "),
        };
        // The reserved space makes this succeed on a full disk. If it fails anyway, the agent sees
        // a free lock without a status and correctly reports the shim as lost.
        let _ = write_status(&status);
        status
    }

    /// Waits until the last process is gone. A process in uninterruptible sleep keeps the shim here
    /// with the lock held: the worker is finished but not released.
    fn release(&mut self, group: &WorkerCgroups, signals: &SignalFd, buffer: &mut [u8]) {
        let mut pause = 1;
        while !self.alone {
            group.kill();
            self.control.bind_if_due(boottime_ms());
            // Back off, because a stuck process may stay for hours and each check can scan all
            // processes on the host.
            pause = (pause * 2).min(DEADLINE_POLL_MS);
            self.turn(signals, buffer, Some(pause));
        }
        group.remove();
    }
}
