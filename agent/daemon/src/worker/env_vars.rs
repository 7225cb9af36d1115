//! Builds a worker's environment variables and command line from its spec.

use std::borrow::Cow;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use runyard_proto::agent::{Serve, WorkerSpec};
use runyard_runtime::environment::private_cache_variables;
use runyard_runtime::workspace::{GangEnv, StageEnv, Workspace, host_environment};

use super::cache_scope::is_scoped;
use super::prepare::PreparedWorker;
use crate::fault::WorkerFailure;
use crate::host;

/// Prefixes of the variables that the coordinator sets as part of the stage contract, as opposed to
/// the stage's own `env`.
const GIVEN: [&str; 2] = ["RUNYARD_PARAM_", "RUNYARD_MATRIX_"];

/// The properties of the node that the variables depend on.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeEnvContext<'a> {
    pub(super) private_tmp: bool,
    /// Whether the stage runs in a container, with the image's binaries and directories instead of
    /// the host's.
    pub(super) container: bool,
    /// The name and home of the stage user, if it is not the agent's own.
    pub(super) user: Option<(&'a str, &'a Path)>,
    /// The address at which other nodes reach this one.
    pub(super) address: &'a str,
    /// The address at which the other workers of the gang reach this node.
    pub(super) own_addr: &'a str,
    pub(super) master_addr: &'a str,
    pub(super) master_port: u16,
}

/// Returns a worker's environment, sorted by name.
pub(super) fn variables(
    spec: &WorkerSpec,
    space: &Workspace,
    prepared: &PreparedWorker,
    here: &NodeEnvContext<'_>,
) -> Result<Vec<(OsString, OsString)>, WorkerFailure> {
    let is_given = |name: &str| GIVEN.iter().any(|prefix| name.starts_with(prefix));
    let (given, own): (Vec<_>, Vec<_>) =
        spec.env.iter().map(|(k, v)| (k.clone(), v.clone())).partition(|(k, _)| is_given(k));
    let own = prepend_python_path(own, &prepared.sources)?;
    let mut of_host = match here.user {
        _ if here.container => Cow::Owned(network_environment()),
        Some((name, home)) => Cow::Owned(user_environment(name, home)),
        None => Cow::Borrowed(host_environment()),
    };
    if is_scoped(spec) {
        // Later entries replace earlier ones of the same name.
        of_host.to_mut().extend(private_cache_variables(&space.home()));
    }
    let from = StageEnv {
        run: &spec.run,
        stage: &spec.stage,
        task: &spec.task,
        attempt: &spec.attempt,
        inputs: prepared.inputs.clone(),
        devices: spec.devices.clone(),
        venv: prepared.venv.as_deref(),
        gang: Some(gang(spec, prepared, here)),
        fencing_token: Some(spec.fencing_token).filter(|token| *token > 0),
        own,
        host: &of_host,
        private_tmp: here.private_tmp,
        checkpoint: spec.checkpoints.as_ref().map(|rule| space.work().join(&rule.path)),
        ..StageEnv::default()
    };
    let mut env =
        space.stage_env(&from).map_err(|error| WorkerFailure::failure(error.to_string()))?;
    let has = |env: &[(OsString, OsString)], name: &str| env.iter().any(|(k, _)| k == name);
    let mut add = |name: &str, value: OsString| env.push((name.into(), value));
    for (name, value) in given {
        add(&name, value.into());
    }
    if !spec.devices.is_empty() {
        // Mirrors `CUDA_VISIBLE_DEVICES`, for code that must also run on simulated devices.
        add("RUNYARD_DEVICES", spec.devices.join(",").into());
    }
    if let Some(serve) = &spec.serve {
        let ports = (fixed_container_port(spec), prepared.port);
        for (name, value) in replica(serve, prepared.model.as_deref(), ports, here) {
            add(name, value);
        }
    }
    if here.container && !spec.env.contains_key("PATH") {
        // Use the image's `PATH`.
        env.retain(|(name, _)| name != "PATH");
    }
    if !has(&env, "PYTHONUNBUFFERED") {
        env.push(("PYTHONUNBUFFERED".into(), "1".into()));
    }
    env.sort();
    Ok(env)
}

