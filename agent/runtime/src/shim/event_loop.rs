//! The shim's event loop: copies output to the spool, and handles control commands, timeouts and
//! the stage's exit.
//!
//! The *spool* is the set of files that keep the stage's output. A worker is *finished* once its
//! status is written, and *released* once none of its processes remains.

mod shutdown;

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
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
use super::host_reads::HostWatch;
use super::host_shutdown;
use super::mounts;
use super::namespaces::{NamespaceLevel, ShimSetup};
use super::stage::StageCommand;
use super::stage_log::StageLog;
use super::start::{not_started_status, write_status};
use crate::cgroup::{WorkerCgroups, enforces_pid_limit};
use crate::clock::{boot_id, boottime_ms, utc_ms};
use crate::processes::{self, WORKER_MARKER};
use crate::secrets::{SecretMasker, StageSecrets};
use crate::spec::WorkerSpec;
use crate::spool::{OutputStream, SpoolWriter};
use crate::status::{ExitReason, ExitStatus};
use crate::sys::{self, SingleThreaded};

/// Maximum size of one pipe read, and therefore of one spool record.
pub(super) const READ_BUFFER_BYTES: usize = 256 << 10;
/// A stage that writes again within this interval is busy. Its output is then batched for a
/// millisecond, so that line-by-line writes wake the shim at most a thousand times a second.
const BUSY_INTERVAL: Duration = Duration::from_millis(2);
const BATCH_PAUSE_MS: u16 = 1;
/// Pipe capacity between the stage and the shim. A large pipe allows fewer, larger reads.
const PIPE_BYTES: libc::c_int = 1 << 20;
/// How long to wait after the stage's exit for output from pipes that another process still holds
/// open.
const DRAIN_MS: u64 = 2_000;
/// The number of reads that empty a full pipe.
const PIPE_READS_MAX: usize = PIPE_BYTES as usize / READ_BUFFER_BYTES + 1;
/// Minimum number of polls after the stage's exit, however long they take. A slow disk could use up
/// the whole drain timeout while the stage's output is still in the pipes.
const DRAIN_READS_MIN: usize = PIPE_READS_MAX;
/// Interval between SIGKILL attempts for processes that survive the first.
const KILL_RETRY_MS: u64 = 200;
/// How often to check the remaining processes of a container that is stopping.
const CONTAINER_POLL_MS: u64 = 50;
/// Delay before a stage is moved into its CPU-weight-only cgroup, if it has one.
const CPU_WEIGHT_DELAY_MS: u64 = 1_000;
/// Maximum poll timeout while a deadline is pending. Deadlines count time spent suspended, but
/// `poll` does not.
const DEADLINE_POLL_MS: u64 = 1_000;

/// Supervises one worker while it runs. Its deadlines are in milliseconds on the boot-time clock.
#[derive(Debug)]
pub(super) struct ShimLoop<'a> {
    /// The shim's PID in the host's namespace.
    pid: u32,
    level: NamespaceLevel,
    spec: &'a WorkerSpec,
    secrets: StageSecrets,
    control: ControlSocket,
    log: StageLog,
    started_ms: u64,
    started_boottime_ms: u64,
    outputs: Vec<OutputPipe>,
    /// Notes on how the stage is isolated, such as `no-pids:REASON` for a limit that is not
    /// enforced. They become [`ExitStatus::isolation_report`].
    isolation_report: Vec<String>,
    host_watch: Option<HostWatch<'a>>,
    start_error: Option<String>,
    /// The stage's main process; 0 until it has been started.
    main_pid: Pid,
    /// The main process's wait status and exit time in Unix milliseconds.
    main_exit: Option<(i32, u64)>,
    /// Whether all of the stage's processes are gone.
    are_all_reaped: bool,
    /// Whether the shim has received SIGCONT from outside the stage.
    got_sigcont: bool,
    reason: ExitReason,
    /// When the stage is stopped, unless the agent renews its lease first.
    lease_deadline: Option<u64>,
    /// When to apply the CPU weight. `None` if that is done, or if the stage is a container client.
    cpu_weight_at: Option<u64>,
    /// When the grace period ends, once the stage has been asked to stop.
    kill_at: Option<u64>,
    /// The container processes that are being stopped.
    stopping_container: Option<ContainerProcesses>,
    /// When output was last read.
    read_at: Option<Instant>,
    /// Whether the last read filled more than half the buffer.
    was_large_read: bool,
}

