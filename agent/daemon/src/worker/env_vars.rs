//! Builds a worker's environment variables from its spec.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use runyard_proto::agent::{Serve, WorkerSpec};
use runyard_runtime::Account;
use runyard_runtime::environment::{
    Activation, private_cache_variables, without_index_credentials,
};
use runyard_runtime::workspace::{GangEnv, StageEnv, Workspace, host_environment};
use runyard_types::URL_KEY_SEPARATOR;

use super::cache_scope::is_fork_host_process;
use super::prepared::PreparedWorker;
use super::ranks::process_count;
use super::shell_activity::idle_marker;
use super::{mlflow_server, own_user};
use crate::fault::WorkerFailure;
use crate::host;

/// The variable with the address of an evaluation's server.
pub(super) const SERVER_URL: &str = "RUNYARD_SERVER_URL";

/// Prefixes of the variables that the coordinator sets as part of the stage contract, as opposed to
/// the stage's own `env`.
const CONTRACT_PREFIXES: &[&str] = &[
    "RUNYARD_PARAM_",
    "RUNYARD_MATRIX_",
    "RUNYARD_TRIAL",
    "RUNYARD_SEED",
    "RUNYARD_COMMIT_",
    "RUNYARD_DEPLOYMENT_",
    "RUNYARD_REVISION_",
    "RUNYARD_STAGE_COMMAND",
    runyard_pipeline::ReferenceSlot::VARIABLE_PREFIX,
];

/// The properties of the node that the variables depend on.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeEnvContext<'a> {
    /// The `TMPDIR` of a stage that has no private `/tmp`.
    pub(super) tmpdir: Option<&'a Path>,
    /// Whether the stage runs in a container, with the image's binaries and directories instead of
    /// the host's.
    pub(super) is_container: bool,
    /// The stage user and its home, if it is not the agent's own.
    pub(super) user: Option<(&'a Account, &'a Path)>,
    /// The address at which other nodes reach this one.
    pub(super) address: &'a str,
    /// The address at which the other workers of the gang reach this node.
    pub(super) own_addr: &'a str,
    pub(super) master_addr: &'a str,
    pub(super) master_port: u16,
    /// The operator's settings and the cache directories of the worker's libraries.
    pub(super) library_variables: &'a [(String, String)],
    /// The worker's device UUIDs in the order of their CUDA indexes, if they can be numbered.
    pub(super) numbered_devices: Option<&'a [String]>,
}

/// Returns the API keys at the end of the deployments' URLs. HTTP clients print a URL in their errors.
pub(super) fn deployment_keys(spec: &WorkerSpec) -> Vec<String> {
    let urls = spec.env.iter().filter(|(name, _)| name.starts_with("RUNYARD_DEPLOYMENT_"));
    urls.filter_map(|(_, url)| Some(url.split_once(URL_KEY_SEPARATOR)?.1.to_owned())).collect()
}

