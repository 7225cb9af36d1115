//! GPU diagnostics, based on the driver's library and `nvidia-smi`.

use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use runyard_devices::health::HealthAction;
use runyard_devices::{
    DeviceCheck, DeviceErrorCount, DeviceInfo, DeviceManager, DeviceProcess, DevicesConfig,
    DevicesError, GpuSelection, HealthStatus,
};
use runyard_proto::v1::HostCheck;
use runyard_runtime::WORKER_MARKER;
use runyard_support::error_chain;
use runyard_transport::task::blocking;

use crate::gpus::policy_file;
use crate::state_dir::DEVICES_FILE;

const NAME: &str = "GPUs";
const SELECTORS: &str = "--use-gpus or CUDA_VISIBLE_DEVICES";
/// How long a host check waits for the GPU self-tests.
const SELF_TEST_TIMEOUT: Duration = Duration::from_secs(8);

/// Returns the configuration with which another process sees the GPUs of the agent in `dir`.
pub(super) fn read_only_config(dir: &Path) -> DevicesConfig {
    DevicesConfig {
        health_records_file: Some(dir.join(DEVICES_FILE)),
        is_read_only: true,
        policy: policy_file::load(dir),
        ..DevicesConfig::from_environment(/* node */ "")
    }
}

/// Explains why the node of the agent in `dir` lacks GPUs of this host, in one line per GPU or
/// cause. Blocks for up to ten seconds.
pub fn describe_absent_gpus(dir: &Path) -> Vec<String> {
    let devices = match DeviceManager::open(&read_only_config(dir)) {
        Ok(devices) => devices,
        Err(error) => return vec![error_chain(&error)],
    };

    let mut absent = devices.host_devices();
    let selected = devices.inventory();
    absent.retain(|gpu| !gpu.is_mig_enabled && selected.iter().all(|other| other.uuid != gpu.uuid));
    let lines = absent
        .iter()
        .map(|gpu| format!("{}: {}, not offered: left out by {SELECTORS}", gpu.index, gpu.model));
    let problem = setup_problem(&devices).map(|check| format!("{}; {}", check.found, check.remedy));
    lines.chain(problem).collect()
}

/// Checks that the driver starts and has the selected GPUs, unless the owner selected none.
fn setup_problem(devices: &DeviceManager) -> Option<HostCheck> {
    if devices.policy().selection == GpuSelection::Only(Vec::new()) {
        return None;
    }
    if let Some(reason) = devices.driver_error() {
        let remedy = "reboot after a driver upgrade, and check that `nvidia-smi` works; to do without GPUs, use `--use-gpus none`";
        // No failure: a host without a GPU can have the library too.
        return Some(HostCheck::warn(NAME, format!("the driver does not start: {reason}"), remedy));
    }

    let unmatched = devices.unmatched_names();
    (!unmatched.is_empty()).then(|| {
        let found = format!("{SELECTORS} names an unknown GPU: {}", unmatched.join(", "));
        HostCheck::warn(NAME, found, "use indexes or UUIDs from `nvidia-smi -L`")
    })
}

/// Checks GPU health, and compares the GPUs that the agent offers with those that `nvidia-smi`
/// lists. If `agent_is_other_process`, this process does not know which GPUs are allocated.
pub(super) fn check(devices: &DeviceManager, agent_is_other_process: bool) -> HostCheck {
    let inventory = devices.inventory();
    let faulty: Vec<String> = inventory
        .iter()
        .filter_map(|device| match &device.health {
            HealthStatus::Ok | HealthStatus::Warned(_) | HealthStatus::Busy(_) => None,
            HealthStatus::Faulty(reason) => {
                Some(format!("{} ({}): {reason}", device.index, device.uuid))
            }
        })
        .collect();
    if !faulty.is_empty() {
        let remedy = "unhealthy GPUs are not offered until they recover; see `dmesg | grep -i xid`";
        return HostCheck::fail(NAME, faulty.join("; "), remedy);
    }

    if let Some(problem) = setup_problem(devices) {
        return problem;
    }

    let is_allocated = |device: &DeviceInfo| {
        agent_is_other_process
            && matches!(device.health, HealthStatus::Busy(_))
            && devices
                .occupying_processes(&device.uuid)
                .is_some_and(|(processes, _)| are_all_workers(&processes))
    };
    let warnings: Vec<String> = inventory
        .iter()
        .filter(|device| !is_allocated(device))
        .filter_map(describe_warning)
        .collect();
    if !warnings.is_empty() {
        return HostCheck::warn(
            NAME,
            warnings.join("; "),
            "see docs/reference/health.md for the effects",
        );
    }

    if let selection @ GpuSelection::Only(_) = devices.policy().selection {
        return HostCheck::ok(NAME, format!("selected by {SELECTORS}: {selection}"));
    }

    let simulated = inventory.iter().filter(|device| device.simulated).count();
    let physical_count = inventory.iter().filter(|device| device.mig_parent.is_none()).count();
    let kernel_count = std::fs::read_dir("/proc/driver/nvidia/gpus").map_or(0, Iterator::count);
    unreachable_gpus(physical_count, kernel_count)
        .unwrap_or_else(|| compare_counts(physical_count, simulated, nvidia_smi_count()))
}