#[derive(Debug)]
struct OutputPipe {
    stream: OutputStream,
    pipe: File,
    /// Whether the pipe has been enlarged, which happens on its first output.
    is_enlarged: bool,
    masker: Option<SecretMasker>,
}

impl OutputPipe {
    /// Copies what the pipe holds. Returns the number of bytes, or `None` once it is closed.
    fn copy_to(&mut self, log: &mut StageLog, buffer: &mut [u8]) -> Option<usize> {
        let (now, mut bytes) = (utc_ms(), 0);
        for _ in 0..PIPE_READS_MAX {
            let len = match self.pipe.read(buffer) {
                Ok(len @ 1..) => len,
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock
                    ) =>
                {
                    break;
                }
                Ok(_) | Err(_) => {
                    if let Some(masker) = &mut self.masker {
                        log.write(self.stream, now, &masker.finish());
                    }
                    return None;
                }
            };

            if !std::mem::replace(&mut self.is_enlarged, true) {
                // If the user is over the pipe page limit, the pipe stays at 64 KiB.
                let _ = fcntl(&self.pipe, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES));
            }
            match &mut self.masker {
                Some(masker) => log.write(self.stream, now, &masker.push(&buffer[..len])),
                None => log.write(self.stream, now, &buffer[..len]),
            }
            bytes += len;
            if len < buffer.len() {
                break;
            }
        }
        Some(bytes)
    }
}

impl<'a> ShimLoop<'a> {
    pub(super) fn new(
        setup: ShimSetup,
        spec: &'a WorkerSpec,
        secrets: StageSecrets,
        control: ControlSocket,
        started_ms: u64,
    ) -> Self {
        let started_boottime_ms = boottime_ms();
        Self {
            pid: setup.pid,
            level: setup.level,
            spec,
            secrets,
            control,
            log: StageLog::new(SpoolWriter::new(Path::new("spool"), spec.spool)),
            started_ms,
            started_boottime_ms,
            outputs: Vec::new(),
            isolation_report: setup.missing_features,
            host_watch: None,
            start_error: None,
            main_pid: Pid::from_raw(0),
            main_exit: None,
            are_all_reaped: false,
            got_sigcont: false,
            reason: ExitReason::Exit,
            lease_deadline: spec.deadline_ms,
            cpu_weight_at: spec
                .container_env
                .is_empty()
                .then_some(started_boottime_ms + CPU_WEIGHT_DELAY_MS),
            kill_at: None,
            stopping_container: None,
            read_at: None,
            was_large_read: false,
        }
    }

    /// Runs the stage to completion. Writes the status as soon as the worker has finished, and
    /// returns once it is released, with no process left.
    ///
    /// `buffer` is the read buffer. It first serves as the stack of the stage's process until exec.
    pub(super) fn run(
        mut self,
        single_threaded: SingleThreaded,
        agent_socket: BorrowedFd<'_>,
        buffer: &mut [u8],
    ) -> ExitStatus {
        let (planned, limits) = (&self.spec.cgroups, &self.spec.limits);
        let mut cgroups = WorkerCgroups::create(planned, limits, &mut self.isolation_report);
        if self.is_container_client() {
            // Create the cgroup now, because the container enters it through a hook before it
            // starts.
            let no_processes = Vec::new;
            cgroups.apply_cpu_weight(planned, limits, no_processes, &mut self.isolation_report);
        }

        let signals = match self.start_stage(single_threaded, &cgroups, buffer) {
            Ok(signals) => signals,
            Err(message) => {
                cgroups.remove();
                self.log.finish();
                return not_started_status(message, self.started_ms);
            }
        };

        let mut drain_until = None;
        let mut drain_reads = 0;
        loop {
            let now = boottime_ms();
            self.control.bind_if_due(now);
            self.enforce_deadlines(now);
            self.apply_cpu_weight_if_due(now, &mut cgroups);

            let cpu_weight_in = self.cpu_weight_at.map(|at| at.saturating_sub(now));
            let mut timeouts = [
                self.control.ms_until_bind(now),
                self.next_deadline_in(now),
                cpu_weight_in,
                self.log.server_poll_ms(),
            ];
            if self.are_all_reaped || (self.main_exit.is_some() && !self.is_in_grace_period()) {
                let until = *drain_until.get_or_insert(now + DRAIN_MS);
                let is_drained = now >= until && drain_reads >= DRAIN_READS_MIN;
                if (self.outputs.is_empty() && self.are_all_reaped) || is_drained {
                    break;
                }
                drain_reads += 1;
                // The remaining processes were killed. Poll quickly, so that any that escaped are
                // killed again.
                let timeout_ms = if self.are_all_reaped { until.saturating_sub(now) } else { 1 };
                timeouts = [Some(timeout_ms), None, None, None];
            }

            self.poll_once(&signals, buffer, timeouts.into_iter().flatten().min());
        }

        self.wait_for_late_sigterm(&signals, agent_socket, buffer);
        let status = self.finish(&cgroups);
        // Do this after writing the status, because inspecting a process that is stuck in the
        // kernel may block.
        self.kill_container_processes();
        self.release(&cgroups, &signals, buffer);
        status
    }