/// Returns the host's environment with the user-specific variables replaced or removed.
fn user_environment(name: &str, home: &Path) -> Vec<(OsString, OsString)> {
    const OWN: [&str; 4] = ["HOME", "USER", "LOGNAME", "HF_HOME"];
    let others = host_environment().iter().filter(|(known, _)| !OWN.iter().any(|own| known == own));
    let own = [("HOME", home.into()), ("USER", name.into()), ("LOGNAME", name.into())];
    let own = own.map(|(name, value): (_, OsString)| (name.into(), value));
    others.cloned().chain(own).collect()
}

/// Returns the host variables that also apply in a container: time zone, proxies and package
/// indexes, but no paths.
fn network_environment() -> Vec<(OsString, OsString)> {
    const NAMES: [&str; 7] = [
        "TZ",
        "HTTP_PROXY",
        "HTTPS_PROXY",
        "NO_PROXY",
        "PIP_INDEX_URL",
        "PIP_EXTRA_INDEX_URL",
        "PIP_TRUSTED_HOST",
    ];
    let holds = |name: &OsString| NAMES.iter().any(|known| name.eq_ignore_ascii_case(known));
    host_environment().iter().filter(|(name, _)| holds(name)).cloned().collect()
}

/// Prepends the code's own package directories to the stage's `PYTHONPATH`.
fn prepend_python_path(
    mut own: Vec<(String, String)>,
    sources: &[PathBuf],
) -> Result<Vec<(String, String)>, WorkerFailure> {
    const PYTHONPATH: &str = "PYTHONPATH";
    if sources.is_empty() {
        return Ok(own);
    }
    let at = own.iter().position(|(name, _)| name == PYTHONPATH);
    let named = at.map(|at| own.swap_remove(at).1).filter(|text| !text.is_empty());
    let all = sources.iter().cloned().chain(named.iter().flat_map(std::env::split_paths));
    let joined = std::env::join_paths(all).map_err(|error| {
        WorkerFailure::error(format!("cannot add the agent's directory to PYTHONPATH: {error}"))
    })?;
    own.push((PYTHONPATH.to_owned(), joined.to_string_lossy().into_owned()));
    Ok(own)
}

fn gang(spec: &WorkerSpec, prepared: &PreparedWorker, here: &NodeEnvContext<'_>) -> GangEnv {
    let alone = spec.nnodes <= 1;
    GangEnv {
        node_rank: spec.rank,
        nodes: spec.nnodes.max(1),
        master_addr: if alone { "127.0.0.1".into() } else { here.master_addr.to_owned() },
        master_port: if alone { prepared.port } else { here.master_port },
        processes_per_node: processes(spec),
        interface: if alone { None } else { host::interface_with_address(here.own_addr) },
        // The `RANKS` script sets it for each process.
        local_rank: None,
    }
}

/// Returns the number of processes for the worker's command: one per device, and at least one.
pub(super) fn processes(spec: &WorkerSpec) -> u32 {
    u32::try_from(spec.devices.len()).unwrap_or(u32::MAX).max(1)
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
    let serve = spec.serve.as_ref().filter(|_| !spec.image.is_empty())?;
    u16::try_from(serve.port).ok().filter(|port| *port > 0)
}

