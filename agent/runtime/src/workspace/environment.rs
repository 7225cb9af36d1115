//! Builds a stage's environment variables, as documented in docs/guide/pipeline.md.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use super::Workspace;

/// Two names map to the same variable, or a stage sets a reserved variable.
#[derive(Debug, thiserror::Error)]
pub enum EnvError {
    /// Two names are equal after conversion to upper case with underscores.
    #[error("the {kind} `{first}` and `{second}` would both be ${variable}: rename one")]
    Collision {
        /// The kind of name: parameters, inputs or matrix axes.
        kind: &'static str,
        /// The first name.
        first: String,
        /// The second name.
        second: String,
        /// The variable that both names map to.
        variable: String,
    },
    /// The stage's `env` sets a variable that is reserved for Runyard.
    #[error("`env` sets {variable}, which Runyard sets itself: use another name")]
    Reserved {
        /// The variable's name.
        variable: String,
    },
}

/// A worker's position in a gang, for distributed training.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GangEnv {
    /// This node's rank, starting at 0.
    pub node_rank: u32,
    /// The number of nodes.
    pub nodes: u32,
    /// The address of worker 0.
    pub master_addr: String,
    /// The port chosen by worker 0's agent.
    pub master_port: u16,
    /// The number of processes (devices) on each node.
    pub processes_per_node: u32,
    /// The network interface of the gang's network, for NCCL and gloo.
    pub interface: Option<String>,
    /// This process's rank on its node, if there is one process per device.
    pub local_rank: Option<u32>,
}

/// The inputs from which a stage's environment is built.
#[derive(Debug, Clone, Default)]
pub struct StageEnv<'a> {
    /// The run's name, such as `digits-42`.
    pub run: &'a str,
    /// The stage's name, such as `train`.
    pub stage: &'a str,
    /// The task's name, such as `digits-42/train[3]`.
    pub task: &'a str,
    /// The attempt's name, such as `digits-42/train[3].2`.
    pub attempt: &'a str,
    /// Parameters as (name, value).
    pub params: Vec<(String, String)>,
    /// Matrix axes as (name, value).
    pub matrix: Vec<(String, String)>,
    /// Inputs as (name, absolute path).
    pub inputs: Vec<(String, PathBuf)>,
    /// The UUIDs of the visible devices. An empty list hides all devices.
    pub devices: Vec<String>,
    /// The Python environment, which is put first on `PATH`.
    pub venv: Option<&'a Path>,
    /// The worker's position in its gang, if any.
    pub gang: Option<GangEnv>,
    /// The fencing token of an `exclusive` stage, which external systems can check.
    pub fencing_token: Option<u64>,
    /// The checkpoint directory, if the pipeline specifies one.
    pub checkpoint: Option<PathBuf>,
    /// The stage's own `env`.
    pub declared_variables: Vec<(String, String)>,
    /// Variables passed on from the host. See [`host_environment`].
    pub host_variables: &'a [(OsString, OsString)],
    /// The `TMPDIR` of a stage that has no private `/tmp`.
    pub tmpdir: Option<&'a Path>,
}

