//! Probes which isolation features this host provides, by running a test worker.

use std::path::Path;
use std::time::Duration;

use crate::cgroup::CgroupLayout;
use crate::launcher::{LaunchError, Launcher};
use crate::spec::{CgroupLimits, UnixUser, WorkerSpec};
use crate::status::{ExitReason, ExitStatus};
use crate::worker::{WorkerDir, WorkerError};

/// The lowest process limit that a PID namespace can enforce. The kernel requires at least 301
/// PIDs, including that of init.
pub const PIDS_BY_NAMESPACE_MIN: u64 = 300;

/// Features that need a mount namespace and have their own warning. Each entry is the shim's status
/// word, the feature's name, and the consequence of lacking it.
const MOUNT_FEATURES: [(&str, &str, &str); 2] = [
    (
        "read-only-mounts",
        "read-only mounts",
        "a stage could write into its `mount:` inputs and its Python environment",
    ),
    ("device-limits", "device limits", "a stage could use GPUs allocated to others"),
];

/// Starts the name of a missing cgroup controller.
const CGROUP_PREFIX: &str = "cgroup ";

/// The isolation that stages get on this host, as shown by `nodes get` and `doctor`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Isolation {
    /// The agent runs as root, so stages can run as other users.
    pub agent_is_root: bool,
    /// Stages get a PID namespace, so the kernel kills leftover processes when the shim exits.
    pub pid_namespace: bool,
    /// The PID namespace is obtained through a user namespace.
    pub user_namespace: bool,
    /// Stages get a private `/tmp` and `/dev/shm`.
    pub private_tmp: bool,
    /// Stages cannot write to the paths in [`WorkerSpec::read_only_mounts`].
    pub read_only_mounts: bool,
    /// Stages cannot open the devices in [`WorkerSpec::closed_devices`].
    pub device_limits: bool,
    /// The stage's PID namespace can enforce a process limit of at least [`PIDS_BY_NAMESPACE_MIN`],
    /// without a cgroup. Requires Linux 6.14.
    pub pids_by_namespace: bool,
    /// The available cgroup controllers.
    pub cgroups: CgroupLayout,
    /// The unavailable features, each with its reason.
    pub missing_features: Vec<String>,
}

/// Why the host could not be probed.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// An operation on the test worker's directory failed.
    #[error("cannot probe this host's isolation")]
    Worker(#[from] WorkerError),
    /// The test worker could not be launched.
    #[error("cannot probe this host's isolation")]
    Launch(#[from] LaunchError),
    /// The test worker timed out.
    #[error("cannot probe this host's isolation: the test process timed out after 10 s")]
    TimedOut,
}

impl Isolation {
    /// Runs a no-op worker under the existing directory `scratch` and reports the isolation that it
    /// got. Takes a few milliseconds.
    pub fn probe(launcher: &Launcher, scratch: &Path) -> Result<Self, ProbeError> {
        Self::probe_with(launcher, scratch, CgroupLayout::detect())
    }

    /// Like `probe`, with an already detected cgroup layout.
    pub fn probe_with(
        launcher: &Launcher,
        scratch: &Path,
        cgroups: CgroupLayout,
    ) -> Result<Self, ProbeError> {
        let uid = probe_uid();
        let tmp = scratch.join(format!("{uid}.tmp"));
        let read_only_dir = scratch.join(format!("{uid}.ro"));
        fs_err::create_dir(&tmp).map_err(WorkerError::from)?;
        fs_err::create_dir(&read_only_dir).map_err(WorkerError::from)?;

        let spec = WorkerSpec {
            uid,
            argv: vec!["true".into()],
            cwd: "/".into(),
            tmp: Some(tmp.clone()),
            private_shm: true,
            // The directory may be under the host's `/tmp`, which is hidden from the worker.
            preserved_paths: vec![read_only_dir.clone()],
            read_only_mounts: vec![(read_only_dir.clone(), read_only_dir.clone())],
            closed_devices: vec!["/dev/full".into()],
            limits: CgroupLimits { pids: Some(PIDS_BY_NAMESPACE_MIN), ..CgroupLimits::default() },
            ..WorkerSpec::default()
        };

        let status = run_probe(launcher, scratch, &spec)?;
        let _ = fs_err::remove_dir_all(&tmp);
        let _ = fs_err::remove_dir(&read_only_dir);
        Ok(Self::from_report(&status.isolation_report, cgroups))
    }

    /// Checks whether stages can run as `user` in `folder`, by running a no-op worker. Returns the
    /// reason if they cannot.
    pub fn probe_user(
        launcher: &Launcher,
        scratch: &Path,
        user: &UnixUser,
        folder: &Path,
    ) -> Result<Option<String>, ProbeError> {
        let spec = WorkerSpec {
            uid: probe_uid(),
            argv: vec!["true".into()],
            cwd: folder.to_path_buf(),
            user: Some(user.clone()),
            ..WorkerSpec::default()
        };
        let status = run_probe(launcher, scratch, &spec)?;

        let succeeded = status.reason == ExitReason::Exit && status.code == Some(0);
        Ok((!succeeded).then(|| {
            status.error.unwrap_or_else(|| match (status.code, status.signal) {
                (Some(code), _) => format!("`true` exited with status {code}"),
                (None, Some(signal)) => format!("`true` was killed by signal {signal}"),
                (None, None) => "`true` ended without an exit status".to_owned(),
            })
        }))
    }

    /// Parses a shim's report, which has one word per feature: `NAME` if it was applied, or
    /// `no-NAME:REASON`.
    fn from_report(report: &str, cgroups: CgroupLayout) -> Self {
        let has = |feature: &str| report.split(' ').any(|entry| entry == feature);
        let failure_reason = |feature: &str| {
            report.split(' ').find_map(|entry| {
                entry.strip_prefix("no-")?.strip_prefix(feature)?.strip_prefix(':')
            })
        };
        // A namespace that cannot enforce the process limit matters only if no cgroup can either,
        // which is reported below.
        let is_reported_separately = |entry: &str| {
            let (feature, _) = entry.split_once(':').unwrap_or((entry, ""));
            feature == "pids"
                || MOUNT_FEATURES.iter().any(|(name_in_report, ..)| *name_in_report == feature)
        };

        let failed = report.split(' ').filter_map(|entry| entry.strip_prefix("no-"));
        let failed = failed.filter(|entry| !is_reported_separately(entry));
        let mut missing: Vec<String> =
            failed.map(|entry| entry.replacen(':', ": ", 1).replace('-', " ")).collect();
        for (feature, name, consequence) in
            MOUNT_FEATURES.into_iter().filter(|(feature, ..)| !has(feature))
        {
            let reason = failure_reason(feature).unwrap_or("no mount namespace available");
            missing.push(format!("{name}: {reason}; {consequence}"));
        }

        for (controller, reason) in
            cgroups.unusable.iter().filter(|(name, _)| *name != "pids" || !has("pids"))
        {
            missing.push(format!("{CGROUP_PREFIX}{controller}: {reason}"));
        }
        let is_enforced_by_namespace = |controller| controller == "pids" && has("pids");
        for controller in ["memory", "pids", "cpu"] {
            if is_enforced_by_namespace(controller) {
                continue;
            }
            if !cgroups.can_limit(controller) && !cgroups.unusable.contains_key(controller) {
                missing.push(format!("{CGROUP_PREFIX}{controller}: controller not available"));
            }
        }

        Self {
            agent_is_root: nix::unistd::Uid::effective().is_root(),
            pid_namespace: has("pid-namespace"),
            user_namespace: has("user-namespace"),
            private_tmp: has("private-tmp") && has("private-shm"),
            read_only_mounts: has("read-only-mounts"),
            device_limits: has("device-limits"),
            pids_by_namespace: has("pids"),
            cgroups,
            missing_features: missing,
        }
    }

    pub fn lacks_cgroup_controller(&self) -> bool {
        self.missing_features.iter().any(|feature| feature.starts_with(CGROUP_PREFIX))
    }

    /// Returns a sentence that describes how reliably a stage's processes are killed when it ends.
    pub fn cleanup_guarantee(&self) -> &'static str {
        match (self.pid_namespace, self.cgroups.can_kill()) {
            (true, _) => "the kernel kills a stage's leftover processes (PID namespace)",
            (false, true) => "a stage's leftover processes are killed through its cgroup",
            (false, false) => {
                "WEAKER: no PID namespace and no cgroup; a stage's leftover processes are found by scanning \
                 /proc, so one that hides its environment can escape if the shim is also killed"
            }
        }
    }
}

