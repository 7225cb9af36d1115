//! Wrappers for system calls that nix has no safe interface for. All `unsafe` code of this crate is
//! here.
#![expect(unsafe_code, reason = "raw system calls, each with its own SAFETY note")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::libc;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::spec::UnixUser;

/// Proof that this process was single-threaded when the value was created. A forked child may
/// therefore allocate and lock freely, because no other thread can have held a lock during the
/// fork.
///
/// Invariant: code that holds this value starts no threads.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SingleThreaded(());

impl SingleThreaded {
    /// Counts the threads in `/proc/self/task`. Fails if there is more than one, or if `/proc` is
    /// unavailable.
    pub(crate) fn check() -> io::Result<Self> {
        match std::fs::read_dir("/proc/self/task")?.count() {
            1 => Ok(Self(())),
            count => Err(io::Error::other(format!(
                "this process has {count} threads; forking requires a single thread"
            ))),
        }
    }
}

/// Forks. Returns `true` in the child.
pub(crate) fn fork(_single_threaded: SingleThreaded) -> io::Result<bool> {
    // SAFETY: `_single_threaded` shows that this process is single-threaded, so no other thread holds a lock
    // and the child may do anything that the parent may.
    Ok(unsafe { nix::unistd::fork() }?.is_child())
}

/// Spawns a child that is about to exec, like `vfork`, without copying our memory. `child` runs in
/// our memory on `stack` (256 KiB is plenty), while this process waits for it to exec or exit. Its
/// return value is its exit code.
pub(crate) fn fork_to_exec(
    _single_threaded: SingleThreaded,
    stack: &mut [u8],
    mut child: impl FnMut() -> i32,
) -> io::Result<Pid> {
    use nix::sched::{CloneFlags, clone};
    let flags = CloneFlags::CLONE_VM | CloneFlags::CLONE_VFORK;
    let run = Box::new(|| child() as isize);
    // SAFETY: this process is single-threaded (`_single_threaded`), and `CLONE_VFORK` suspends it until the
    // child execs or exits. Nothing else touches the shared memory in that time, and the stack
    // stays valid. Descriptors, signal handlers, working directory and credentials are the child's
    // own, because their sharing flags are not set.
    Ok(unsafe { clone(run, stack, flags, Some(libc::SIGCHLD)) }?)
}

/// Runs `child` on `stack` in a new process that shares our memory and descriptors, and waits for
/// it to exit. No memory is copied or torn down. The caller must reap the process.
///
/// Returns `false` if a signal killed it. Our memory may then be inconsistent, and its descriptors
/// stay open until we exit.
pub(crate) fn run_in_shared_memory_process(
    _single_threaded: SingleThreaded,
    flags: libc::c_int,
    stack: &mut [u8],
    mut child: &mut dyn FnMut(),
) -> io::Result<bool> {
    extern "C" fn trampoline(child: *mut libc::c_void) -> libc::c_int {
        // SAFETY: the pointer is to the `child` argument of `run_in_shared_memory_process`, which outlives this
        // process and is not used by anything else in the meantime. A panic cannot unwind past this
        // function and aborts the process.
        unsafe { (*child.cast::<&mut dyn FnMut()>())() };
        0
    }

    let child = (&raw mut child).cast::<libc::c_void>();
    let stack_top = stack.as_mut_ptr_range().end.map_addr(|end| end & !15).cast::<libc::c_void>();
    let flags = flags | libc::CLONE_VM | libc::CLONE_FILES | libc::SIGCHLD;
    // SAFETY: only the child uses the stack. This process is single-threaded (`_single_threaded`) and only
    // waits in the kernel until the child has exited. Nothing else therefore touches the shared
    // memory, including the allocator and thread-local variables, or the descriptors that it owns.
    // Signal handlers, working directory and credentials are the child's own, because their sharing
    // flags are not set.
    unsafe {
        let pid = libc::clone(trampoline, stack_top, flags, child);
        if pid < 0 {
            return Err(io::Error::last_os_error());
        }

        let mut info: libc::siginfo_t = std::mem::zeroed();
        let wait_flags = libc::WEXITED | libc::WNOWAIT;
        // Only a signal can interrupt the wait. Do not check `errno`: it is one of the thread-local
        // variables shared with the child.
        while libc::waitid(libc::P_PID, pid.cast_unsigned(), &mut info, wait_flags) != 0 {}
        Ok(info.si_code == libc::CLD_EXITED)
    }
}

/// Exits immediately, without running destructors or the exit handlers inherited from a parent.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: `_exit` never returns and does not touch our memory.
    unsafe { libc::_exit(code) }
}

