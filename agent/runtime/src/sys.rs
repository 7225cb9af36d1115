//! The system calls that nix has no safe form of. All `unsafe` of this crate is here.
#![expect(unsafe_code, reason = "raw system calls, each with its own SAFETY note")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::libc;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::spec::UnixUser;

/// Proof that this process had one thread when it was made. A child forked from it may therefore
/// allocate and lock as it likes: nobody else can have held a lock at the moment of the fork.
///
/// Invariant: whoever holds one starts no threads.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SingleThreaded(());

impl SingleThreaded {
    /// Counts the threads in `/proc/self/task`. Fails when there is more than one, or no `/proc`.
    pub(crate) fn check() -> io::Result<Self> {
        match std::fs::read_dir("/proc/self/task")?.count() {
            1 => Ok(Self(())),
            n => Err(io::Error::other(format!("this process has {n} threads; forking needs one"))),
        }
    }
}

/// `fork`; true in the child.
pub(crate) fn fork(_proof: SingleThreaded) -> io::Result<bool> {
    // SAFETY: this process has one thread (the proof), so no lock is held by another at this moment,
    // and the child may do whatever we may.
    Ok(unsafe { nix::unistd::fork() }?.is_child())
}

/// A child that is about to exec, without the copy of our memory that a fork makes: it runs in our
/// memory, on a stack of its own (a quarter of a megabyte is plenty), while we wait for its exec or
/// its end. What `child` answers is its exit code.
pub(crate) fn fork_to_exec(
    _proof: SingleThreaded,
    stack: &mut [u8],
    mut child: impl FnMut() -> i32,
) -> io::Result<Pid> {
    use nix::sched::{CloneFlags, clone};
    let flags = CloneFlags::CLONE_VM | CloneFlags::CLONE_VFORK;
    let run = Box::new(|| child() as isize);
    // SAFETY: CLONE_VFORK keeps this process, which has one thread (the proof), where it is until
    // the child has another memory or is gone; so nobody else touches this memory meanwhile, and
    // the stack lives until then. Descriptors, signal handlers, folder and credentials are the
    // child's own: their flags are not set.
    Ok(unsafe { clone(run, stack, flags, Some(libc::SIGCHLD)) }?)
}

/// Runs `child` as a process of its own, in our memory, with our descriptors and on this stack, and waits
/// for its end; to reap it is left to the caller. No memory is copied, nor taken down again. Answers false when
/// a signal has ended it: then it may have left our memory half changed, and what it had open is open until we end.
pub(crate) fn run_beside(
    _proof: SingleThreaded,
    flags: libc::c_int,
    stack: &mut [u8],
    mut child: &mut dyn FnMut(),
) -> io::Result<bool> {
    extern "C" fn begin(child: *mut libc::c_void) -> libc::c_int {
        // SAFETY: it is the argument of `run_beside`, which lives until this process has ended, and
        // which nobody else uses meanwhile. A panic ends at this function's border, and so the process.
        unsafe { (*child.cast::<&mut dyn FnMut()>())() };
        0
    }
    let child = (&raw mut child).cast::<libc::c_void>();
    let top = stack.as_mut_ptr_range().end.map_addr(|end| end & !15).cast::<libc::c_void>();
    let flags = flags | libc::CLONE_VM | libc::CLONE_FILES | libc::SIGCHLD;
    // SAFETY: the stack is the child's alone. This process has one thread (the proof), which does
    // nothing but wait in the kernel until the child has ended: so nobody else touches this memory
    // meanwhile, allocator and thread-local variables included, nor the descriptors that it owns. Signal
    // handlers, folder and credentials are the child's own: their flags are not set.
    unsafe {
        let pid = libc::clone(begin, top, flags, child);
        if pid < 0 {
            return Err(io::Error::last_os_error());
        }
        let mut end: libc::siginfo_t = std::mem::zeroed();
        let how = libc::WEXITED | libc::WNOWAIT;
        // Nothing but a signal can interrupt it, and why it returned early is not for us to ask:
        // the place of the error is one of those variables.
        while libc::waitid(libc::P_PID, pid.cast_unsigned(), &mut end, how) != 0 {}
        Ok(end.si_code == libc::CLD_EXITED)
    }
}