    /// Sets up the stage's mounts and starts it. Returns a descriptor that reports child exits and
    /// the signals of a shutdown.
    fn start_stage(
        &mut self,
        single_threaded: SingleThreaded,
        cgroups: &WorkerCgroups,
        stack: &mut [u8],
    ) -> Result<SignalFd, String> {
        mounts::cover_workspace(self.spec, self.level == NamespaceLevel::Root)?;
        if self.level == NamespaceLevel::Bare {
            if self.spec.limits.pids.is_some() && !enforces_pid_limit(&self.spec.cgroups) {
                self.isolation_report.push("no-pids:no-pid-namespace".into());
            }
        } else {
            mounts::set_up(self.spec, &mut self.isolation_report);
            if self.level == NamespaceLevel::User {
                self.isolation_report.push("user-namespace".into());
            }
        }
        mounts::mount_stable_workspace(self.spec, &self.isolation_report)?;

        let mask = SigSet::from_iter(host_shutdown::WATCHED_SIGNALS);
        let signals = mask
            .thread_block()
            .and_then(|()| {
                SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
            })
            .map_err(|error| format!("cannot wait for the stage: {error}"))?;

        if self.lease_deadline.is_some_and(|at| at <= boottime_ms()) {
            return Err("the lease expired before the stage started".into());
        }

        let pipe = || {
            // Only the shim's end is non-blocking.
            let created = pipe2(OFlag::O_CLOEXEC).and_then(|(reader, writer)| {
                fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
                Ok((reader, writer))
            });
            created.map_err(|error| format!("cannot create a pipe: {error}"))
        };
        let (stdout_reader, stdout) = pipe()?;
        let (stderr_reader, stderr) = pipe()?;
        for line in &self.spec.log_notices {
            let line = format!("runyard: {line}\n");
            self.log.write(OutputStream::Stderr, utc_ms(), line.as_bytes());
        }
        if let Some(spool) = &self.spec.server_spool {
            self.log.follow_server(spool, self.secrets.masker(&self.spec.masked_texts));
        }

        let env = self.environment();
        // The engine's client stays outside the cgroups. Its container enters them through a hook.
        let procs_files =
            if self.is_container_client() { Vec::new() } else { cgroups.open_procs_files() };
        let stdin = container_env::export_file(&self.spec.container_env, &self.secrets).map_err(
            |error| format!("cannot pass environment variables to the container: {error}"),
        )?;
        let spec = self.spec;
        if self.level == NamespaceLevel::Root && !spec.watch_host_except.is_empty() {
            self.host_watch = HostWatch::start(&spec.watch_host_except);
        }
        let stage = StageCommand { spec, env, procs_files, stdin, stdout, stderr };
        let (main_pid, diagnostics) = stage
            .start(single_threaded, stack)
            .map_err(|error| format!("cannot fork the stage's process: {error}"))?;
        self.main_pid = main_pid;
        self.isolation_report.extend(diagnostics.isolation_report);
        self.start_error = diagnostics.start_error;

        let output = |stream, pipe: std::os::fd::OwnedFd| OutputPipe {
            stream,
            pipe: File::from(pipe),
            is_enlarged: false,
            masker: self.secrets.masker(&self.spec.masked_texts),
        };
        self.outputs = vec![
            output(OutputStream::Stdout, stdout_reader),
            output(OutputStream::Stderr, stderr_reader),
        ];
        Ok(signals)
    }

