//! Parses `ready:`, the check that a replica must pass before it counts as started.

use runyard_types::DurationMs;

use super::preset::PresetDefaults;
use super::{read_duration, reject_keys};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Protocol, Ready, ReadyCheck};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::stage::read_command_text;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const TIMEOUT_DEFAULT: DurationMs = DurationMs(5 * 60_000);
/// Maximum length of `log` and `service`, in bytes.
const LINE_BYTES_MAX: usize = 256;
/// The keys that each select a kind of check.
const CHECK_KEYS: [&str; 6] = ["path", "status", "service", "exec", "file", "log"];

const READY: MapShape = MapShape::new("`ready`", schema::deploy::Ready::KEYS);

/// The settings under `ready:`.
#[derive(Debug)]
pub(super) struct ReadinessSettings {
    pub(super) probe: Ready,
    /// A check that the agent performs instead of the request in `probe`.
    pub(super) check: Option<ReadyCheck>,
    /// The service that a gRPC health check names; empty if none is set.
    pub(super) health_service: String,
}

/// Parses `ready:`, which is an HTTP path or a map. Missing keys come from the preset, the defaults
/// for a known model server.
pub(super) fn read_ready(
    cx: &mut ReadContext<'_>,
    node: Option<&YamlNode>,
    protocol: Protocol,
    preset: Option<&PresetDefaults>,
) -> ReadinessSettings {
    let probe = Ready {
        path: preset.map_or("/", |preset| preset.ready_path).into(),
        within: preset.and_then(|preset| preset.ready_timeout).unwrap_or(TIMEOUT_DEFAULT),
        warm_up: None,
    };
    let mut settings = ReadinessSettings { probe, check: None, health_service: String::new() };

    let Some(node) = node else { return settings };
    if !matches!(node.value, YamlValue::Map(_)) {
        if protocol == Protocol::Http {
            settings.probe.path = read_url_path(cx, node).unwrap_or_default();
        } else {
            cx.error(Code::KeyOutOfPlace, &node.span, "a readiness path requires `protocol: http`");
            cx.help(
                "remove `ready`, or write a map with `exec`, `file`, `log` or, for gRPC, `service`",
            );
        }
        return settings;
    }

    let Some(fields) = cx.fields(node, &READY) else { return settings };
    if protocol != Protocol::Http {
        reject_keys(cx, fields, &["path", "status", "warm-up"], "without `protocol: http`");
    }
    if protocol != Protocol::Grpc {
        reject_keys(cx, fields, &["service"], "without `protocol: grpc`");
    }
    reject_several_checks(cx, fields);

    if let Some(path) = fields.get("path").and_then(|node| read_url_path(cx, node)) {
        settings.probe.path = path;
    }
    if fields.get("status").and_then(|node| cx.choice(node, "`status`", &[("any", ())])).is_some() {
        // Without a path, a probe accepts any response to `GET /` that is no server error.
        settings.probe.path.clear();
    }
    if let Some(timeout) = read_duration(cx, fields, "within") {
        settings.probe.within = timeout;
    }
    settings.probe.warm_up = fields.get("warm-up").and_then(|node| {
        let path = cx.workspace_path(node, "`warm-up`")?;
        cx.require_file(&path, &node.span);
        Some(path)
    });
    settings.health_service =
        fields.get("service").and_then(|node| read_line(cx, node, "`service`")).unwrap_or_default();
    settings.check = read_agent_check(cx, fields);
    settings
}

fn reject_several_checks(cx: &mut ReadContext<'_>, fields: MapFields<'_>) {
    let mut checks = CHECK_KEYS.iter().filter_map(|key| fields.entry(key));
    if let (Some(first), Some(second)) = (checks.next(), checks.next()) {
        let message = format!("`ready` cannot have both `{}` and `{}`", first.key, second.key);
        cx.error(Code::KeyOutOfPlace, &second.key_span, message);
        cx.help("keep one check; an `exec` command can test several conditions");
    }
}

/// Parses a check that the agent on the replica's node performs instead of a request.
fn read_agent_check(cx: &mut ReadContext<'_>, fields: MapFields<'_>) -> Option<ReadyCheck> {
    if let Some(node) = fields.get("exec") {
        read_command_text(cx, node, "`exec`").map(ReadyCheck::Exec)
    } else if let Some(node) = fields.get("file") {
        cx.workspace_path(node, "`file`").map(ReadyCheck::File)
    } else {
        read_line(cx, fields.get("log")?, "`log`").map(ReadyCheck::Log)
    }
}

/// Parses a short line of text.
fn read_line(cx: &mut ReadContext<'_>, node: &YamlNode, subject: &str) -> Option<String> {
    // A YAML block scalar ends with a line break.
    let text = cx.non_blank(node, subject)?.trim_end_matches('\n');
    if text.len() > LINE_BYTES_MAX || text.contains(['\n', '\r']) {
        let message = format!("{subject} must be one line of at most {LINE_BYTES_MAX} bytes");
        cx.error(Code::OutOfRange, &node.span, message);
        return None;
    }
    Some(text.to_owned())
}

/// Parses an HTTP request path, including any query string.
fn read_url_path(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.text(node, "`path`")?;
    let is_valid = text.starts_with('/')
        && text.len() <= 1_024
        && text.bytes().all(|b| b.is_ascii_graphic() && !b"#\"<>\\^`{|}".contains(&b));
    if is_valid {
        return Some(text.to_owned());
    }

    let message = format!("invalid request path `{}`", excerpt(text));
    cx.error(Code::OutOfRange, &node.span, message);
    cx.help("the path must begin with `/`, as in `/ready`");
    None
}
