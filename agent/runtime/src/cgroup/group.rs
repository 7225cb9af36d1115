//! Manages the cgroups of one worker. Used by its shim, or by the agent if the shim is lost.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::cpu_weight::{CPU_WEIGHT_ONLY, move_processes, set_cpu_weight};
use crate::spec::CgroupLimits;

/// The cgroup directories created for a worker.
#[derive(Debug, Default)]
pub(crate) struct WorkerCgroups {
    /// Each controller's name and directory. The name `v2` stands for the unified tree.
    dirs: Vec<(String, PathBuf)>,
}

impl WorkerCgroups {
    /// Wraps the planned directories, whether or not they exist.
    pub(crate) fn planned(dirs: &[(String, PathBuf)]) -> Self {
        Self { dirs: dirs.to_vec() }
    }

    /// Creates the cgroups and sets their limits. A cgroup planned only for the CPU weight is left
    /// to [`Self::apply_cpu_weight`].
    ///
    /// Never fails. Instead it appends to `report` what was applied (`memory`) and what was not
    /// (`no-memory:why`).
    pub(crate) fn create(
        dirs: &[(String, PathBuf)],
        limits: &CgroupLimits,
        report: &mut Vec<String>,
    ) -> Self {
        let mut cgroups = Self::default();
        for (controller, dir) in dirs.iter().filter(|(controller, _)| controller != CPU_WEIGHT_ONLY)
        {
            if let Err(error) = cgroups.create_cgroup(controller, dir) {
                report.push(format!("no-{controller}:{}", errno_name(&error)));
            }
        }

        let mut report_limit =
            |name: &str, limit: Option<u64>, outcome: io::Result<()>| match (limit, outcome) {
                (None, _) => {}
                (Some(_), Ok(())) => report.push(name.into()),
                (Some(_), Err(error)) => report.push(format!("no-{name}:{}", errno_name(&error))),
            };
        report_limit("memory", limits.memory_bytes, cgroups.limit_memory(limits.memory_bytes));
        // If no cgroup is planned for the process limit, the stage's PID namespace is used to
        // enforce it.
        let pids = if enforces_pid_limit(dirs) { limits.pids } else { None };
        report_limit("pids", pids, cgroups.limit_pids(pids));

        // On a hybrid host, the v2 tree is used only for killing.
        let has_weight_cgroup = dirs.iter().any(|(controller, _)| controller == CPU_WEIGHT_ONLY);
        if let (Some(millicores), Some((dir, is_v2))) = (limits.cpu_milli, cgroups.dir("cpu"))
            && is_v2
            && !has_weight_cgroup
        {
            report_limit("cpu", Some(millicores), set_cpu_weight(dir, millicores));
        }
        cgroups
    }

    /// Creates the CPU-weight-only cgroup in `dirs`, if there is one, and moves the worker's
    /// processes into it. Like [`Self::create`], it never fails and reports through `report`.
    pub(crate) fn apply_cpu_weight(
        &mut self,
        dirs: &[(String, PathBuf)],
        limits: &CgroupLimits,
        processes: impl Fn() -> Vec<Pid>,
        report: &mut Vec<String>,
    ) {
        let planned = dirs.iter().find(|(controller, _)| controller == CPU_WEIGHT_ONLY);
        let Some(((_, dir), millicores)) = planned.zip(limits.cpu_milli) else { return };

        let outcome = self
            .create_cgroup(CPU_WEIGHT_ONLY, dir)
            .and_then(|()| set_cpu_weight(dir, millicores))
            .and_then(|()| move_processes(dir, processes));
        report.push(match outcome {
            Ok(()) => "cpu".into(),
            Err(error) => format!("no-cpu:{}", errno_name(&error)),
        });
    }