fn replica(
    serve: &Serve,
    model: Option<&Path>,
    (fixed_container_port, port): (Option<u16>, u16),
    here: &NodeEnvContext<'_>,
) -> Vec<(&'static str, OsString)> {
    let (host, port) = match fixed_container_port {
        Some(own) => (Ipv4Addr::UNSPECIFIED, own),
        None => (server_bind_address(here.address), port),
    };
    let mut all: Vec<(&'static str, OsString)> = vec![
        ("HOST", host.to_string().into()),
        ("PORT", port.to_string().into()),
        ("RUNYARD_REPLICA", serve.replica.to_string().into()),
        ("RUNYARD_MODEL_NAME", serve.model.clone().into()),
        ("RUNYARD_MODEL_VERSION", serve.model_version.to_string().into()),
        ("RUNYARD_MODEL_DIGEST", serve.model_root.clone().into()),
    ];
    if let Some(model) = model {
        all.push(("RUNYARD_MODEL", model.into()));
    }
    all
}

/// A shell script that starts one process per device and exits as soon as one fails. The processes
/// share the worker's stdout and stderr. The shim kills any that remain when the script exits.
const RANKS: &str = r#"
n=$NPROC_PER_NODE
p=${TMPDIR:-/tmp}/.runyard-ranks-$$
mkfifo "$p" || exit 1
exec 9<>"$p"
rm -f "$p"
i=0
while [ "$i" -lt "$n" ]; do
  (
    LOCAL_RANK=$i RANK=$((NODE_RANK * n + i)) WORLD_SIZE=$((NNODES * n)) /bin/sh -c "$1" 9>&-
    echo "$?" >&9
  ) &
  i=$((i + 1))
done
while [ "$i" -gt 0 ]; do
  read -r status <&9 || exit 1
  [ "$status" = 0 ] || exit "$status"
  i=$((i - 1))
done
"#;

