//! Host diagnostics: checks for what stages need and hosts often lack. The agent runs them at the
//! coordinator's request, and `runyard doctor` runs them on the host itself.

pub(crate) mod disk;
mod gpus;
mod host;
mod network;
mod node_probe;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use runyard_devices::DeviceManager;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{CheckReport, CheckRequest};
use runyard_proto::v1::HostCheck;
use runyard_runtime::{Account, Isolation, Launcher};
use runyard_support::{error_chain, wall_ms};
use runyard_transport::task::{BlockingError, blocking};

pub use gpus::describe_absent_gpus;
pub use host::{check_open_files, check_python, first_output_line};

use crate::client::CoordinatorClient;
use crate::config::AgentConfig;
use crate::containers::ContainerManager;
use crate::input_sharing::InputSharing;
use crate::stage_users::StageUsers;
use crate::state_dir::{AGENT_FILE, AgentPaths, PersistedAgentState};
use crate::worker::ProcessHost;

/// The parts of a running agent that the checks inspect.
#[derive(Debug)]
pub(crate) struct DiagnosticsContext {
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) paths: AgentPaths,
    pub(crate) host: Arc<ProcessHost>,
    pub(crate) containers: Arc<ContainerManager>,
    pub(crate) input_sharing: Arc<InputSharing>,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) client: Arc<CoordinatorClient>,
}

/// Returns whether an agent has used `dir`, in which case the host should be checked. A directory
/// that exists but that this user cannot access also counts.
pub fn is_agent_dir(dir: &Path) -> bool {
    match dir.join(AGENT_FILE).metadata() {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied && dir.exists(),
    }
}

/// Checks the host of the agent whose state directory is `dir`, without contacting the agent.
pub async fn check_host(dir: &Path) -> Vec<HostCheck> {
    if let Some(access_warning) = host::check_access(dir) {
        return vec![access_warning];
    }

    let mut checks = host::check_free_space(dir).into_iter().collect::<Vec<_>>();
    let state_dir = dir.to_owned();
    checks.push(run_check("disk speed", move || disk::check(&state_dir)).await);
    checks.push(run_check("isolation", probe_isolation).await);

    let devices_config = gpus::read_only_config(dir);
    let devices = match blocking(move || DeviceManager::open(&devices_config)).await {
        Ok(opened) => opened.map(Arc::new).map_err(|error| gpus::unusable_driver_check(&error)),
        Err(error) => Err(task_failure("GPUs", &error)),
    };
    let manager = devices.clone().ok();
    checks.push(
        run_check("containers", move || ContainerManager::probe().check(manager.as_deref())).await,
    );

    let agent_state = fs_err::read(dir.join(AGENT_FILE)).ok();
    let agent_state =
        agent_state.and_then(|text| serde_json::from_slice::<PersistedAgentState>(&text).ok());
    checks.extend(
        check_stage_users(
            agent_state.map(|agent_state| agent_state.stage_users).unwrap_or_default(),
        )
        .await,
    );

    match devices {
        Ok(devices) => {
            let agent_is_other_process = true;
            checks.extend(run_gpu_checks(devices, agent_is_other_process).await);
        }
        Err(failed_check) => checks.push(failed_check),
    }
    checks.push(host::check_shared_memory());
    checks
}

/// Runs the host checks or the node-to-node probe that the coordinator requested, and reports the
/// results.
pub(crate) async fn handle_check_request(ctx: &Arc<DiagnosticsContext>, request: CheckRequest) {
    if let Some(node_to_node_probe) = request.way {
        return node_probe::handle_probe_request(
            &ctx.client.channels,
            &request.ticket,
            &node_to_node_probe,
        )
        .await;
    }

    let mut checks = vec![check_isolation(&ctx.host.isolation)];
    let dir = ctx.paths.root.clone();
    let agent = ctx.clone();
    let agent_is_other_process = false;
    let (containers, gpus, python, disk, network) = tokio::join!(
        run_check("containers", move || agent.containers.check(Some(&agent.devices))),
        run_gpu_checks(ctx.devices.clone(), agent_is_other_process),
        check_python(),
        run_check("disk speed", move || disk::check(&dir)),
        network::check(ctx.client.channels.bulk()),
    );
    checks.push(containers);
    checks.extend(gpus);
    checks.push(python);
    checks.extend(host::check_free_space(&ctx.paths.root));
    checks.push(ctx.input_sharing.check(ctx.containers.engine().ok().as_ref()));
    checks.extend([disk, network]);
    checks.push(host::check_shared_memory());
    checks.push(check_open_files());

    checks.extend(check_stage_users(ctx.config.stage_users.names()).await);
    let (mount_dirs, users) = (ctx.config.mounts.clone(), ctx.config.stage_users.clone());
    if !mount_dirs.is_empty() {
        checks.push(run_check("mounts", move || check_mounts(&mount_dirs, &users)).await);
    }

    let now_ms = wall_ms();
    // The ticket is the ID by which the coordinator matches the report to its request.
    let report = CheckReport { ticket: request.ticket, checks, now_ms, ..CheckReport::default() };
    let mut client = AgentClient::new(ctx.client.channels.unary());
    if let Err(status) = client.checked(report).await {
        tracing::debug!(%status, "failed to report host check results");
    }
}