/// Warns if the kernel driver has GPUs but the agent sees none, as in a container that was started
/// without NVIDIA's runtime.
fn unreachable_gpus(offered: usize, kernel_count: usize) -> Option<HostCheck> {
    (offered == 0 && kernel_count > 0).then(|| {
        HostCheck::warn(
            NAME,
            format!("none offered, but the kernel driver has {kernel_count}"),
            "check that `nvidia-smi` works; an agent in a container needs `--gpus all`, or \
             `runtimeClassName: nvidia` in Kubernetes",
        )
    })
}

/// Runs a short self-test on every idle GPU. Tests that exceed the timeout continue in the
/// background.
pub(super) async fn self_test_idle(devices: &Arc<DeviceManager>) {
    let is_free = |device: &DeviceInfo| {
        let is_healthy = matches!(device.health, HealthStatus::Ok | HealthStatus::Warned(_));
        let is_usable = is_healthy || devices.awaits_self_test(&device.uuid);
        is_usable && !device.simulated && !device.is_mig_enabled && device.held_by.is_none()
    };
    let free = devices.inventory().into_iter().filter(is_free);
    let checks: Vec<_> = free
        .map(|device| {
            let devices = devices.clone();
            blocking(move || devices.run_self_test(&device.uuid))
        })
        .collect();

    let wait_for_all = async {
        for check in checks {
            // The task fails only by panicking, which is logged.
            let _ = check.await;
        }
    };
    let _ = tokio::time::timeout(SELF_TEST_TIMEOUT, wait_for_all).await;
}

/// Summarizes the latest GPU self-tests. Returns `None` if there are none.
pub(super) fn self_test_summary(devices: &DeviceManager) -> Option<HostCheck> {
    const NAME: &str = "GPU checks";
    let (inventory, checks) = (devices.inventory(), devices.self_test_results());
    let results: Vec<_> =
        inventory.iter().filter_map(|info| Some((info.index, checks.get(&info.uuid)?))).collect();
    let describe = |(index, check): &(u32, &DeviceCheck)| format!("{index}: {}", check.summary);
    let failures: Vec<String> =
        results.iter().filter(|(_, check)| check.passed != Some(true)).map(describe).collect();
    let copy_rate = results.iter().filter_map(|(_, check)| check.copy_rate).min();

    if results.is_empty() {
        return None;
    }
    if !failures.is_empty() {
        let remedy = "see docs/reference/health.md for the effects";
        return Some(HostCheck::warn(NAME, failures.join("; "), remedy));
    }

    let copy_rate =
        copy_rate.map(|bytes| format!(", copying at {bytes}/s or more")).unwrap_or_default();
    Some(HostCheck::ok(NAME, format!("{} passed the self-test{copy_rate}", results.len())))
}

/// Summarizes the GPU errors in the kernel log since boot. Returns `None` if the log is unreadable,
/// or there are neither errors nor real GPUs.
pub(super) fn past_errors(devices: &DeviceManager) -> Option<HostCheck> {
    let errors = devices.past_errors()?;
    (!errors.is_empty() || devices.inventory().iter().any(|device| !device.simulated))
        .then(|| summarize_errors(&errors))
}

fn summarize_errors(errors: &[DeviceErrorCount]) -> HostCheck {
    const NAME: &str = "GPU errors";
    const SINCE: &str = "since boot";
    if errors.is_empty() {
        return HostCheck::ok(NAME, format!("none {SINCE}"));
    }

    let describe = |error: &DeviceErrorCount| {
        let times =
            if error.count > 1 { format!(", {} times", error.count) } else { String::new() };
        format!("{}: {} ({}{times})", error.device, error.symptom, error.symptom.rule().summary)
    };
    let summary =
        format!("{SINCE}: {}", errors.iter().map(describe).collect::<Vec<_>>().join("; "));

    let most_severe =
        errors.iter().map(|error| error.symptom.rule()).max_by_key(|rule| rule.action);
    match most_severe.filter(|rule| rule.action > HealthAction::Warn) {
        // Only the agent knows whether the GPU has been reset since.
        Some(rule) => HostCheck::warn(
            NAME,
            summary,
            format!("unless the GPU has been reset since: {}", rule.remedy),
        ),
        None => HostCheck::ok(NAME, summary),
    }
}