/// Returns a worker's environment, sorted by name.
pub(super) fn variables(
    spec: &WorkerSpec,
    workspace: &Workspace,
    prepared: &PreparedWorker,
    node: &NodeEnvContext<'_>,
) -> Result<Vec<(OsString, OsString)>, WorkerFailure> {
    let is_from_contract =
        |name: &str| CONTRACT_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let (contract_env, stage_env): (Vec<_>, Vec<_>) = spec
        .env
        .iter()
        .map(|(k, v)| (k.clone(), v.clone()))
        .partition(|(k, _)| is_from_contract(k));
    let stage_env = prepend_python_path(stage_env, &prepared.source_dirs)?;

    let mut host_env = match node.user {
        _ if node.is_container => host_environment_for_container(),
        Some((account, home)) => user_environment(&account.name, home),
        None => [host_environment(), &own_user::directories(spec)].concat(),
    };
    if !spec.cache_scope.is_empty() {
        let account = node.user.map(|(account, _)| account);
        host_env = without_index_credentials(host_env, node.is_container, account);
    }
    // The library variables have the operator's `HF_HOME` if it applies. Later entries replace
    // earlier ones of the same name.
    host_env.retain(|(name, _)| name != "HF_HOME");
    host_env.extend(node.library_variables.iter().map(|(name, value)| (name.into(), value.into())));
    // Code from a repository's fork that runs outside a container gets caches of its own.
    if is_fork_host_process(spec) {
        host_env.extend(private_cache_variables(&workspace.home()));
    }

    let assigned = crate::worker_spec::command_devices(spec);
    let devices = node.numbered_devices.unwrap_or(&assigned);
    let sources = StageEnv {
        run: &spec.run,
        stage: &spec.stage,
        task: &spec.task,
        attempt: &spec.attempt,
        inputs: prepared.inputs.clone(),
        devices: devices.to_vec(),
        venv: prepared.venv.as_deref(),
        gang: Some(gang(spec, prepared, node)),
        fencing_token: Some(spec.fencing_token).filter(|token| *token > 0),
        declared_variables: stage_env,
        host_variables: &host_env,
        tmpdir: node.tmpdir,
        checkpoint: spec.checkpoints.as_ref().map(|rule| workspace.work_dir().join(&rule.path)),
        ..StageEnv::default()
    };
    let mut env = workspace
        .stage_env(&sources)
        .map_err(|error| WorkerFailure::user_failure(error.to_string()))?;

    let is_set = |env: &[(OsString, OsString)], name: &str| env.iter().any(|(k, _)| k == name);
    let mut add = |name: &str, value: OsString| env.push((name.into(), value));
    for (name, value) in contract_env {
        add(&name, value.into());
    }
    if !devices.is_empty() {
        // Always the UUIDs, in the order of `CUDA_VISIBLE_DEVICES`.
        add("RUNYARD_DEVICES", devices.join(",").into());
    }
    if let Some(port) = prepared.server_port {
        add(SERVER_URL, format!("http://127.0.0.1:{port}").into());
    }
    if !spec.examples.is_empty() {
        add(runyard_examples::EXAMPLES_VARIABLE, workspace.examples_dir().into());
    }
    if spec.shell_host.is_some() {
        add("RUNYARD_IDLE_MARKER", idle_marker(workspace).into());
    }
    if let Some(serve) = &spec.serve {
        for (name, value) in replica_variables(
            serve,
            prepared.model.as_deref(),
            fixed_container_port(spec),
            prepared.port,
            node,
        ) {
            add(name, value);
        }
    }

    if node.is_container && !spec.env.contains_key("PATH") {
        // Use the image's `PATH`.
        env.retain(|(name, _)| name != "PATH");
    }
    if let Some(built) = &prepared.built_environment {
        activate(&built.activation, &mut env, spec, &host_env);
    }
    if let Some((name, value)) = mlflow_server::default_timeout(spec)
        && !is_set(&env, name)
    {
        env.push((name.into(), value.into()));
    }
    if let Some(share) = &spec.gpu_share
        && (spec.server.is_none() || !assigned.is_empty())
    {
        let limits = super::gpu_share::variables(share, |name| is_set(&env, name));
        env.extend(limits.into_iter().map(|(name, value)| (name.into(), value.into())));
    }
    // W&B would write its file only every 15 seconds.
    const WANDB_FLUSH_SECONDS: &str = "WANDB_X_TRANSACTION_LOG_FLUSH_INTERVAL";
    if spec.merges_metrics && !is_set(&env, WANDB_FLUSH_SECONDS) {
        env.push((WANDB_FLUSH_SECONDS.into(), "1".into()));
    }
    if !is_set(&env, "PYTHONUNBUFFERED") {
        env.push(("PYTHONUNBUFFERED".into(), "1".into()));
    }

    env.sort();
    Ok(env)
}

/// Activates a conda environment, which may replace only the values that come from the host. A
/// compiler's activation script, for one, sets `HOST` to its target.
fn activate(
    activation: &Activation,
    env: &mut Vec<(OsString, OsString)>,
    spec: &WorkerSpec,
    host_env: &[(OsString, OsString)],
) {
    let is_inherited = |name: &str| host_env.iter().any(|(inherited, _)| inherited == name);
    activation.apply(env, |name| spec.env.contains_key(name) || !is_inherited(name));
}