/// Self-tests the idle GPUs and returns the checks of GPU health, self-test results and past
/// errors.
async fn run_gpu_checks(
    devices: Arc<DeviceManager>,
    agent_is_other_process: bool,
) -> Vec<HostCheck> {
    gpus::self_test_idle(&devices).await;
    let manager = devices.clone();
    let health = run_check("GPUs", move || gpus::check(&manager, agent_is_other_process)).await;
    let manager = devices.clone();
    let past_errors = blocking(move || gpus::past_errors(&manager)).await.ok().flatten();
    std::iter::once(health).chain(gpus::self_test_summary(&devices)).chain(past_errors).collect()
}

/// Timeout for one check. A driver or file server that takes longer is considered hung.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a check on a blocking thread with a timeout, since drivers and disks can hang.
async fn run_check(
    name: &'static str,
    check: impl FnOnce() -> HostCheck + Send + 'static,
) -> HostCheck {
    match tokio::time::timeout(CHECK_TIMEOUT, blocking(check)).await {
        Ok(Ok(result)) => result,
        Ok(Err(error)) => task_failure(name, &error),
        Err(_) => {
            let summary = format!("timed out after {} s", CHECK_TIMEOUT.as_secs());
            HostCheck::fail(name, summary, "check for a hung driver or file server")
        }
    }
}

fn task_failure(name: &str, error: &BlockingError) -> HostCheck {
    HostCheck::fail(name, format!("failed to run the check: {error}"), "this is a bug in Runyard")
}

/// Checks the isolation that stages get on this host by starting a no-op worker.
fn probe_isolation() -> HostCheck {
    let scratch = std::env::temp_dir().join(format!("runyard-doctor-{}", std::process::id()));
    let probed = fs_err::create_dir(&scratch).map_err(|error| error.to_string()).and_then(|()| {
        let launcher = Launcher::from_this_binary().map_err(|error| error_chain(&error))?;
        Isolation::probe(&launcher, &scratch).map_err(|error| error_chain(&error))
    });
    // If removal fails, the directory is only a leftover temporary file.
    let _ = fs_err::remove_dir_all(&scratch);

    match probed {
        Ok(isolation) => check_isolation(&isolation),
        Err(reason) => HostCheck::fail("isolation", reason, "stages cannot start on this host"),
    }
}

fn check_isolation(isolation: &Isolation) -> HostCheck {
    let guarantees = isolation.cleanup_guarantee();
    match isolation.missing_features.as_slice() {
        [] => HostCheck::ok("isolation", guarantees),
        missing => HostCheck::warn(
            "isolation",
            format!("{guarantees}; missing: {}", missing.join("; ")),
            host::isolation_advice(isolation, host::read_sysctl),
        ),
    }
}

/// Checks that the users that stages run as exist on this host. Returns `None` if `names` is empty.
async fn check_stage_users(names: Vec<String>) -> Option<HostCheck> {
    const NAME: &str = "stage users";
    if names.is_empty() {
        return None;
    }

    let check = move || {
        let is_missing = |name: &&String| !matches!(Account::find(name), Ok(Some(_)));
        let missing: Vec<&str> = names.iter().filter(is_missing).map(String::as_str).collect();
        match missing.as_slice() {
            [] => HostCheck::ok(NAME, names.join(", ")),
            missing => HostCheck::fail(
                NAME,
                format!("no such user on this host: {}", missing.join(", ")),
                "create the user or change --stage-user; otherwise the agent cannot restart",
            ),
        }
    };
    // The lookup may query a directory service.
    Some(run_check(NAME, check).await)
}

/// Checks that the directories allowed for `mount:` inputs are readable. One stage user is enough,
/// since a directory may be restricted to one project's user.
fn check_mounts(folders: &[PathBuf], users: &StageUsers) -> HostCheck {
    let can_open = |folder: &Path| fs_err::read_dir(folder).is_ok();
    let is_readable = |folder: &Path| {
        users.distinct_users().into_iter().any(|user| match user {
            Some(user) => {
                user.with_fs_identity(|| can_open(folder)).unwrap_or_else(|_| can_open(folder))
            }
            None => can_open(folder),
        })
    };

    let unreadable = folders.iter().filter(|folder| !is_readable(folder));
    let unreadable: Vec<String> = unreadable.map(|folder| folder.display().to_string()).collect();
    if unreadable.is_empty() {
        return HostCheck::ok("mounts", format!("{}, all readable", folders.len()));
    }
    HostCheck::fail(
        "mounts",
        format!("cannot read {}", unreadable.join(", ")),
        "mount them, or remove their --mount flags from the agent",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_check_names_missing_directory() {
        let there = std::env::temp_dir();
        let users = StageUsers::default();
        assert_eq!(check_mounts(std::slice::from_ref(&there), &users).state, "ok");
        let lost = check_mounts(&[there, "/no/such/nas".into()], &users);
        assert!(lost.state == "fail" && lost.found.contains("/no/such/nas"), "{lost:?}");
    }

    #[tokio::test]
    async fn stage_user_check_names_missing_user() {
        let found = async |names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned()).collect();
            check_stage_users(names).await.map(|check| (check.state, check.found))
        };
        assert_eq!(found(&[]).await, None);
        assert_eq!(found(&["root"]).await, Some(("ok".into(), "root".into())));
        let lost = "no such user on this host: no-such-user".to_owned();
        assert_eq!(found(&["no-such-user", "root"]).await, Some(("fail".into(), lost)));
    }
}