/// Calls `waitpid` and returns the exited child's PID and raw wait status. Returns `Ok(None)` if
/// `WNOHANG` is set and no child has exited. Fails with `ECHILD` if there are no children.
pub(crate) fn waitpid(pid: i32, options: libc::c_int) -> io::Result<Option<(Pid, i32)>> {
    let mut status = 0;
    loop {
        // SAFETY: the pointer is to a live local of the right type.
        match unsafe { libc::waitpid(pid, &mut status, options) } {
            0 => return Ok(None),
            child if child > 0 => return Ok(Some((Pid::from_raw(child), status))),
            _ => {}
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// Marks all descriptors from `first` upwards as close-on-exec, regardless of what opened them
/// (A29 in `docs/reference/faults.md`).
pub(crate) fn cloexec_from(first: RawFd) -> io::Result<()> {
    // SAFETY: `close_range` takes only integers.
    let result = unsafe {
        libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC)
    };
    if result == 0 {
        return Ok(());
    }

    // Fall back to one call per descriptor on kernels before 5.11.
    for entry in std::fs::read_dir("/proc/self/fd")?.flatten() {
        if let Some(fd) = entry.file_name().to_str().and_then(|name| name.parse::<RawFd>().ok())
            && fd >= first
        {
            // SAFETY: `fcntl` takes only integers here. A closed descriptor yields `EBADF`, which
            // is harmless.
            unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
    }
    Ok(())
}

/// Receives one packet of at most `bytes_max` bytes, with up to four descriptors. An empty packet means
/// that the peer has closed the socket.
pub(crate) fn recv_with_fds(
    socket: BorrowedFd<'_>,
    bytes_max: usize,
) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
    let mut packet = vec![0; bytes_max];
    let mut control_buffer = nix::cmsg_space!([RawFd; 4]);
    let mut slices = [io::IoSliceMut::new(&mut packet)];
    let message = recvmsg::<()>(
        socket.as_raw_fd(),
        &mut slices,
        Some(&mut control_buffer),
        MsgFlags::MSG_CMSG_CLOEXEC,
    )?;

    let mut fds = Vec::new();
    for control_message in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(raw) = control_message {
            // SAFETY: the kernel has just installed these descriptors, and nothing else owns them.
            fds.extend(raw.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }

    let len = message.bytes;
    packet.truncate(len);
    Ok((packet, fds))
}

/// Opens a pidfd, a process handle that is safe against PID reuse.
pub(crate) fn pidfd_open(pid: Pid) -> io::Result<OwnedFd> {
    // SAFETY: the call takes two integers and returns a new descriptor.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
}

/// Sends a signal to the process that a pidfd refers to.
pub(crate) fn pidfd_signal(pidfd: &OwnedFd, signal: Signal) -> io::Result<()> {
    // SAFETY: the arguments are a valid descriptor, a signal number, a null siginfo (the kernel
    // supplies one) and no flags.
    let result = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_raw_fd(),
            signal as libc::c_int,
            std::ptr::null::<libc::siginfo_t>(),
            0,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Sets `MOUNT_ATTR_…` attributes on the mount at `point` and all its submounts, leaving their
/// other attributes unchanged. Fails with `ENOSYS` before Linux 5.12.
pub(crate) fn restrict_mount(point: &std::ffi::CStr, attributes: u64) -> io::Result<()> {
    let change =
        libc::mount_attr { attr_set: attributes, attr_clr: 0, propagation: 0, userns_fd: 0 };
    // SAFETY: the path is NUL-terminated, and `change` is a valid `mount_attr` of the given size.
    // The kernel writes to neither.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            point.as_ptr(),
            libc::AT_RECURSIVE | libc::AT_SYMLINK_NOFOLLOW,
            std::ptr::from_ref(&change),
            size_of::<libc::mount_attr>(),
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Makes `terminal` the controlling terminal of this process, which must be a session leader
/// without one.
pub(crate) fn set_controlling_terminal(terminal: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: the arguments are a valid descriptor and an integer.
    match unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSCTTY, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sets a terminal's size in characters, which also notifies the processes that use it.
pub(crate) fn set_terminal_size(
    terminal: BorrowedFd<'_>,
    rows: u16,
    columns: u16,
) -> io::Result<()> {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the descriptor and the `winsize` are valid, and the kernel only reads the latter.
    match unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The signals that the zygote, the process from which all shims are forked, ignores. The shims
/// inherit this.
const IGNORED_SIGNALS: [Signal; 6] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGPIPE,
    // Let the kernel reap children. A shim's outcome is read from its directory, not from its exit
    // status.
    Signal::SIGCHLD,
];

/// Ignores exactly the signals in [`IGNORED_SIGNALS`]. All others are reset, because a signal that a parent
/// ignored stays ignored across exec.
pub(crate) fn ignore_signals() {
    // Larger than the kernel's `sigaction` on every architecture. All zeros means `SIG_DFL` without
    // flags.
    let default = [0u64; 8];
    for signal_number in 1..=64 {
        // SAFETY: the buffer is valid, zeroed and at least as large as a kernel `sigaction`, and
        // the kernel only reads it.
        //
        // This uses the raw system call because libc's wrapper hides signals 32 and 33, which it
        // uses itself. SIGKILL and SIGSTOP fail with `EINVAL`.
        unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal_number,
                default.as_ptr(),
                std::ptr::null::<u64>(),
                // The size of the kernel's signal set, in bytes.
                8,
            );
        }
    }

    for signal in IGNORED_SIGNALS {
        // SAFETY: `SIG_IGN` installs no handler.
        unsafe { libc::signal(signal as libc::c_int, libc::SIG_IGN) };
    }
}

/// Restores the default action of the signals that [`ignore_signals`] ignored and unblocks all
/// signals, as a newly executed binary expects.
pub(crate) fn restore_default_signals() {
    IGNORED_SIGNALS.into_iter().for_each(restore_default_signal);
    // SAFETY: the signal set is a valid local variable.
    unsafe {
        let mut empty_set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut empty_set);
        libc::sigprocmask(libc::SIG_SETMASK, &empty_set, std::ptr::null_mut());
    }
}

/// Restores a signal's default action.
pub(crate) fn restore_default_signal(signal: Signal) {
    // SAFETY: `SIG_DFL` installs no handler.
    unsafe { libc::signal(signal as libc::c_int, libc::SIG_DFL) };
}

/// Sets a resource limit by number, so that limits unknown to nix can be set too.
///
/// If this process may not raise its hard limit, the values are capped at that limit. An agent that
/// runs a command inside a stage may have lower limits than the earlier agent that started the
/// stage.
pub(crate) fn set_rlimit(resource: i32, soft: u64, hard: u64) -> io::Result<()> {
    let resource = resource as libc::__rlimit_resource_t;
    let set = |soft, hard| {
        let limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
        // SAFETY: `limit` is a valid `rlimit`. An unknown resource fails with `EINVAL`.
        let result = unsafe { libc::setrlimit(resource, &limit) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };

    match set(soft, hard) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let mut current = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
            // SAFETY: `current` is a valid `rlimit` for the kernel to write to.
            match unsafe { libc::getrlimit(resource, &mut current) } {
                0 => set(soft.min(current.rlim_max), hard.min(current.rlim_max)),
                _ => Err(error),
            }
        }
        outcome => outcome,
    }
}

/// Makes `command` run as `user`. `Command::uid` would drop the supplementary groups.
pub(crate) fn run_as(command: &mut std::process::Command, user: &UnixUser) {
    use std::os::unix::process::CommandExt as _;

    use nix::unistd::{Gid, setgid, setgroups, setuid};

    let groups: Vec<Gid> = user.groups.iter().copied().map(Gid::from_raw).collect();
    let (uid, gid) = (user.uid.into(), user.gid.into());
    let switch =
        move || Ok(setgroups(&groups).and_then(|()| setgid(gid)).and_then(|()| setuid(uid))?);
    // SAFETY: the closure only makes system calls, and allocates nothing.
    unsafe { command.pre_exec(switch) };
}

/// Gives only the current thread the file system identity of `user`, without root's access to other
/// users' files.
pub(crate) fn set_thread_fs_identity(user: &UnixUser) -> io::Result<()> {
    // SAFETY: the pointer and length describe a valid array, which the kernel only reads.
    //
    // This uses the raw system call because libc's wrapper changes all threads.
    let result =
        unsafe { libc::syscall(libc::SYS_setgroups, user.groups.len(), user.groups.as_ptr()) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }

    let set = |change: unsafe extern "C" fn(u32) -> i32, id: u32| {
        // SAFETY: both functions take an integer and change only this thread's credentials.
        //
        // They return the previous ID whether or not they succeed, so read the result back with a
        // second call for the invalid ID -1.
        let current_id = unsafe {
            change(id);
            change(u32::MAX)
        };
        if current_id.cast_unsigned() == id {
            Ok(())
        } else {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    };
    // Set the group first, while the thread still has root's privileges.
    set(libc::setfsgid, user.gid).and_then(|()| set(libc::setfsuid, user.uid))
}

/// Runs `work` as `user`, as with [`set_thread_fs_identity`], and then restores the original identity. Only for a
/// single-threaded process that runs as root.
pub(crate) fn with_fs_identity<T>(
    user: &UnixUser,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let root = UnixUser {
        uid: nix::unistd::Uid::effective().as_raw(),
        gid: nix::unistd::Gid::effective().as_raw(),
        groups: nix::unistd::getgroups()?.into_iter().map(nix::unistd::Gid::as_raw).collect(),
    };

    let outcome = set_thread_fs_identity(user).and_then(|()| work());
    set_thread_fs_identity(&root).and(outcome)
}
