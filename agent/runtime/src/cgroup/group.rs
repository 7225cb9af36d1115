//! Manages the cgroups of one worker. Used by its shim, or by the agent if the shim is lost.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::cpu_weight::{SHARE, move_processes, set_cpu_weight};
use crate::spec::CgroupLimits;

/// The cgroup directories created for a worker.
#[derive(Debug, Default)]
pub(crate) struct WorkerCgroups {
    dirs: Vec<(String, PathBuf)>,
}

impl WorkerCgroups {
    /// Wraps the planned directories, whether or not they exist.
    pub(crate) fn planned(dirs: &[(String, PathBuf)]) -> Self {
        Self { dirs: dirs.to_vec() }
    }

    /// Creates the cgroups and sets their limits. A cgroup planned only for the CPU weight is left
    /// to [`Self::share`].
    ///
    /// Never fails. Instead it appends to `words` what was applied (`memory`) and what was not
    /// (`no-memory:why`).
    pub(crate) fn create(
        dirs: &[(String, PathBuf)],
        limits: &CgroupLimits,
        words: &mut Vec<String>,
    ) -> Self {
        let mut group = Self::default();
        for (controller, dir) in dirs.iter().filter(|(controller, _)| controller != SHARE) {
            if let Err(e) = group.make(controller, dir) {
                words.push(format!("no-{controller}:{}", short(&e)));
            }
        }
        let mut said = |name: &str, wanted: Option<u64>, set: io::Result<()>| match (wanted, set) {
            (None, _) => {}
            (Some(_), Ok(())) => words.push(name.into()),
            (Some(_), Err(e)) => words.push(format!("no-{name}:{}", short(&e))),
        };
        said("memory", limits.memory_bytes, group.limit_memory(limits.memory_bytes));
        // If no cgroup is planned for the process limit, the stage's PID namespace is used to
        // enforce it.
        let pids = limits.pids.filter(|_| holds_pids(dirs));
        said("pids", pids, group.limit_pids(pids));
        // On a hybrid host, the v2 tree is used only for killing.
        let has_share = dirs.iter().any(|(controller, _)| controller == SHARE);
        if let (Some(milli), Some((dir, true))) = (limits.cpu_milli, group.dir("cpu"))
            && !has_share
        {
            said("cpu", Some(milli), set_cpu_weight(dir, milli));
        }
        group
    }

    /// Creates the CPU-weight-only cgroup in `dirs`, if there is one, and moves the worker's
    /// processes into it. Like [`Self::create`], it never fails and reports through `words`.
    pub(crate) fn share(
        &mut self,
        dirs: &[(String, PathBuf)],
        limits: &CgroupLimits,
        processes: impl Fn() -> Vec<Pid>,
        words: &mut Vec<String>,
    ) {
        let planned = dirs.iter().find(|(controller, _)| controller == SHARE);
        let Some(((_, dir), milli)) = planned.zip(limits.cpu_milli) else { return };
        let shared = self
            .make(SHARE, dir)
            .and_then(|()| set_cpu_weight(dir, milli))
            .and_then(|()| move_processes(dir, processes));
        words.push(match shared {
            Ok(()) => "cpu".into(),
            Err(e) => format!("no-cpu:{}", short(&e)),
        });
    }