    fn environment(&self) -> Vec<CString> {
        let mut env = Vec::new();
        for (name, value) in stage_variables(self.spec, Path::new("/")) {
            let mut pair = name.as_bytes().to_vec();
            pair.push(b'=');
            pair.extend_from_slice(value.as_bytes());
            env.extend(CString::new(pair));
        }

        if !self.is_container_client() {
            env.extend(self.secrets.pairs().filter_map(|pair| CString::new(pair).ok()));
        }
        env.extend(CString::new(format!("{WORKER_MARKER}={}", self.spec.uid)));
        env
    }

    /// Waits at most `timeout_ms` milliseconds for events, and handles them.
    fn poll_once(&mut self, signals: &SignalFd, buffer: &mut [u8], timeout_ms: Option<u64>) {
        let (ready_outputs, has_signal, control_ready, has_host_reads) = {
            let mut fds: Vec<PollFd<'_>> = Vec::with_capacity(8);
            let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
            fds.push(readable(signals.as_fd()));
            fds.extend(self.outputs.iter().map(|output| readable(output.pipe.as_fd())));
            let first_control = fds.len();
            fds.extend(self.control.fds().map(readable));
            let first_watch = fds.len();
            let watch = self.host_watch.as_ref().map(HostWatch::due_fd);
            fds.extend(watch.and_then(Result::ok).map(readable));
            let timeout_ms = timeout_ms.into_iter().chain(watch.and_then(Result::err)).min();

            let timeout = timeout_ms.map_or(PollTimeout::NONE, |ms| {
                PollTimeout::try_from(ms.min(60_000) as i32).unwrap_or(PollTimeout::ZERO)
            });
            match poll(&mut fds, timeout) {
                Ok(_) => {}
                Err(Errno::EINTR) => return,
                // This can only be out of memory, because our descriptors are valid.
                Err(_) => return std::thread::sleep(Duration::from_millis(10)),
            }

            let ready = |fd: &PollFd<'_>| fd.any().unwrap_or(false);
            let ready_outputs: Vec<bool> = fds[1..first_control].iter().map(ready).collect();
            let control_ready = fds[first_control..first_watch].iter().any(ready);
            (ready_outputs, ready(&fds[0]), control_ready, fds[first_watch..].iter().any(ready))
        };

        if has_host_reads && let Some(watch) = &mut self.host_watch {
            watch.read_events();
        }

        self.log.copy_server_output();
        self.read_outputs(&ready_outputs, buffer);
        if ready_outputs.contains(&true) && !has_signal && self.main_exit.is_none() {
            self.pause_to_batch_output(signals);
        }

        if has_signal {
            let received = host_shutdown::read_outside_signals(signals, self.level);
            self.got_sigcont |= received.contains(Signal::SIGCONT);
            if received.contains(Signal::SIGTERM) {
                self.on_host_shutdown();
            }
        }
        // An exiting main process closes its pipes, and can usually be reaped a moment later.
        if has_signal || self.outputs.is_empty() || self.main_exit.is_some() {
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
            match sys::waitpid(-1, libc::WNOHANG) {
                Ok(Some((child, status))) if child == self.main_pid => {
                    self.main_exit = Some((status, utc_ms()));
                }
                Ok(Some(_)) => {}
                Ok(None) => break,
                // No child is left.
                Err(_) => {
                    self.are_all_reaped = true;
                    return;
                }
            }
        }

        if self.main_exit.is_some() && !self.is_in_grace_period() {
            self.level.signal_all(Signal::SIGKILL);
        }
    }