/// Returns whether there are processes, and all belong to workers.
fn are_all_workers(processes: &[DeviceProcess]) -> bool {
    let mark = format!("{WORKER_MARKER}=").into_bytes();
    let is_worker = |process: &DeviceProcess| {
        match std::fs::read(format!("/proc/{}/environ", process.pid)) {
            Ok(environ) => {
                environ.split(|byte| *byte == 0).any(|variable| variable.starts_with(&mark))
            }
            // The process has exited, unless permission is denied, in which case it belongs to
            // another user.
            Err(error) => error.kind() != ErrorKind::PermissionDenied,
        }
    };

    !processes.is_empty() && processes.iter().all(is_worker)
}

/// Describes a device that has a warning or is busy, but is not faulty.
fn describe_warning(device: &DeviceInfo) -> Option<String> {
    match &device.health {
        HealthStatus::Warned(reason) => Some(format!("{}: {reason}", device.index)),
        HealthStatus::Busy(user) if !device.is_mig_enabled => {
            Some(format!("{}: busy ({user})", device.index))
        }
        HealthStatus::Busy(_) | HealthStatus::Ok | HealthStatus::Faulty(_) => None,
    }
}

/// Returns the failed check for a driver library that is installed but unusable.
pub(super) fn unusable_driver_check(error: &DevicesError) -> HostCheck {
    let remedy = "install or reload the driver, and check that `nvidia-smi` works";
    HostCheck::fail(NAME, error_chain(error), remedy)
}

fn compare_counts(offered: usize, simulated: usize, listed: Option<usize>) -> HostCheck {
    match (offered, listed) {
        (count, _) if simulated > 0 => HostCheck::ok(NAME, format!("{count}, simulated")),
        (0, None | Some(0)) => HostCheck::ok(NAME, "none (no NVIDIA driver)"),
        (count, Some(listed_count)) if listed_count != count => HostCheck::warn(
            NAME,
            format!("{count} offered, but `nvidia-smi -L` lists {listed_count}"),
            "a device is offered once the driver library lists it; check `dmesg | grep NVRM` for the cause",
        ),
        (count, _) => HostCheck::ok(NAME, format!("{count}, all healthy")),
    }
}

/// Returns the number of GPUs that `nvidia-smi -L` lists, or `None` if the command is missing or
/// fails.
fn nvidia_smi_count() -> Option<usize> {
    let output =
        Command::new("nvidia-smi").arg("-L").stdin(Stdio::null()).stderr(Stdio::null()).output();
    let output = output.ok().filter(|output| output.status.success())?;
    let text = String::from_utf8_lossy(&output.stdout);
    Some(text.lines().filter(|line| line.starts_with("GPU ")).count())
}

#[cfg(test)]
mod tests {
    use runyard_devices::health::Symptom;

    use super::*;

    #[test]
    fn past_gpu_errors_are_reported_with_remedy_for_hardware_faults() {
        let past = |xid, times| DeviceErrorCount {
            device: "GPU 3".into(),
            symptom: Symptom::Xid(xid),
            count: times,
        };
        assert_eq!(summarize_errors(&[]).found, "none since boot");
        let programs = summarize_errors(&[past(31, 4)]);
        assert_eq!(programs.state, "ok");
        assert!(
            programs.found.contains("GPU 3: XID 31 (") && programs.found.contains(", 4 times)")
        );
        let ill = summarize_errors(&[past(31, 1), past(79, 1)]);
        assert_eq!(ill.state, "warn");
        assert!(ill.found.contains("XID 79") && ill.remedy.contains("reboot the host"), "{ill:?}");
    }

    #[test]
    fn gpu_visible_only_to_nvidia_smi_is_a_warning() {
        assert_eq!(compare_counts(2, 0, Some(2)).state, "ok");
        assert_eq!(compare_counts(0, 0, None).state, "ok");
        assert_eq!(unreachable_gpus(0, 8).expect("a warning").state, "warn");
        assert_eq!((unreachable_gpus(0, 0), unreachable_gpus(4, 8)), (None, None));
        assert_eq!(compare_counts(2, 2, None).found, "2, simulated");
        let fewer = compare_counts(0, 0, Some(8));
        assert!(fewer.state == "warn" && fewer.found.contains("lists 8"), "{fewer:?}");
    }
}