    fn make(&mut self, controller: &str, dir: &Path) -> io::Result<()> {
        match std::fs::create_dir(dir) {
            // Each name is used only once, and an empty directory left by a killed shim is as good
            // as a new one.
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
        self.dirs.push((controller.to_owned(), dir.to_owned()));
        Ok(())
    }

    fn dir(&self, controller: &str) -> Option<(&Path, bool)> {
        let find = |c: &str| self.dirs.iter().find(|(n, _)| n == c).map(|(_, p)| p.as_path());
        find(controller).map(|p| (p, false)).or_else(|| find("v2").map(|p| (p, true)))
    }

    fn set(&self, controller: &str, v1: &str, v2: &str, value: &str) -> io::Result<()> {
        let (dir, is_v2) = self.dir(controller).ok_or(io::ErrorKind::Unsupported)?;
        let file = dir.join(if is_v2 { v2 } else { v1 });
        // Do not create the file: if it is missing, so is the controller.
        use std::io::Write;
        OpenOptions::new().write(true).open(file)?.write_all(value.as_bytes())
    }

    fn limit_memory(&self, bytes: Option<u64>) -> io::Result<()> {
        let Some(bytes) = bytes else { return Ok(()) };
        let text = bytes.to_string();
        self.set("memory", "memory.limit_in_bytes", "memory.max", &text)?;
        // Disable swap, which would only turn the limit into a slowdown. Kernels without swap
        // accounting lack this file.
        let _ = self.set("memory", "memory.memsw.limit_in_bytes", "memory.swap.max", {
            if self.dirs.iter().any(|(c, _)| c == "memory") { &text } else { "0" }
        });
        Ok(())
    }

    fn limit_pids(&self, pids: Option<u64>) -> io::Result<()> {
        let Some(pids) = pids else { return Ok(()) };
        self.set("pids", "pids.max", "pids.max", &pids.to_string())
    }

    /// Opens the `cgroup.procs` files for writing. The stage enters the cgroups by writing `0` to
    /// them.
    pub(crate) fn entrances(&self) -> Vec<(String, File)> {
        let open = |p: &Path| OpenOptions::new().write(true).open(p.join("cgroup.procs"));
        let opened = self.dirs.iter().map(|(c, p)| (c.clone(), open(p)));
        opened.filter_map(|(c, f)| f.ok().map(|f| (c, f))).collect()
    }

    /// Returns the number of OOM kills in the worker's cgroup.
    pub(crate) fn oom_kills(&self) -> u64 {
        let Some((dir, is_v2)) = self.dir("memory") else { return 0 };
        let file = if is_v2 { "memory.events" } else { "memory.oom_control" };
        keyed(&dir.join(file), "oom_kill").unwrap_or(0)
    }

    /// Returns peak memory usage in bytes.
    pub(crate) fn peak_memory_bytes(&self) -> Option<u64> {
        let (dir, is_v2) = self.dir("memory")?;
        let file = if is_v2 { "memory.peak" } else { "memory.max_usage_in_bytes" };
        std::fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok()
    }

    /// Returns the PIDs in any of the cgroups.
    pub(crate) fn members(&self) -> Vec<i32> {
        let read = |p: &Path| std::fs::read_to_string(p.join("cgroup.procs")).unwrap_or_default();
        let all: Vec<String> = self.dirs.iter().map(|(_, p)| read(p)).collect();
        let mut pids: Vec<i32> =
            all.iter().flat_map(|t| t.lines()).filter_map(|l| l.parse().ok()).collect();
        pids.sort_unstable();
        pids.dedup();
        pids.retain(|p| *p > 0);
        pids
    }

    /// Kills all members: with `cgroup.kill` on v2, by freezing and killing on v1, or otherwise one
    /// by one.
    pub(crate) fn kill(&self) {
        if self.dirs.is_empty() {
            return;
        }
        let v2 = self.dirs.iter().find(|(c, _)| c == "v2").map(|(_, p)| p.join("cgroup.kill"));
        let killed = v2.is_some_and(|file| file.exists() && std::fs::write(file, "1").is_ok());
        if killed && self.dirs.len() == 1 {
            return;
        }
        let freezer =
            self.dirs.iter().find(|(c, _)| c == "freezer").map(|(_, p)| p.join("freezer.state"));
        if let Some(state) = &freezer {
            let _ = std::fs::write(state, "FROZEN");
            let until = Instant::now() + Duration::from_millis(200);
            while Instant::now() < until
                && std::fs::read_to_string(state).is_ok_and(|s| s.trim() != "FROZEN")
            {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        // The PIDs are read just now from a cgroup that only we use, so the window in which one
        // could be reused by an unrelated process is only as long as the read.
        for pid in self.members() {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        if let Some(state) = &freezer {
            let _ = std::fs::write(state, "THAWED");
        }
    }

    /// Removes the cgroups, waiting briefly for the last members to exit.
    pub(crate) fn remove(&self) {
        for (_, dir) in &self.dirs {
            for _ in 0..50 {
                match std::fs::remove_dir(dir) {
                    Err(e) if e.raw_os_error() == Some(nix::libc::EBUSY) => {
                        std::thread::sleep(Duration::from_millis(2));
                    }
                    _ => break,
                }
            }
        }
    }
}

/// Returns whether one of a worker's planned cgroups enforces its process limit.
pub(crate) fn holds_pids(dirs: &[(String, PathBuf)]) -> bool {
    dirs.iter().any(|(controller, _)| controller == "pids" || controller == "v2")
}

fn keyed(file: &Path, key: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|l| l.strip_prefix(key)?.strip_prefix(' '))?;
    line.trim().parse().ok()
}

/// Formats an error as a single word, such as its errno name.
pub(crate) fn short(e: &io::Error) -> String {
    match e.raw_os_error() {
        Some(n) => format!("{:?}", nix::errno::Errno::from_raw(n)),
        None => format!("{:?}", e.kind()),
    }
}
