//! Starts the workstation in a systemd scope of its own.
//!
//! A user's service manager stops a whole scope, such as that of a tmux pane, once the kernel kills
//! one of its processes for memory. A scope with `Delegate=yes` is exempt.

use std::path::Path;
use std::process::{Command, Stdio};

/// The facts and programs of a host that decide on a scope.
#[derive(Debug)]
pub(super) struct SystemdHost<'a> {
    /// The contents of `/proc/self/cgroup`.
    cgroups: String,
    uid: u32,
    /// The directory of systemd's programs. If it is empty, `PATH` is searched.
    programs: &'a Path,
}

impl SystemdHost<'_> {
    pub(super) fn current() -> Self {
        let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self { cgroups, uid: nix::unistd::getuid().as_raw(), programs: Path::new("") }
    }

    /// Returns a command that executes `program` in a new scope and keeps its PID, or `None` if
    /// `program` should stay in this process's cgroup. The error is systemd's refusal.
    pub(super) fn scoped_command(&self, program: &Path) -> Result<Option<Command>, String> {
        if !self.needs_scope() {
            return Ok(None);
        }
        // The caller could not distinguish a failure of `systemd-run` from one of `program`.
        let trial = self.systemd_run(Path::new("true")).stdin(Stdio::null()).output();
        let trial = trial.map_err(|error| format!("failed to run systemd-run: {error}"))?;
        if !trial.status.success() {
            return Err(String::from_utf8_lossy(&trial.stderr).trim().to_owned());
        }
        Ok(Some(self.systemd_run(program)))
    }

    fn needs_scope(&self) -> bool {
        let is_below = |unit: String| self.cgroups.contains(&format!("/{unit}/"));
        if is_below(format!("user@{}.service", self.uid)) {
            return true;
        }
        // A login session's scope survives a kill for memory. It also keeps the service manager
        // running after a logout, so only a user who lingers can leave it. Any other cgroup, such as
        // a Slurm job's, has limits that must hold for the workstation too.
        is_below(format!("user-{}.slice", self.uid)) && self.lingers()
    }

    fn lingers(&self) -> bool {
        let mut loginctl = Command::new(self.programs.join("loginctl"));
        loginctl.args(["show-user", &self.uid.to_string(), "--property=Linger"]);
        loginctl.output().is_ok_and(|output| output.stdout.trim_ascii() == b"Linger=yes")
    }

    fn systemd_run(&self, program: &Path) -> Command {
        let mut command = Command::new(self.programs.join("systemd-run"));
        command.args(["--user", "--scope", "--quiet", "--collect"]);
        // The scope of an earlier start remains as long as its stages run.
        command.arg(format!("--unit=runyard-workstation-{}", ulid::Ulid::generate()));
        command.args(["--property=Delegate=yes", "--property=TasksMax=infinity", "--"]);
        command.arg(program);
        command
    }
}

#[cfg(test)]
mod tests {
    use runyard_testkit::write_script;

    use super::*;

    const TMUX: &str = "0::/user.slice/user-7.slice/user@7.service/tmux-spawn-1.scope\n";
    const SSH: &str = "0::/user.slice/user-7.slice/session-3.scope\n";
    const SLURM: &str = "0::/system.slice/slurmstepd.scope/job_1/step_0/user/task_0\n";

    /// Returns the output of the scoped command, on a host whose `systemd-run` is `script`.
    fn started(cgroups: &str, linger: &str, script: &str) -> Result<Option<String>, String> {
        let dir = tempfile::tempdir().expect("a directory");
        write_script(&dir.path().join("loginctl"), &format!("#!/bin/sh\necho Linger={linger}"));
        write_script(&dir.path().join("systemd-run"), &format!("#!/bin/sh\n{script}"));
        let host = SystemdHost { cgroups: cgroups.into(), uid: 7, programs: dir.path() };
        let command = host.scoped_command(Path::new("/w/runyard"))?;
        let output = command.map(|mut command| command.output().expect("it starts"));
        Ok(output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()))
    }

    #[test]
    fn workstation_gets_a_delegated_scope_with_a_new_name() {
        let arguments = || started(TMUX, "no", r#"echo "$@""#).expect("allowed").expect("a scope");
        let first = arguments();
        assert!(first.starts_with("--user --scope "), "{first}");
        assert!(first.contains(" --property=Delegate=yes ") && first.ends_with(" -- /w/runyard\n"));
        assert_ne!(first, arguments());
    }

    #[test]
    fn workstation_leaves_no_job_and_no_session_that_it_needs_after_a_logout() {
        let other_user = TMUX.replace('7', "77");
        for (cgroups, linger, has_scope) in [
            (SSH, "yes", true),
            (SSH, "no", false),
            (SLURM, "yes", false),
            (&other_user, "yes", false),
            ("0::/\n", "yes", false),
        ] {
            let scoped = started(cgroups, linger, "true").expect("allowed");
            assert_eq!(scoped.is_some(), has_scope, "{cgroups} {linger}");
        }
    }

    #[test]
    fn refused_scope_is_reported_with_systemds_reason() {
        assert_eq!(started(TMUX, "no", "echo no bus >&2; exit 1"), Err("no bus".into()));
    }
}