impl Workspace {
    /// Returns the environment of a stage that runs in this workspace, sorted by name.
    pub fn stage_env(&self, stage: &StageEnv<'_>) -> Result<Vec<(OsString, OsString)>, EnvError> {
        let mut env: BTreeMap<OsString, OsString> = stage.host_variables.iter().cloned().collect();
        let mut set = |name: &str, value: OsString| env.insert(name.into(), value);

        set("CI", "true".into());
        // Wherever `CI` is set, `torch.compile` would turn this warning into an error.
        set("TORCHINDUCTOR_ERROR_ON_CUSTOM_OP_ALIASING", "0".into());
        set("GIT_CEILING_DIRECTORIES", git_ceiling(&self.work_dir()));
        set("RUNYARD_RUN", stage.run.into());
        set("RUNYARD_STAGE", stage.stage.into());
        set("RUNYARD_TASK", stage.task.into());
        set("RUNYARD_ATTEMPT", stage.attempt.into());
        set("RUNYARD_RESULTS", self.results_dir().into());
        set("RUNYARD_METRICS", self.metrics_file().into());
        set("RUNYARD_OUTPUT", self.output_file().into());
        set("RUNYARD_SUMMARY", self.summary_file().into());
        set("RUNYARD_HEARTBEAT", self.heartbeat_file().into());
        let checkpoint = stage.checkpoint.clone().unwrap_or_else(|| self.checkpoint_dir());
        set("RUNYARD_CHECKPOINT_DIR", checkpoint.into());
        set("CUDA_VISIBLE_DEVICES", stage.devices.join(",").into());

        if let Some(tmpdir) = stage.tmpdir {
            set("TMPDIR", tmpdir.into());
        }
        if let Some(token) = stage.fencing_token {
            set("RUNYARD_FENCING_TOKEN", token.to_string().into());
        }
        for (name, value) in stage.gang.iter().flat_map(GangEnv::variables) {
            // An interface that the operator has set for NCCL on the host wins over ours.
            if name != NCCL_INTERFACE
                || stage.host_variables.iter().all(|(host_name, _)| host_name != name)
            {
                set(name, value.into());
            }
        }

        for (name, value) in prefixed_variables("parameters", "RUNYARD_PARAM_", &stage.params)? {
            set(&name, value.into());
        }
        for (name, value) in prefixed_variables("matrix axes", "RUNYARD_MATRIX_", &stage.matrix)? {
            set(&name, value.into());
        }
        for (name, value) in prefixed_variables("inputs", "RUNYARD_INPUT_", &stage.inputs)? {
            set(&name, value.into());
        }
        for (name, value) in &stage.declared_variables {
            if name.starts_with("RUNYARD_") {
                return Err(EnvError::Reserved { variable: name.clone() });
            }
            set(name, value.into());
        }

        if let Some(venv) = stage.venv {
            let path = env.get(std::ffi::OsStr::new("PATH")).cloned();
            let path = path.unwrap_or_else(|| DEFAULT_PATH.into());
            let mut search_path: OsString = venv.join("bin").into();
            search_path.push(":");
            search_path.push(path);
            env.insert("PATH".into(), search_path);
            env.insert("VIRTUAL_ENV".into(), venv.into());
        }
        env.entry("PATH".into()).or_insert_with(|| DEFAULT_PATH.into());
        Ok(env.into_iter().collect())
    }
}

/// Returns the `GIT_CEILING_DIRECTORIES` that keep git from finding a repository above `dir`. It
/// lists every ancestor, because a process may run git elsewhere in the agent's directory.
pub(crate) fn git_ceiling(dir: &Path) -> OsString {
    let ancestors = Vec::from_iter(dir.ancestors().skip(1).map(Path::as_os_str));
    ancestors.join(std::ffi::OsStr::new(":"))
}

const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";
const NCCL_INTERFACE: &str = "NCCL_SOCKET_IFNAME";

impl GangEnv {
    fn variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = vec![
            ("NODE_RANK", self.node_rank.to_string()),
            ("NNODES", self.nodes.to_string()),
            ("MASTER_ADDR", self.master_addr.clone()),
            ("MASTER_PORT", self.master_port.to_string()),
            ("NPROC_PER_NODE", self.processes_per_node.to_string()),
        ];

        if let Some(interface) = &self.interface {
            // Without the `=`, NCCL takes the name as a prefix, and `eth1` also selects `eth10`.
            variables.push((NCCL_INTERFACE, format!("={interface}")));
            variables.push(("GLOO_SOCKET_IFNAME", interface.clone()));
        }
        if let Some(local_rank) = self.local_rank {
            let rank = self.node_rank * self.processes_per_node + local_rank;
            variables.push(("LOCAL_RANK", local_rank.to_string()));
            variables.push(("RANK", rank.to_string()));
            variables.push(("WORLD_SIZE", (self.nodes * self.processes_per_node).to_string()));
        }
        variables
    }
}

/// Converts a name for use in a variable name: upper case, with `_` for anything but ASCII letters
/// and digits.
pub fn variable_name(name: &str) -> String {
    let convert = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    name.chars().map(convert).collect()
}

fn prefixed_variables<V: Clone>(
    kind: &'static str,
    prefix: &str,
    pairs: &[(String, V)],
) -> Result<Vec<(String, V)>, EnvError> {
    let mut name_by_variable: BTreeMap<String, &str> = BTreeMap::new();
    let mut variables = Vec::new();
    for (name, value) in pairs {
        let variable = format!("{prefix}{}", variable_name(name));
        if let Some(first) = name_by_variable.insert(variable.clone(), name) {
            let (first, second) = (first.to_string(), name.clone());
            return Err(EnvError::Collision { kind, first, second, variable });
        }
        variables.push((variable, value.clone()));
    }
    Ok(variables)
}

