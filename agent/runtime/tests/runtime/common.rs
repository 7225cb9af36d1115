//! Shared helpers for the runtime tests: a directory of workers, real shims and common checks.

pub(crate) mod freezer;
pub(crate) mod hung_mount;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use nix::libc;
use runyard_runtime::spool::{OutputStream, RecordBody, SpoolRecord};
use runyard_runtime::{
    ExitStatus, Launcher, SpoolLimits, WorkerDir, WorkerDirState, WorkerError, WorkerSpec,
};
use runyard_testkit::{path_with_python, scaled_timeout, wait_for};

/// Timeout for anything that a test waits for, long enough for any machine.
pub(crate) const LONG: Duration = Duration::from_secs(120);

pub(crate) struct Yard {
    pub(crate) root: tempfile::TempDir,
    pub(crate) launcher: Launcher,
}

impl Yard {
    pub(crate) fn new() -> Self {
        let binary = Path::new(env!("CARGO_BIN_EXE_runyard-shim-test"));
        let launcher = Launcher::new(binary).expect("a launcher");
        Self { root: tempfile::tempdir().expect("a folder"), launcher }
    }

    pub(crate) fn path(&self) -> &Path {
        self.root.path()
    }

    /// Returns a spec that runs `sh -c SCRIPT` in the test directory.
    pub(crate) fn script(&self, script: &str) -> WorkerSpec {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let n = NEXT.fetch_add(1, Ordering::Relaxed);
        WorkerSpec {
            uid: format!("w{}-{n}", std::process::id()),
            argv: vec!["sh".into(), "-c".into(), script.into()],
            env: vec![("PATH".into(), path_with_python())],
            cwd: self.path().into(),
            spool: SpoolLimits::default(),
            grace_ms: 500,
            ..WorkerSpec::default()
        }
    }

    pub(crate) fn start(&self, spec: &WorkerSpec) -> WorkerDir {
        let worker = WorkerDir::create(self.path(), spec).expect("a worker");
        self.launcher.launch(worker.path(), &[]).expect("launched");
        worker
    }

    pub(crate) fn run(&self, spec: &WorkerSpec) -> (WorkerDir, ExitStatus) {
        let worker = self.start(spec);
        let status = ended(&worker);
        (worker, status)
    }
}

pub(crate) fn ended(worker: &WorkerDir) -> ExitStatus {
    let state = worker.wait(scaled_timeout(LONG)).expect("a state");
    assert_eq!(state, WorkerDirState::Released, "{}: {:?}", worker.uid(), worker.live_processes());
    worker.status().expect("readable").expect("a status")
}

/// Returns all of a worker's records, asserting that there is no gap or overlap up to the end given
/// in its status.
pub(crate) fn records(worker: &WorkerDir) -> Vec<SpoolRecord> {
    let end = worker.status().expect("readable").map(|s| s.log_end_offset);
    let mut reader = worker.output_reader();
    let mut all = Vec::new();
    while !reader.ended() {
        all.extend(reader.poll_final(1 << 20, end).expect("readable"));
    }
    let mut next = 0;
    for r in &all {
        assert_eq!(r.offset, next, "a gap or an overlap");
        next = r.end();
    }
    assert_eq!(Some(next), end.or(Some(next)), "the log ends elsewhere than the status says");
    all
}

pub(crate) fn bytes(records: &[SpoolRecord], stream: Option<OutputStream>) -> Vec<u8> {
    let mut out = Vec::new();
    for r in records {
        if let RecordBody::Data(data) = &r.body
            && stream.is_none_or(|s| s == r.stream)
        {
            out.extend_from_slice(data);
        }
    }
    out
}

pub(crate) fn text(worker: &WorkerDir) -> String {
    String::from_utf8_lossy(&bytes(&records(worker), None)).into_owned()
}

/// Calls a live shim and returns its response. A call must work from the shim's first moment, so it
/// is retried only if it failed after a second or more, when a busy machine or disk delayed the
/// shim.
pub(crate) fn heard<T>(call: impl Fn() -> Result<T, WorkerError>) -> T {
    let end = Instant::now() + scaled_timeout(LONG);
    loop {
        let begun = Instant::now();
        match call() {
            Ok(answer) => return answer,
            Err(error) => {
                let is_late = begun.elapsed() >= Duration::from_secs(1) && begun < end;
                assert!(is_late, "not heard: {error}");
            }
        }
    }
}

/// Waits until the worker's output contains `wanted`.
pub(crate) fn await_output(worker: &WorkerDir, wanted: &str) {
    let mut seen = String::new();
    let mut reader = worker.output_reader();
    until(&format!("{wanted:?} in the output"), || {
        let new = reader.poll_new(1 << 20).expect("readable");
        seen += &String::from_utf8_lossy(&bytes(&new, None));
        seen.contains(wanted)
    });
}

pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, LONG, || if holds() { Ok(()) } else { Err("not yet".into()) });
}

/// Keeps a stage running until the test lets it continue.
pub(crate) struct Gate(PathBuf);

impl Gate {
    /// Creates a closed gate in the test directory.
    pub(crate) fn new(yard: &Yard) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        Self(yard.path().join(format!("gate-{}", NEXT.fetch_add(1, Ordering::Relaxed))))
    }

    /// Returns a shell command that waits until the gate opens.
    pub(crate) fn wait(&self) -> String {
        format!("until [ -e {} ]; do sleep 0.02; done", self.0.display())
    }

    pub(crate) fn open(&self) {
        std::fs::write(&self.0, "").expect("written");
    }
}

pub(crate) fn kill9(pid: u32) {
    let pid = nix::unistd::Pid::from_raw(pid as i32);
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).expect("killed");
}

/// Returns the PID of a running worker's keeper.
pub(crate) fn keeper(worker: &WorkerDir) -> u32 {
    let shim = worker.shim_pid().expect("readable").expect("a shim");
    let status = std::fs::read_to_string(format!("/proc/{shim}/status")).expect("it lives");
    let line = status.lines().find_map(|line| line.strip_prefix("PPid:")).expect("a parent");
    line.trim().parse().expect("a number")
}

/// Makes a system call fail with `error`, for this thread and everything that it starts from now
/// on.
#[expect(unsafe_code, reason = "nothing safe installs a seccomp filter")]
pub(crate) fn refuse(call: libc::c_long, error: i32) {
    let line = |code: u32, jt, k: u32| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let number = u32::try_from(call).expect("a small number");
    let mut filter = [
        line(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        line(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, number),
        line(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW),
        line(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ERRNO | error as u32),
    ];
    let program = libc::sock_fprog { len: 4, filter: filter.as_mut_ptr() };
    nix::sys::prctl::set_no_new_privs().expect("since Linux 3.5");
    // SAFETY: `program` points to a valid filter of the stated length. It affects only this thread
    // and what it starts.
    let set = unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program) };
    assert_eq!(set, 0, "{}", std::io::Error::last_os_error());
}