/// Returns a unique ID for a test worker.
fn probe_uid() -> String {
    format!("probe-{}-{}", std::process::id(), crate::clock::boottime_ms())
}

/// Runs a test worker to completion.
fn run_probe(
    launcher: &Launcher,
    scratch: &Path,
    spec: &WorkerSpec,
) -> Result<ExitStatus, ProbeError> {
    let worker = WorkerDir::create(scratch, spec)?;
    let no_secrets = &[];
    launcher.launch(worker.path(), no_secrets)?;
    worker.wait(Duration::from_secs(10))?;
    let status = worker.status()?.ok_or(ProbeError::TimedOut)?;
    worker.remove()?;
    Ok(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolation_report_is_parsed_and_lists_missing_features() {
        let words = "no-root-namespaces:EPERM pid-namespace mount-namespace user-namespace no-private-tmp:EACCES";
        let got = Isolation::from_report(words, CgroupLayout::default());
        assert!(got.pid_namespace && got.user_namespace && !got.private_tmp);
        assert!(
            got.missing_features.contains(&"root namespaces: EPERM".to_string()),
            "{:?}",
            got.missing_features
        );
        assert!(
            got.missing_features.iter().any(|m| m.starts_with("cgroup memory")),
            "{:?}",
            got.missing_features
        );
        assert!(
            Isolation::from_report("", CgroupLayout::default())
                .cleanup_guarantee()
                .starts_with("WEAKER")
        );
    }

    #[test]
    fn missing_read_only_mounts_are_reported_with_reason() {
        let missing_features = |words: &str| {
            let got = Isolation::from_report(words, CgroupLayout::default());
            let of_mounts =
                got.missing_features.iter().filter(|m| m.starts_with("read-only mounts"));
            (got.read_only_mounts, of_mounts.cloned().collect::<Vec<_>>().join("|"))
        };
        let (no, why) = missing_features("pid-namespace no-read-only-mounts:EPERM");
        assert!(!no && why.starts_with("read-only mounts: EPERM; a stage could write"), "{why}");
        let (no, why) = missing_features("no-root-namespaces:EPERM");
        assert!(!no && why.starts_with("read-only mounts: no mount namespace"), "{why}");
        assert_eq!(missing_features("pid-namespace read-only-mounts"), (true, String::new()));
    }
}