/// Returns the agent's variables that stages inherit: paths and network settings, but nothing that
/// may be a credential. Read once, because they never change.
pub fn host_environment() -> &'static [(OsString, OsString)] {
    static HOST_ENVIRONMENT: LazyLock<Vec<(OsString, OsString)>> =
        LazyLock::new(read_host_environment);
    &HOST_ENVIRONMENT
}

fn read_host_environment() -> Vec<(OsString, OsString)> {
    const INHERITED: &[&str] = &[
        "PATH",
        "HOME",
        "USER",
        "LOGNAME",
        "SHELL",
        "LANG",
        "LC_ALL",
        "TZ",
        "LD_LIBRARY_PATH",
        "LIBRARY_PATH",
        "CPATH",
        "C_INCLUDE_PATH",
        "CPLUS_INCLUDE_PATH",
        "CUDA_HOME",
        "CUDA_PATH",
        "JAVA_HOME",
        "SSL_CERT_FILE",
        "SSL_CERT_DIR",
        "REQUESTS_CA_BUNDLE",
        "CURL_CA_BUNDLE",
        "GIT_SSL_CAINFO",
        "NODE_EXTRA_CA_CERTS",
        "http_proxy",
        "https_proxy",
        "no_proxy",
        "HTTP_PROXY",
        "HTTPS_PROXY",
        "NO_PROXY",
        "HF_HOME",
    ];

    let inherited =
        INHERITED.iter().filter_map(|name| Some((OsString::from(*name), std::env::var_os(name)?)));
    // The host decides where packages come from, for a stage's own `pip` as well as for its
    // environment build.
    let pip = std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("PIP_"));
    inherited.chain(pip).chain(crate::host_cas::uv_variables()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(env: &[(OsString, OsString)], key: &str) -> Option<String> {
        env.iter().find(|(k, _)| k == key).map(|(_, v)| v.to_string_lossy().into_owned())
    }

    #[test]
    fn stage_env_has_contract_variables_and_stage_additions() {
        let space = Workspace::open(Path::new("/w"));
        let host = [("PATH".into(), "/bin".into())];
        let from = StageEnv {
            run: "digits-42",
            params: vec![("learning-rate".into(), "0.1".into())],
            inputs: vec![("model".into(), "/w/work/m".into())],
            venv: Some(Path::new("/v")),
            host_variables: &host,
            gang: Some(GangEnv {
                node_rank: 1,
                nodes: 2,
                processes_per_node: 4,
                local_rank: Some(3),
                ..GangEnv::default()
            }),
            declared_variables: vec![("A".into(), "b".into())],
            ..StageEnv::default()
        };
        let env = space.stage_env(&from).expect("an environment");
        let get = |k| text(&env, k);
        assert_eq!(get("RUNYARD_PARAM_LEARNING_RATE").as_deref(), Some("0.1"));
        assert_eq!(get("RUNYARD_INPUT_MODEL").as_deref(), Some("/w/work/m"));
        assert_eq!(get("PATH").as_deref(), Some("/v/bin:/bin"));
        assert_eq!(get("CUDA_VISIBLE_DEVICES").as_deref(), Some(""));
        assert_eq!((get("RANK").as_deref(), get("WORLD_SIZE").as_deref()), (Some("7"), Some("8")));
        assert_eq!(get("A").as_deref(), Some("b"));
    }

    #[test]
    fn collisions_and_reserved_names_are_refused() {
        let space = Workspace::open(Path::new("/w"));
        let params = vec![("a-b".to_string(), String::new()), ("a.b".to_string(), String::new())];
        let error =
            space.stage_env(&StageEnv { params, ..StageEnv::default() }).expect_err("collide");
        assert!(
            error.to_string().contains("`a-b` and `a.b` would both be $RUNYARD_PARAM_A_B"),
            "{error}"
        );
        let declared = vec![("RUNYARD_RUN".to_string(), String::new())];
        let error = space
            .stage_env(&StageEnv { declared_variables: declared, ..StageEnv::default() })
            .expect_err("reserved");
        assert!(error.to_string().contains("RUNYARD_RUN"), "{error}");
    }
}