/// Returns the host's environment with the user-specific variables replaced or removed.
fn user_environment(name: &str, home: &Path) -> Vec<(OsString, OsString)> {
    const USER_VARIABLES: [&str; 3] = ["HOME", "USER", "LOGNAME"];
    let others = host_environment()
        .iter()
        .filter(|(listed, _)| !USER_VARIABLES.iter().any(|variable| listed == variable));
    let user_env = [("HOME", home.into()), ("USER", name.into()), ("LOGNAME", name.into())];
    let user_env = user_env.map(|(name, value): (_, OsString)| (name.into(), value));
    others.cloned().chain(user_env).collect()
}

/// Returns the host variables that also apply in a container: time zone, proxies and package
/// indexes, but no paths.
fn host_environment_for_container() -> Vec<(OsString, OsString)> {
    const NAMES: [&str; 7] = [
        "TZ",
        "HTTP_PROXY",
        "HTTPS_PROXY",
        "NO_PROXY",
        "PIP_INDEX_URL",
        "PIP_EXTRA_INDEX_URL",
        "PIP_TRUSTED_HOST",
    ];
    let applies = |name: &OsString| NAMES.iter().any(|listed| name.eq_ignore_ascii_case(listed));
    host_environment().iter().filter(|(name, _)| applies(name)).cloned().collect()
}

/// Prepends the code's own package directories to the stage's `PYTHONPATH`.
fn prepend_python_path(
    mut env: Vec<(String, String)>,
    sources: &[PathBuf],
) -> Result<Vec<(String, String)>, WorkerFailure> {
    const PYTHONPATH: &str = "PYTHONPATH";
    if sources.is_empty() {
        return Ok(env);
    }

    let index = env.iter().position(|(name, _)| name == PYTHONPATH);
    let configured = index
        .map(|index| env.swap_remove(index))
        .map(|(_, value)| value)
        .filter(|value| !value.is_empty());
    let paths = sources.iter().cloned().chain(configured.iter().flat_map(std::env::split_paths));
    let joined = std::env::join_paths(paths).map_err(|error| {
        WorkerFailure::system_error(format!(
            "cannot add the agent's directory to PYTHONPATH: {error}"
        ))
    })?;
    env.push((PYTHONPATH.to_owned(), joined.to_string_lossy().into_owned()));
    Ok(env)
}

fn gang(spec: &WorkerSpec, prepared: &PreparedWorker, node: &NodeEnvContext<'_>) -> GangEnv {
    let is_single_node = spec.nnodes <= 1;
    GangEnv {
        node_rank: spec.rank,
        nodes: spec.nnodes.max(1),
        master_addr: if is_single_node { "127.0.0.1".into() } else { node.master_addr.to_owned() },
        master_port: if is_single_node { prepared.master_port } else { node.master_port },
        processes_per_node: process_count(spec),
        interface: if is_single_node { None } else { host::interface_with_address(node.own_addr) },
        // The launcher sets it for each process.
        local_rank: None,
    }
}

/// Returns the bind address for servers on this node. A node that is reached only over loopback
/// binds only to loopback.
pub(super) fn server_bind_address(address: &str) -> Ipv4Addr {
    let is_local = address == "localhost"
        || address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if is_local { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED }
}

/// Returns the fixed port of a server whose container has its own network.
pub(super) fn fixed_container_port(spec: &WorkerSpec) -> Option<u16> {
    if spec.image.is_empty() {
        return None;
    }
    let serve = spec.serve.as_ref()?;
    u16::try_from(serve.port).ok().filter(|port| *port > 0)
}