    /// Empties one pipe after the other, first the one that is in the middle of a line. What is left
    /// of a large write is older than the output in the other pipe.
    fn read_outputs(&mut self, ready: &[bool], buffer: &mut [u8]) {
        let outputs = self.outputs.iter_mut().zip(ready);
        let mut outputs: Vec<_> = outputs.filter(|(_, is_ready)| **is_ready).collect();
        outputs.sort_by_key(|(output, _)| Some(output.stream) != self.log.open_stream());

        let mut closed = Vec::new();
        self.was_large_read = false;
        for (output, _) in outputs {
            match output.copy_to(&mut self.log, buffer) {
                Some(bytes) => self.was_large_read |= bytes > buffer.len() / 2,
                None => closed.push(output.stream),
            }
        }
        self.outputs.retain(|output| !closed.contains(&output.stream));
    }

    /// Pauses briefly so that a busy stage's output accumulates in the pipe. Does not pause if much
    /// is already pending, because a full pipe would apply backpressure to the stage.
    fn pause_to_batch_output(&mut self, signals: &SignalFd) {
        let is_busy = self.read_at.is_some_and(|before| before.elapsed() < BUSY_INTERVAL);
        if is_busy && !self.was_large_read {
            // A child's exit still interrupts the pause.
            let _ = poll(&mut [PollFd::new(signals.as_fd(), PollFlags::POLLIN)], BATCH_PAUSE_MS);
        }
        self.read_at = Some(Instant::now());
    }

    fn handle_control_commands(&mut self) {
        let mut commands = Vec::new();
        let state = if self.main_exit.is_some() { "ended" } else { "running" };
        let ping_response = format!("ok {} {} {state}", self.pid, self.log.spool.offset());
        self.control.serve(|command| {
            commands.push(command);
            match command {
                ShimCommand::Ping => ping_response.clone(),
                _ => "ok".into(),
            }
        });

        for command in commands {
            match command {
                ShimCommand::Ping => {}
                ShimCommand::Stop { grace_ms } => self.stop(ExitReason::Stopped, grace_ms),
                ShimCommand::Deadline { boottime_ms } => self.lease_deadline = Some(boottime_ms),
                ShimCommand::Signal(signal_number) => self.signal_group(signal_number),
            }
        }
    }

    fn signal_group(&self, number: i32) {
        // Once the main process has been reaped, it has no process group and its PID may have been
        // reused.
        if let (None, Ok(signal)) = (self.main_exit, Signal::try_from(number)) {
            let _ = killpg(self.main_pid, signal);
        }
    }

    /// Returns whether the main process is only a client for something that runs elsewhere, such as
    /// a container.
    fn is_container_client(&self) -> bool {
        !self.spec.container_env.is_empty()
    }

    /// Kills the container's processes. If a daemon started them, they are not the shim's
    /// descendants and can outlive the client, and nothing else would kill them while the agent is
    /// down.
    fn kill_container_processes(&self) {
        if self.is_container_client() {
            processes::kill_marked_processes(&self.spec.uid);
        }
    }

    /// Returns whether a stop's grace period is running. It continues after the main process exits,
    /// since that may be just a shell that SIGTERM ended immediately. For a container, it ends with
    /// the client.
    fn is_in_grace_period(&self) -> bool {
        !self.is_container_client() && self.kill_at.is_some_and(|at| boottime_ms() < at)
    }

