//! Expands `preset:` into the command, port and readiness probe of a well-known model server.

use runyard_types::{DeploymentName, DurationMs};

use crate::codes::Code;
use crate::model::{Protocol, Stage};
use crate::read::context::ReadContext;
use crate::yaml::YamlNode;

/// vLLM loads and compiles a large model for longer than the default timeout.
const VLLM_READY_TIMEOUT: DurationMs = DurationMs(20 * 60_000);

#[derive(Debug, Clone, Copy)]
enum ModelServer {
    Vllm,
    Mlflow,
    Triton,
}

/// The defaults that a preset gives to the keys of `deploy:`.
#[derive(Debug)]
pub(super) struct PresetDefaults {
    pub(super) command: String,
    /// The server's own default, so that a custom `run` in a container needs no port flag.
    pub(super) port: u16,
    pub(super) ready_path: &'static str,
    pub(super) ready_timeout: Option<DurationMs>,
}

/// Parses `preset:`.
pub(super) fn read_preset(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    protocol: Protocol,
    name: &DeploymentName,
    stage: &Stage,
) -> Option<PresetDefaults> {
    const SERVERS: &[(&str, ModelServer)] = &[
        ("vllm", ModelServer::Vllm),
        ("mlflow", ModelServer::Mlflow),
        ("triton", ModelServer::Triton),
    ];

    match (cx.choice(node, "`preset`", SERVERS)?, protocol) {
        (ModelServer::Vllm, Protocol::Http) => Some(vllm(name, stage)),
        (ModelServer::Mlflow, Protocol::Http) => Some(mlflow()),
        (ModelServer::Triton, Protocol::Http) => Some(triton("http", "grpc", 8_000)),
        (ModelServer::Triton, Protocol::Grpc) => Some(triton("grpc", "http", 8_001)),
        (_, Protocol::Grpc | Protocol::None) => {
            cx.error(
                Code::KeyOutOfPlace,
                &node.span,
                "this preset does not support the deployment's `protocol`",
            );
            cx.help("every preset serves `http`, and `triton` also `grpc`; remove `protocol`, or replace `preset` \
                 with `run`");
            None
        }
    }
}

fn vllm(name: &DeploymentName, stage: &Stage) -> PresetDefaults {
    // A deployment's name has no character that is special to a shell.
    let mut command = format!(
        r#"vllm serve "$RUNYARD_MODEL" --host "$HOST" --port "$PORT" --served-model-name {name}"#
    );
    let gpus = stage.resources.gpu.count;
    if gpus > 1 {
        command += &format!(" --tensor-parallel-size {gpus}");
    }

    PresetDefaults {
        command,
        port: 8_000,
        ready_path: "/health",
        ready_timeout: Some(VLLM_READY_TIMEOUT),
    }
}

fn mlflow() -> PresetDefaults {
    let command = "mlflow models serve --model-uri \"$RUNYARD_MODEL\" --env-manager local \
               --host \"$HOST\" --port \"$PORT\"";
    PresetDefaults {
        command: command.into(),
        port: 5_000,
        ready_path: "/ping",
        ready_timeout: None,
    }
}

/// Enables only one protocol's endpoint. The others have fixed ports, which would collide when two
/// replicas share a host's network.
fn triton(enabled_protocol: &str, disabled_protocol: &str, port: u16) -> PresetDefaults {
    let command = format!(
        "tritonserver --model-repository=\"$RUNYARD_MODEL\" --{enabled_protocol}-address=\"$HOST\" \
         --{enabled_protocol}-port=\"$PORT\" --allow-{disabled_protocol}=false --allow-metrics=false"
    );
    PresetDefaults { command, port, ready_path: "/v2/health/ready", ready_timeout: None }
}