/// Returns the worker's command and arguments.
pub(super) fn argv(spec: &WorkerSpec) -> Vec<OsString> {
    if !spec.argv.is_empty() && !spec.per_gpu {
        return spec.argv.iter().map(OsString::from).collect();
    }
    let sh = |script: &str| vec!["/bin/sh".into(), "-c".into(), OsString::from(script)];
    if !spec.per_gpu {
        return sh(&spec.command);
    }
    let mut argv = sh(RANKS);
    argv.push("runyard-ranks".into());
    if spec.argv.is_empty() {
        argv.push(OsString::from(&spec.command));
    } else {
        argv.push(spec.argv.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ").into());
    }
    argv
}

/// Splits a command that can run without a shell: its first word is a path, and it has no
/// characters that are special to any shell. Returns an empty list if a shell is needed.
pub(super) fn direct(spec: &WorkerSpec) -> Vec<OsString> {
    if !spec.argv.is_empty() || spec.per_gpu {
        return Vec::new();
    }
    let plain = |c: char| c.is_ascii_alphanumeric() || " /._-+:@%,=".contains(c);
    let words: Vec<&str> = spec.command.split(' ').filter(|word| !word.is_empty()).collect();
    // A word without `/` may be a shell builtin, and a word with `=` is an assignment.
    let is_path = words.first().is_some_and(|word| word.contains('/') && !word.contains('='));
    match is_path && spec.command.chars().all(plain) {
        true => words.into_iter().map(OsString::from).collect(),
        false => Vec::new(),
    }
}

/// Quotes a word for the shell.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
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
            port: 4711,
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
        assert_eq!(text(&env, "NCCL_SOCKET_IFNAME"), interface);
        assert_eq!(text(&env, "GLOO_SOCKET_IFNAME"), interface);

        let mut served = spec();
        served.serve = Some(Serve {
            deployment: "digits".into(),
            revision: 3,
            replica: 1,
            model: "digits".into(),
            model_version: 4,
            model_root: "ab".into(),
            port: 0,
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
        let here =
            NodeEnvContext { address: "127.0.0.1", container: true, ..NodeEnvContext::default() };
        let env = variables(&served, &space, &prepared, &here).expect("fine");
        let told = ["HOST", "PORT"].map(|name| text(&env, name));
        assert_eq!(told, [Some("0.0.0.0".into()), Some("8000".into())], "a network of its own");
    }

    #[test]
    fn snapshot_sources_precede_stage_pythonpath() {
        let space = Workspace::open(Path::new("/s"));
        let sources = vec!["/s/work/src".into(), "/s/work".into()];
        let prepared = PreparedWorker { sources, ..PreparedWorker::default() };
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

    #[test]
    fn worker_argv_wraps_command_in_shell_or_per_gpu_launcher() {
        let mut one = spec();
        assert_eq!(argv(&one), ["/bin/sh", "-c", "python train.py"]);
        one.argv = vec!["a b".into(), "c'd".into()];
        assert_eq!(argv(&one), ["a b", "c'd"]);
        one.per_gpu = true;
        assert_eq!(argv(&one).last().expect("a command"), r"'a b' 'c'\''d'");
    }

    #[test]
    fn shell_is_skipped_only_for_commands_without_shell_semantics() {
        let words = |command: &str| {
            let words = direct(&WorkerSpec { command: command.into(), ..WorkerSpec::default() });
            words.iter().map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>()
        };
        assert_eq!(words("/bin/true"), ["/bin/true"]);
        assert_eq!(words("  ./train.py  --lr=0.1 a,b "), ["./train.py", "--lr=0.1", "a,b"]);
        for shells in [
            "",
            "true",
            "python3 train.py",
            "/bin/echo $HOME",
            "/bin/echo *",
            "/bin/echo a;b",
            "/bin/a | /bin/b",
            "/bin/echo 'a b'",
            "/bin/echo \"a\"",
            "/bin/echo ~/x",
            "/bin/sleep 1 &",
            "/bin/a > x",
            "A=/b /bin/true",
            "/bin/true\n/bin/false",
            "/bin/echo \\a",
            "/bin/echo {a,b}",
            "/bin/echo a #b",
            "/bin/echo `a`",
            "/bin/echo !a",
            "/bin/echo ä",
            "/bin/echo\ta",
        ] {
            assert_eq!(words(shells), [""; 0], "{shells:?}");
        }
        let own = WorkerSpec { argv: vec!["/bin/true".into()], ..WorkerSpec::default() };
        assert!(direct(&own).is_empty());
        let ranks = WorkerSpec { command: "/bin/true".into(), per_gpu: true, ..own };
        assert!(direct(&ranks).is_empty());
    }

    fn ranks(command: &str) -> (Option<i32>, String) {
        let dir = tempfile::tempdir().expect("a folder");
        let spec = WorkerSpec { per_gpu: true, command: command.into(), ..spec() };
        let argv = argv(&spec);
        // Write to a file, since a pipe would reach EOF only when the last rank exits.
        let path = dir.path().join("out");
        let file = fs_err::File::create(&path).expect("made").into_parts().0;
        let status = std::process::Command::new(&argv[0])
            .args(&argv[1..])
            .env("TMPDIR", dir.path())
            .envs([("NPROC_PER_NODE", "3"), ("NODE_RANK", "1"), ("NNODES", "2")])
            .stdout(file)
            .status()
            .expect("ran");
        let text = fs_err::read_to_string(&path).expect("read");
        let mut lines: Vec<&str> = text.lines().collect();
        lines.sort_unstable();
        (status.code(), lines.join(" "))
    }

    #[test]
    fn each_rank_runs_and_the_first_failure_ends_all() {
        let (code, lines) = ranks("echo $LOCAL_RANK:$RANK/$WORLD_SIZE");
        assert_eq!((code, lines.as_str()), (Some(0), "0:3/6 1:4/6 2:5/6"));
        // The other ranks hang until the output has been read and the directory removed, or print
        // "hung" after 30 s. In a real worker, the shim kills them as soon as the first one fails.
        let (code, lines) = ranks(
            "[ $LOCAL_RANK = 1 ] && exit 7; n=0; while [ $n -lt 300 ]; do \
             [ -e $TMPDIR ] || exit; sleep 0.1; n=$((n+1)); done; echo hung",
        );
        assert_eq!((code, lines.as_str()), (Some(7), ""), "it waited for ranks that hang");
    }
}