    fn create_cgroup(&mut self, controller: &str, dir: &Path) -> io::Result<()> {
        match std::fs::create_dir(dir) {
            // Each name is used only once, and an empty directory left by a killed shim is as good
            // as a new one.
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        self.dirs.push((controller.to_owned(), dir.to_owned()));
        Ok(())
    }

    /// Returns the controller's directory, and whether it is in the v2 tree.
    fn dir(&self, controller: &str) -> Option<(&Path, bool)> {
        let find = |label: &str| {
            self.dirs.iter().find(|(name, _)| name == label).map(|(_, path)| path.as_path())
        };
        find(controller).map(|path| (path, false)).or_else(|| find("v2").map(|path| (path, true)))
    }

    fn set(&self, controller: &str, v1_file: &str, v2_file: &str, value: &str) -> io::Result<()> {
        let (dir, is_v2) = self.dir(controller).ok_or(io::ErrorKind::Unsupported)?;
        let file = dir.join(if is_v2 { v2_file } else { v1_file });
        // Do not create the file: if it is missing, so is the controller.
        OpenOptions::new().write(true).open(file)?.write_all(value.as_bytes())
    }

    fn limit_memory(&self, bytes: Option<u64>) -> io::Result<()> {
        let Some(bytes) = bytes else { return Ok(()) };
        let text = bytes.to_string();
        self.set("memory", "memory.limit_in_bytes", "memory.max", &text)?;

        // Disable swap, which would only turn the limit into a slowdown. Kernels without swap
        // accounting lack this file.
        let is_v1 = self.dirs.iter().any(|(controller, _)| controller == "memory");
        let swap_limit = if is_v1 { &text } else { "0" };
        let _ = self.set("memory", "memory.memsw.limit_in_bytes", "memory.swap.max", swap_limit);
        Ok(())
    }

    fn limit_pids(&self, pids: Option<u64>) -> io::Result<()> {
        let Some(pids) = pids else { return Ok(()) };
        self.set("pids", "pids.max", "pids.max", &pids.to_string())
    }

    /// Opens the `cgroup.procs` files for writing. The stage enters the cgroups by writing `0` to
    /// them.
    pub(crate) fn open_procs_files(&self) -> Vec<(String, File)> {
        let open = |path: &Path| OpenOptions::new().write(true).open(path.join("cgroup.procs"));
        let opened = self.dirs.iter().map(|(controller, path)| (controller.clone(), open(path)));
        opened.filter_map(|(controller, file)| Some((controller, file.ok()?))).collect()
    }

    /// Returns the number of OOM kills in the worker's cgroup.
    pub(crate) fn oom_kills(&self) -> u64 {
        let Some((dir, is_v2)) = self.dir("memory") else { return 0 };
        let file = if is_v2 { "memory.events" } else { "memory.oom_control" };
        read_counter(&dir.join(file), "oom_kill").unwrap_or(0)
    }

    /// Returns peak memory usage in bytes.
    pub(crate) fn peak_memory_bytes(&self) -> Option<u64> {
        let (dir, is_v2) = self.dir("memory")?;
        let file = if is_v2 { "memory.peak" } else { "memory.max_usage_in_bytes" };
        std::fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok()
    }

    /// Returns the PIDs in any of the cgroups.
    pub(crate) fn members(&self) -> Vec<i32> {
        let read =
            |path: &Path| std::fs::read_to_string(path.join("cgroup.procs")).unwrap_or_default();
        let procs_texts: Vec<String> = self.dirs.iter().map(|(_, path)| read(path)).collect();
        let mut pids: Vec<i32> = procs_texts
            .iter()
            .flat_map(|contents| contents.lines())
            .filter_map(|line| line.parse().ok())
            .collect();
        pids.sort_unstable();
        pids.dedup();
        pids.retain(|pid| *pid > 0);
        pids
    }

    /// Kills all members: with `cgroup.kill` on v2, by freezing and killing on v1, or otherwise one
    /// by one.
    pub(crate) fn kill(&self) {
        if self.dirs.is_empty() {
            return;
        }

        let kill_file = self
            .dirs
            .iter()
            .find(|(controller, _)| controller == "v2")
            .map(|(_, path)| path.join("cgroup.kill"));
        let killed =
            kill_file.is_some_and(|file| file.exists() && std::fs::write(file, "1").is_ok());
        if killed && self.dirs.len() == 1 {
            return;
        }

        let freezer = self
            .dirs
            .iter()
            .find(|(controller, _)| controller == "freezer")
            .map(|(_, path)| path.join("freezer.state"));
        if let Some(state_file) = &freezer {
            let _ = std::fs::write(state_file, "FROZEN");
            let deadline = Instant::now() + Duration::from_millis(200);
            while Instant::now() < deadline
                && std::fs::read_to_string(state_file)
                    .is_ok_and(|current_state| current_state.trim() != "FROZEN")
            {
                std::thread::sleep(Duration::from_millis(1));
            }
        }

        // The PIDs are read just now from a cgroup that only we use, so the window in which one
        // could be reused by an unrelated process is only as long as the read.
        for pid in self.members() {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        if let Some(state_file) = &freezer {
            let _ = std::fs::write(state_file, "THAWED");
        }
    }

    /// Removes the cgroups, waiting briefly for the last members to exit.
    pub(crate) fn remove(&self) {
        for (_, dir) in &self.dirs {
            for _ in 0..50 {
                match std::fs::remove_dir(dir) {
                    Err(error) if error.raw_os_error() == Some(nix::libc::EBUSY) => {
                        std::thread::sleep(Duration::from_millis(2));
                    }
                    _ => break,
                }
            }
        }
    }
}

/// Returns whether one of a worker's planned cgroups enforces its process limit.
pub(crate) fn enforces_pid_limit(dirs: &[(String, PathBuf)]) -> bool {
    dirs.iter().any(|(controller, _)| controller == "pids" || controller == "v2")
}

fn read_counter(file: &Path, key: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '))?;
    line.trim().parse().ok()
}

/// Formats an error as a single word, such as its errno name.
pub(crate) fn errno_name(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(code) => format!("{:?}", nix::errno::Errno::from_raw(code)),
        None => format!("{:?}", error.kind()),
    }
}