    /// Sends SIGTERM now and schedules SIGKILL after the grace period. A second call can only
    /// shorten that period.
    fn stop(&mut self, reason: ExitReason, grace_ms: u64) {
        if self.main_exit.is_some() && !self.is_in_grace_period() {
            return;
        }

        let kill_at = boottime_ms().saturating_add(grace_ms);
        if self.kill_at.is_none() {
            self.reason = reason;
            if self.is_container_client() {
                self.stopping_container = ContainerProcesses::stop(&self.spec.uid);
                if self.stopping_container.is_none() {
                    let _ = kill(self.main_pid, Signal::SIGTERM);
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
        if self.main_exit.is_some() {
            return;
        }

        let is_due = |at: Option<u64>| at.is_some_and(|at| at <= now);
        if self.kill_at.is_none() && is_due(self.timeout_at()) {
            self.stop(ExitReason::Timeout, self.spec.grace_ms);
        }
        if self.kill_at.is_none()
            && let Some(at) = self.lease_deadline.filter(|at| *at <= now)
        {
            // If the machine was suspended, the grace period may have expired too.
            let grace_end = at.saturating_add(self.spec.grace_ms);
            self.stop(ExitReason::LeaseExpired, grace_end.saturating_sub(now));
        }

        if is_due(self.kill_at) {
            self.level.signal_all(Signal::SIGKILL);
            self.kill_container_processes();
        } else if self.stopping_container.as_mut().is_some_and(ContainerProcesses::try_finish) {
            self.stopping_container = None;
        }
    }

    fn apply_cpu_weight_if_due(&mut self, now: u64, cgroups: &mut WorkerCgroups) {
        if self.cpu_weight_at.take_if(|at| *at <= now).is_some() && self.main_exit.is_none() {
            let (planned, limits) = (&self.spec.cgroups, &self.spec.limits);
            let stage_pids = || processes::descendants(Pid::this());
            cgroups.apply_cpu_weight(planned, limits, stage_pids, &mut self.isolation_report);
        }
    }

    /// Returns the milliseconds until [`Self::enforce_deadlines`] must run again, or `None` if no timer is
    /// set.
    fn next_deadline_in(&self, now: u64) -> Option<u64> {
        let next = match self.kill_at {
            Some(at) if at <= now => return Some(KILL_RETRY_MS),
            Some(at) => Some(at),
            None => [self.lease_deadline, self.timeout_at()].into_iter().flatten().min(),
        };
        let interval_max =
            if self.stopping_container.is_some() { CONTAINER_POLL_MS } else { DEADLINE_POLL_MS };
        next.map(|at| at.saturating_sub(now).min(interval_max))
    }

    fn timeout_at(&self) -> Option<u64> {
        Some(self.started_boottime_ms.saturating_add(self.spec.timeout_ms?))
    }

    /// Writes the final spool record and then the exit status.
    fn finish(&mut self, cgroups: &WorkerCgroups) -> ExitStatus {
        for output in &mut self.outputs {
            if let Some(masker) = &mut output.masker {
                self.log.write(output.stream, utc_ms(), &masker.finish());
            }
        }
        self.outputs.clear();
        let watch_word = self.host_watch.take().and_then(HostWatch::finish);
        self.isolation_report.extend(watch_word.map(str::to_owned));
        self.log.finish();

        let (wait_status, ended_ms) = self.main_exit.unwrap_or((libc::SIGKILL, utc_ms()));
        let exited = libc::WIFEXITED(wait_status);
        // Covers all reaped children and their descendants.
        let usage = getrusage(UsageWho::RUSAGE_CHILDREN).ok();
        let cpu_ms =
            usage.map_or(0, |usage| (usage.user_time() + usage.system_time()).num_milliseconds());
        let max_rss_kib = usage.map_or(0, |usage| usage.max_rss());
        let status = ExitStatus {
            code: exited.then(|| libc::WEXITSTATUS(wait_status)),
            signal: (!exited).then(|| libc::WTERMSIG(wait_status)),
            reason: if self.start_error.is_some() { ExitReason::NotStarted } else { self.reason },
            error: self.start_error.take(),
            oom_kills: cgroups.oom_kills(),
            peak_memory_bytes: cgroups
                .peak_memory_bytes()
                .unwrap_or(max_rss_kib.unsigned_abs() * 1024),
            cpu_ms: cpu_ms.unsigned_abs(),
            log_end_offset: self.log.spool.offset(),
            log_dropped_bytes: self.log.spool.dropped_bytes(),
            boot_id: boot_id(),
            started_ms: self.started_ms,
            ended_ms,
            isolation_report: self.isolation_report.join(" "),
        };

        // The reserved space makes this succeed on a full disk. If it fails anyway, the agent sees
        // a free lock without a status and correctly reports the shim as lost.
        let _ = write_status(&status);
        status
    }

    /// Waits until the last process is gone. A process in uninterruptible sleep keeps the shim here
    /// with the lock held: the worker is finished but not released.
    fn release(&mut self, cgroups: &WorkerCgroups, signals: &SignalFd, buffer: &mut [u8]) {
        let mut pause_ms = 1;
        while !self.are_all_reaped {
            cgroups.kill();
            self.control.bind_if_due(boottime_ms());
            // Back off, because a stuck process may stay for hours and each check can scan all
            // processes on the host.
            pause_ms = (pause_ms * 2).min(DEADLINE_POLL_MS);
            self.poll_once(signals, buffer, Some(pause_ms));
        }
        cgroups.remove();
    }
}
