//! Finds and starts the systemd unit that runs an agent.
//!
//! The unit does not restart an agent that exits with a usage or authentication error. If a new
//! version exits that way, the rollback must start the unit, or the host would be left without an
//! agent.

use std::path::Path;

/// A systemd service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SystemdUnit {
    name: String,
    /// Whether the unit belongs to a user's service manager (`systemctl --user`).
    is_user_unit: bool,
}

impl SystemdUnit {
    /// Returns the unit of a running process, if it has one.
    pub(super) fn of_process(pid: i32) -> Option<Self> {
        // This directory exists only if systemd is the service manager.
        let has_systemd = Path::new("/run/systemd/system").exists();
        let cgroups = fs_err::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        if has_systemd { Self::parse_proc_cgroup(&cgroups) } else { None }
    }

    /// Parses `/proc/PID/cgroup`, using the cgroup v2 line or systemd's v1 hierarchy.
    fn parse_proc_cgroup(text: &str) -> Option<Self> {
        text.lines().find_map(|line| {
            let v1_path = || line.split_once(":name=systemd:").map(|(_, path)| path);
            Self::parse_unit_cgroup_path(line.strip_prefix("0::").or_else(v1_path)?)
        })
    }

    fn parse_unit_cgroup_path(path: &str) -> Option<Self> {
        // The agent may be in a leaf below its unit's cgroup.
        let name = path.rsplit('/').find(|part| part.ends_with(".service"))?;
        // A user's service manager is also a service, but never the agent's own.
        let is_manager = name.starts_with("user@");
        (!is_manager).then(|| Self { name: name.to_owned(), is_user_unit: path.contains("/user@") })
    }

    /// Starts the unit if it is not running.
    pub(super) async fn start(&self) {
        let mut command = tokio::process::Command::new("systemctl");
        if self.is_user_unit {
            command.arg("--user");
        }
        command.args(["start", "--no-block", &self.name]);

        match command.output().await {
            Ok(output) if output.status.success() => {}
            Ok(output) => {
                let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
                tracing::warn!(
                    unit = self.name,
                    said = stderr,
                    "systemd failed to start the agent"
                );
            }
            Err(error) => tracing::warn!(unit = self.name, %error, "failed to run systemctl"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_of_a_process_is_found_by_its_control_group() {
        let unit = |text: &str| {
            SystemdUnit::parse_proc_cgroup(text).map(|unit| (unit.name, unit.is_user_unit))
        };
        let agent = "runyard-agent.service".to_owned();
        assert_eq!(unit("0::/system.slice/runyard-agent.service\n"), Some((agent.clone(), false)));
        // A hybrid host has both cgroup versions but uses only one.
        let hybrid =
            "4:memory:/x\n1:name=systemd:/\n0::/system.slice/runyard-agent.service/agent\n";
        assert_eq!(unit(hybrid), Some((agent.clone(), false)));
        let users =
            "0::/user.slice/user-1000.slice/user@1000.service/app.slice/runyard-agent.service";
        assert_eq!(unit(users), Some((agent, true)));
        for none in [
            "0::/user.slice/user-1000.slice/user@1000.service/init.scope",
            "0::/",
            "",
            "0::/user.slice/user-0.slice/session-1.scope",
        ] {
            assert_eq!(unit(none), None, "{none}");
        }
    }
}