/// Ends this process at once: no destructors, no exit handlers of a parent's copy.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: _exit never returns and touches no memory of ours.
    unsafe { libc::_exit(code) }
}

/// `waitpid`: who has ended, and its raw wait status. `Ok(None)`: nobody yet (only with `WNOHANG`).
/// No child is `ECHILD`.
pub(crate) fn wait(pid: i32, options: libc::c_int) -> io::Result<Option<(Pid, i32)>> {
    let mut status = 0;
    loop {
        // SAFETY: the pointer is to a live local of the right type.
        match unsafe { libc::waitpid(pid, &mut status, options) } {
            0 => return Ok(None),
            n if n > 0 => return Ok(Some((Pid::from_raw(n), status))),
            _ => {}
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// Marks every descriptor from `first` on close-on-exec, whoever opened it (A29).
pub(crate) fn cloexec_from(first: RawFd) -> io::Result<()> {
    // SAFETY: close_range takes three integers.
    let r = unsafe {
        libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC)
    };
    if r == 0 {
        return Ok(());
    }
    // Kernels before 5.11: one by one.
    for entry in std::fs::read_dir("/proc/self/fd")?.flatten() {
        if let Some(fd) = entry.file_name().to_str().and_then(|n| n.parse::<RawFd>().ok())
            && fd >= first
        {
            // SAFETY: fcntl on a number; a closed one answers EBADF, which is fine.
            unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
    }
    Ok(())
}

/// Receives one packet of at most `max` bytes, and the descriptors that came with it (at most four).
/// An empty one: the other end is closed.
pub(crate) fn recv_with_fds(
    socket: BorrowedFd<'_>,
    max: usize,
) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
    let mut packet = vec![0; max];
    let mut space = nix::cmsg_space!([RawFd; 4]);
    let mut slices = [io::IoSliceMut::new(&mut packet)];
    let message = recvmsg::<()>(
        socket.as_raw_fd(),
        &mut slices,
        Some(&mut space),
        MsgFlags::MSG_CMSG_CLOEXEC,
    )?;
    let mut fds = Vec::new();
    for c in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(raw) = c {
            // SAFETY: the kernel has just installed these descriptors for us alone.
            fds.extend(raw.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    let len = message.bytes;
    packet.truncate(len);
    Ok((packet, fds))
}

/// A handle on a process that no later process of the same number can take over.
pub(crate) fn pidfd_open(pid: Pid) -> io::Result<OwnedFd> {
    // SAFETY: two integers in, a new descriptor out.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just made this descriptor for us.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
}

/// Signals the process behind a pidfd.
pub(crate) fn pidfd_signal(pidfd: &OwnedFd, signal: Signal) -> io::Result<()> {
    // SAFETY: a live descriptor, a signal number, a null siginfo (the kernel fills it), no flags.
    let r = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_raw_fd(),
            signal as libc::c_int,
            std::ptr::null::<libc::siginfo_t>(),
            0,
        )
    };
    if r == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Has these attributes (`MOUNT_ATTR_…`) hold for the mount at `point` and all below it, and leaves what else holds for
/// them. `ENOSYS`: before Linux 5.12.
pub(crate) fn restrict_mount(point: &std::ffi::CStr, attributes: u64) -> io::Result<()> {
    let change =
        libc::mount_attr { attr_set: attributes, attr_clr: 0, propagation: 0, userns_fd: 0 };
    // SAFETY: a path that ends in NUL and a live mount_attr, with its size; nothing is written.
    let r = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            point.as_ptr(),
            libc::AT_RECURSIVE | libc::AT_SYMLINK_NOFOLLOW,
            std::ptr::from_ref(&change),
            size_of::<libc::mount_attr>(),
        )
    };
    if r == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Makes a terminal the one that controls this process, which leads a session and has none.
pub(crate) fn set_controlling_terminal(terminal: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: a live descriptor and an integer.
    match unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSCTTY, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Tells a terminal, and who uses it, its size in characters.
pub(crate) fn set_size(terminal: BorrowedFd<'_>, rows: u16, columns: u16) -> io::Result<()> {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: a live descriptor and a live winsize; nothing is written to it.
    match unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// What a zygote ignores, and so each of its shims.
const IGNORED: [Signal; 6] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGPIPE,
    // The kernel reaps: nobody asks how a shim ended, its folder says it.
    Signal::SIGCHLD,
];

/// Ignores [`IGNORED`], and nothing else that a parent may have left ignored: that survives exec.
pub(crate) fn ignore_signals() {
    // Larger than the kernel's struct on every architecture; all zero is SIG_DFL without flags.
    let default = [0u64; 8];
    for n in 1..=64 {
        // The system call itself: libc's hides 32 and 33, which it uses. SIGKILL and SIGSTOP answer
        // EINVAL.
        // SAFETY: a live, zeroed buffer that is at least a kernel sigaction; nothing is written.
        unsafe {
            libc::syscall(libc::SYS_rt_sigaction, n, default.as_ptr(), std::ptr::null::<u64>(), 8);
        }
    }
    for signal in IGNORED {
        // SAFETY: SIG_IGN installs no handler of ours.
        unsafe { libc::signal(signal as libc::c_int, libc::SIG_IGN) };
    }
}

/// Puts what [`ignore_signals`] ignored back to its default action and unblocks all: what a fresh
/// program expects.
pub(crate) fn default_signals() {
    IGNORED.into_iter().for_each(default_signal);
    // SAFETY: the set is a live local.
    unsafe {
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut none);
        libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut());
    }
}

/// Puts one signal back to its default action.
pub(crate) fn default_signal(signal: Signal) {
    // SAFETY: SIG_DFL installs no handler of ours.
    unsafe { libc::signal(signal as libc::c_int, libc::SIG_DFL) };
}

/// Sets one resource limit by its number, so that limits nix doesn't name can be set too. Who may not raise his own gets what he
/// may have: an agent that lets somebody into a stage may be held to less than the one before it, which started the stage.
pub(crate) fn set_rlimit(resource: i32, soft: u64, hard: u64) -> io::Result<()> {
    let resource = resource as libc::__rlimit_resource_t;
    let set = |soft, hard| {
        let limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
        // SAFETY: a live rlimit; a resource the kernel doesn't know answers EINVAL.
        let r = unsafe { libc::setrlimit(resource, &limit) };
        if r == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    match set(soft, hard) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let mut own = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
            // SAFETY: a live rlimit, which it writes to.
            match unsafe { libc::getrlimit(resource, &mut own) } {
                0 => set(soft.min(own.rlim_max), hard.min(own.rlim_max)),
                _ => Err(error),
            }
        }
        done => done,
    }
}

