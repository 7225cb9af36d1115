//! Expands `preset:` into the command, port and readiness probe of a well-known model server.

use runyard_types::DurationMs;

use super::extra_args::ExtraArgs;
use super::vllm_flags::VllmFlags;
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

/// The settings that a preset's command depends on.
#[derive(Debug)]
pub(super) struct PresetSettings<'a> {
    /// The `model` that gateways send.
    pub(super) name: &'a str,
    pub(super) stage: &'a Stage,
    pub(super) protocol: Protocol,
    /// The deployment's `gateway.timeout`.
    pub(super) request_timeout: Option<DurationMs>,
    pub(super) extra_args: &'a ExtraArgs,
}

/// Parses `preset:`.
pub(super) fn read_preset(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    settings: &PresetSettings<'_>,
) -> Option<PresetDefaults> {
    const SERVERS: &[(&str, ModelServer)] = &[
        ("vllm", ModelServer::Vllm),
        ("mlflow", ModelServer::Mlflow),
        ("triton", ModelServer::Triton),
    ];

    let extra_args = settings.extra_args;
    let mut defaults = match (cx.choice(node, "`preset`", SERVERS)?, settings.protocol) {
        (ModelServer::Vllm, Protocol::Http) => vllm(settings),
        (ModelServer::Mlflow, Protocol::Http) => mlflow(settings),
        (ModelServer::Triton, Protocol::Http) => triton(extra_args, "http", "grpc", 8_000),
        (ModelServer::Triton, Protocol::Grpc) => triton(extra_args, "grpc", "http", 8_001),
        (_, Protocol::Grpc | Protocol::None) => {
            cx.error(
                Code::KeyOutOfPlace,
                &node.span,
                "this preset does not support the deployment's `protocol`",
            );
            cx.help("every preset serves `http`, and `triton` also `grpc`; remove `protocol`, or replace `preset` \
                 with `run`");
            return None;
        }
    };

    extra_args.append_to(&mut defaults.command);
    Some(defaults)
}

fn vllm(settings: &PresetSettings<'_>) -> PresetDefaults {
    let PresetSettings { name, stage, extra_args, .. } = settings;
    let flags = VllmFlags::new(extra_args).defaults(name, stage);
    let command = format!(r#"vllm serve "$RUNYARD_MODEL" --host "$HOST" --port "$PORT"{flags}"#);

    PresetDefaults {
        command,
        port: 8_000,
        ready_path: "/health",
        ready_timeout: Some(VLLM_READY_TIMEOUT),
    }
}

fn mlflow(settings: &PresetSettings<'_>) -> PresetDefaults {
    let mut command = "mlflow models serve --model-uri \"$RUNYARD_MODEL\" --env-manager local \
                       --host \"$HOST\" --port \"$PORT\""
        .to_owned();

    let has_own_timeout = settings.extra_args.has("--timeout")
        || settings.stage.env.contains_key("MLFLOW_SCORING_SERVER_REQUEST_TIMEOUT");
    // Without `gateway.timeout`, the agent passes the gateway's default in that variable.
    if let Some(timeout) = settings.request_timeout.filter(|_| !has_own_timeout) {
        command += &format!(" --timeout {}", timeout.get().div_ceil(1_000));
    }

    PresetDefaults { command, port: 5_000, ready_path: "/ping", ready_timeout: None }
}

/// Enables only one protocol's endpoint. The others have fixed ports, which would collide when two
/// replicas share a host's network.
fn triton(
    extra_args: &ExtraArgs,
    enabled_protocol: &str,
    disabled_protocol: &str,
    port: u16,
) -> PresetDefaults {
    let mut command = format!(
        "tritonserver --model-repository=\"$RUNYARD_MODEL\" --{enabled_protocol}-address=\"$HOST\" \
         --{enabled_protocol}-port=\"$PORT\" --allow-{disabled_protocol}=false"
    );
    if !extra_args.has("--allow-metrics") && !extra_args.has("--metrics-port") {
        command += " --allow-metrics=false";
    }

    PresetDefaults { command, port, ready_path: "/v2/health/ready", ready_timeout: None }
}