fn replica_variables(
    serve: &Serve,
    model: Option<&Path>,
    fixed_container_port: Option<u16>,
    port: u16,
    node: &NodeEnvContext<'_>,
) -> Vec<(&'static str, OsString)> {
    let (host, port) = match fixed_container_port {
        Some(fixed) => (Ipv4Addr::UNSPECIFIED, fixed),
        None => (server_bind_address(node.address), port),
    };

    let mut variables: Vec<(&'static str, OsString)> = Vec::new();
    // An inline server has no deployed model.
    if !serve.model.is_empty() {
        variables.extend([
            ("RUNYARD_REPLICA", serve.replica.to_string().into()),
            ("RUNYARD_MODEL_NAME", serve.model.clone().into()),
            ("RUNYARD_MODEL_VERSION", serve.model_version.to_string().into()),
            ("RUNYARD_MODEL_DIGEST", serve.model_root.clone().into()),
        ]);
    }
    // A `publish` command may have its own `HOST` and `PORT`, for the system that it talks to.
    if !serve.publishes {
        variables.push(("HOST", host.to_string().into()));
        variables.push(("PORT", port.to_string().into()));
    }
    if let Some(model) = model {
        variables.push(("RUNYARD_MODEL", model.into()));
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(env: &[(OsString, OsString)], name: &str) -> Option<String> {
        env.iter().find(|(k, _)| k == name).map(|(_, v)| v.to_string_lossy().into_owned())
    }

    fn spec() -> WorkerSpec {
        WorkerSpec {
            run: "digits-42".into(),
            stage: "train".into(),
            task: "digits-42/train".into(),
            attempt: "digits-42/train.1".into(),
            command: "python train.py".into(),
            devices: vec!["GPU-a".into(), "GPU-b".into()],
            env: [
                ("RUNYARD_PARAM_LR".to_owned(), "0.1".to_owned()),
                ("RUNYARD_MATRIX_SEED".to_owned(), "7".to_owned()),
                ("MODE".to_owned(), "fast".to_owned()),
            ]
            .into(),
            ..WorkerSpec::default()
        }
    }

    #[test]
    fn stage_environment_has_all_contract_variables() {
        let space = Workspace::open(Path::new("/s"));
        let prepared = PreparedWorker {
            inputs: vec![("train-set".into(), "/s/work/inputs/train-set".into())],
            venv: Some("/cache/envs/k".into()),
            master_port: 4711,
            ..PreparedWorker::default()
        };
        let env = variables(&spec(), &space, &prepared, &NodeEnvContext::default()).expect("fine");
        for (name, value) in [
            ("RUNYARD_RUN", "digits-42"),
            ("RUNYARD_STAGE", "train"),
            ("RUNYARD_TASK", "digits-42/train"),
            ("RUNYARD_ATTEMPT", "digits-42/train.1"),
            ("RUNYARD_PARAM_LR", "0.1"),
            ("RUNYARD_MATRIX_SEED", "7"),
            ("RUNYARD_INPUT_TRAIN_SET", "/s/work/inputs/train-set"),
            ("RUNYARD_RESULTS", "/s/run/results"),
            ("RUNYARD_METRICS", "/s/run/metrics.jsonl"),
            ("RUNYARD_OUTPUT", "/s/run/output"),
            ("RUNYARD_SUMMARY", "/s/run/summary.md"),
            ("RUNYARD_CHECKPOINT_DIR", "/s/run/checkpoint"),
            ("CUDA_VISIBLE_DEVICES", "GPU-a,GPU-b"),
            ("RUNYARD_DEVICES", "GPU-a,GPU-b"),
            ("NODE_RANK", "0"),
            ("NNODES", "1"),
            ("NPROC_PER_NODE", "2"),
            ("MASTER_ADDR", "127.0.0.1"),
            ("MASTER_PORT", "4711"),
            ("MODE", "fast"),
            ("CI", "true"),
            ("TORCHINDUCTOR_ERROR_ON_CUSTOM_OP_ALIASING", "0"),
            ("PYTHONUNBUFFERED", "1"),
            ("VIRTUAL_ENV", "/cache/envs/k"),
        ] {
            assert_eq!(text(&env, name).as_deref(), Some(value), "{name}");
        }
        assert!(text(&env, "PATH").expect("a PATH").starts_with("/cache/envs/k/bin:"));
        let mut names: Vec<_> = env.iter().map(|(name, _)| name).collect();
        names.dedup();
        assert_eq!(names.len(), env.len(), "a variable is set twice");
    }

    #[test]
    fn gang_gets_rendezvous_variables_and_replica_gets_model_variables() {
        let space = Workspace::open(Path::new("/s"));
        let mut gang = spec();
        (gang.nnodes, gang.rank) = (2, 1);
        let (master_addr, own_addr) = ("10.0.0.7", "127.0.0.1");
        let here =
            NodeEnvContext { own_addr, master_addr, master_port: 99, ..NodeEnvContext::default() };
        let env = variables(&gang, &space, &PreparedWorker::default(), &here).expect("fine");
        assert_eq!(text(&env, "MASTER_ADDR").as_deref(), Some("10.0.0.7"));
        assert_eq!(text(&env, "MASTER_PORT").as_deref(), Some("99"));
        assert_eq!(text(&env, "NODE_RANK").as_deref(), Some("1"));
        let interface = host::interface_with_address(own_addr);
        assert!(interface.is_some());
        assert_eq!(text(&env, "GLOO_SOCKET_IFNAME"), interface);
        assert_eq!(text(&env, "NCCL_SOCKET_IFNAME"), interface.map(|name| format!("={name}")));
        let libraries = [("NCCL_SOCKET_IFNAME".to_owned(), "ib".to_owned())];
        let here = NodeEnvContext { library_variables: &libraries, ..here };
        let env = variables(&gang, &space, &PreparedWorker::default(), &here).expect("fine");
        assert_eq!(text(&env, "NCCL_SOCKET_IFNAME").as_deref(), Some("ib"), "the operator's");

        let mut served = spec();
        served.serve = Some(Serve {
            deployment: "digits".into(),
            revision: 3,
            replica: 1,
            model: "digits".into(),
            model_version: 4,
            model_root: "ab".into(),
            ..Serve::default()
        });
        let prepared = PreparedWorker {
            port: 8123,
            model: Some("/s/model".into()),
            ..PreparedWorker::default()
        };
        for (address, host) in [("127.0.0.1", "127.0.0.1"), ("10.0.0.8", "0.0.0.0")] {
            let here = NodeEnvContext { address, ..NodeEnvContext::default() };
            let env = variables(&served, &space, &prepared, &here).expect("fine");
            assert_eq!(text(&env, "HOST").as_deref(), Some(host));
            assert_eq!(text(&env, "PORT").as_deref(), Some("8123"));
            assert_eq!(text(&env, "RUNYARD_MODEL").as_deref(), Some("/s/model"));
            assert_eq!(text(&env, "RUNYARD_MODEL_VERSION").as_deref(), Some("4"));
            assert_eq!(text(&env, "RUNYARD_MODEL_DIGEST").as_deref(), Some("ab"));
            assert_eq!(text(&env, "RUNYARD_REPLICA").as_deref(), Some("1"));
        }
        served.image = "docker.io/library/busybox@sha256:00".into();
        if let Some(serve) = &mut served.serve {
            serve.port = 8000;
        }
        let here = NodeEnvContext {
            address: "127.0.0.1",
            is_container: true,
            ..NodeEnvContext::default()
        };
        let env = variables(&served, &space, &prepared, &here).expect("fine");
        let listen_vars = ["HOST", "PORT"].map(|name| text(&env, name));
        assert_eq!(
            listen_vars,
            [Some("0.0.0.0".into()), Some("8000".into())],
            "a network of its own"
        );
    }

    #[test]
    fn command_is_not_told_the_gpu_share_of_its_server() {
        use runyard_proto::agent::{EvaluationServer, GpuShare};

        let share_beside = |server_devices: Vec<String>| {
            let server = EvaluationServer {
                spec: Some(Box::new(WorkerSpec { devices: server_devices, ..Default::default() })),
                has_own_devices: true,
                ..Default::default()
            };
            let worker = WorkerSpec {
                devices: vec!["GPU-a".into()],
                gpu_share: Some(GpuShare { thousandths: 500, memory_bytes: 0 }),
                server: Some(Box::new(server)),
                ..spec()
            };
            let (space, node) = (Workspace::open(Path::new("/s")), NodeEnvContext::default());
            let env = variables(&worker, &space, &PreparedWorker::default(), &node).expect("fine");
            text(&env, "RUNYARD_GPU_SHARE")
        };
        assert_eq!(share_beside(Vec::new()).as_deref(), Some("0.5"));
        assert_eq!(share_beside(vec!["GPU-a".into()]), None);
    }

    #[test]
    fn activation_replaces_only_the_variables_of_the_host() {
        let names = ["HOST", "PORT", "CUDA_VISIBLE_DEVICES", "MASTER_ADDR", "RUNYARD_RUN", "MODE"];
        let served = WorkerSpec { serve: Some(Serve::default()), ..spec() };
        let libraries = [("TORCH_HOME".to_owned(), "/cache".to_owned())];
        let node = NodeEnvContext { library_variables: &libraries, ..NodeEnvContext::default() };
        let space = Workspace::open(Path::new("/s"));
        let before = variables(&served, &space, &PreparedWorker::default(), &node).expect("fine");

        let mut activation = Activation::default();
        for name in names.into_iter().chain(["TORCH_HOME", "CC"]) {
            activation.set(name, "conda");
        }
        let mut env = before.clone();
        activate(&activation, &mut env, &served, &[("TORCH_HOME".into(), "/cache".into())]);

        for name in names {
            assert_eq!(text(&env, name), text(&before, name), "{name}");
        }
        for name in ["TORCH_HOME", "CC"] {
            assert_eq!(text(&env, name).as_deref(), Some("conda"), "{name}");
        }
    }

    #[test]
    fn mlflow_server_waits_as_long_as_the_gateway_unless_the_stage_says_otherwise() {
        const NAME: &str = "MLFLOW_SCORING_SERVER_REQUEST_TIMEOUT";
        let timeout = |spec: &WorkerSpec| {
            let (space, node) = (Workspace::open(Path::new("/s")), NodeEnvContext::default());
            text(&variables(spec, &space, &PreparedWorker::default(), &node).expect("fine"), NAME)
        };

        let mut served = WorkerSpec { serve: Some(Serve::default()), ..spec() };
        assert_eq!(timeout(&served), None);
        served.command = "mlflow models serve --model-uri m".into();
        assert_eq!(timeout(&served).as_deref(), Some("300"));
        served.env.insert(NAME.into(), "7".into());
        assert_eq!(timeout(&served).as_deref(), Some("7"));
    }

    #[test]
    fn git_finds_only_the_repositories_that_the_stage_creates() {
        let home = tempfile::tempdir().expect("a folder");
        let space = Workspace::open(&home.path().join("agent/worker"));
        fs_err::create_dir_all(space.work_dir().join("src")).expect("made");
        let env = variables(&spec(), &space, &PreparedWorker::default(), &Default::default());

        let script = r#"git init -q "$0" && ! git rev-parse && ! git -C ../.. rev-parse &&
            git init -q && git -C src rev-parse"#;
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", script]).arg(home.path()).current_dir(space.work_dir());
        let output = shell.env_clear().envs(env.expect("fine")).output().expect("sh");
        assert!(output.status.success(), "{output:?}");
    }

    #[test]
    fn snapshot_sources_precede_stage_pythonpath() {
        let space = Workspace::open(Path::new("/s"));
        let sources = vec!["/s/work/src".into(), "/s/work".into()];
        let prepared = PreparedWorker { source_dirs: sources, ..PreparedWorker::default() };
        let path = |spec: &WorkerSpec| {
            let env = variables(spec, &space, &prepared, &NodeEnvContext::default()).expect("fine");
            text(&env, "PYTHONPATH")
        };
        let mut spec = spec();
        assert_eq!(path(&spec).as_deref(), Some("/s/work/src:/s/work"));
        spec.env.insert("PYTHONPATH".into(), "tools".into());
        assert_eq!(path(&spec).as_deref(), Some("/s/work/src:/s/work:tools"));
    }

    #[test]
    fn stage_cannot_set_reserved_runyard_variables() {
        let mut bad = spec();
        bad.env.insert("RUNYARD_RUN".into(), "x".into());
        let space = Workspace::open(Path::new("/s"));
        let fault = variables(&bad, &space, &PreparedWorker::default(), &NodeEnvContext::default());
        let fault = fault.expect_err("refused");
        assert!(fault.reason.contains("RUNYARD_RUN"), "{}", fault.reason);
    }
}