/// Makes this thread, and no other, one that file systems take for `user`, without root's rights on what is others'.
pub(crate) fn read_as(user: &UnixUser) -> io::Result<()> {
    // The system call itself: the C library's changes all threads.
    // SAFETY: a live array and its length; nothing is written.
    let r = unsafe { libc::syscall(libc::SYS_setgroups, user.groups.len(), user.groups.as_ptr()) };
    if r != 0 {
        return Err(io::Error::last_os_error());
    }
    let set = |change: unsafe extern "C" fn(u32) -> i32, id: u32| {
        // It answers with the one before, whether it worked or not; nobody has the number -1.
        // SAFETY: both take an integer, and change this thread's credentials alone.
        let now = unsafe {
            change(id);
            change(u32::MAX)
        };
        if now.cast_unsigned() == id { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
    };
    // The group first: it takes root's rights.
    set(libc::setfsgid, user.gid).and_then(|()| set(libc::setfsuid, user.uid))
}

/// Does `work` as [`read_as`] has it, and is who it was again. For a process of one thread that is root.
pub(crate) fn reading_as<T>(
    user: &UnixUser,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let root = UnixUser {
        uid: nix::unistd::Uid::effective().as_raw(),
        gid: nix::unistd::Gid::effective().as_raw(),
        groups: nix::unistd::getgroups()?.into_iter().map(nix::unistd::Gid::as_raw).collect(),
    };
    let done = read_as(user).and_then(|()| work());
    read_as(&root).and(done)
}
