//! Parses `gateway:`: a deployment's host names, timeouts and overload limits.

use runyard_types::TrafficSettings;

use super::{read_duration, reject_keys};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::read::context::{MapShape, ReadContext};
use crate::schema;
use crate::yaml::YamlNode;

/// The upper bound of every setting that counts concurrent requests.
pub(super) const REQUESTS_MAX: u32 = 100_000;
const HOSTS_MAX: usize = 16;

const GATEWAY: MapShape = MapShape::new("`gateway`", schema::deploy::Gateway::KEYS);

/// Parses `gateway:`.
pub(super) fn read_gateway(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<TrafficSettings> {
    let fields = cx.fields(node, &GATEWAY)?;
    let mut parse_count =
        |key, min| cx.integer_between(fields.get(key)?, &format!("`{key}`"), min, REQUESTS_MAX);
    let max_concurrency = parse_count("max-concurrency", 1);
    let max_queue = parse_count("max-queue", 0);
    if max_queue == Some(0) {
        reject_keys(cx, fields, &["queue-timeout"], "with `max-queue: 0`");
    }

    let retry_post = fields.get("retry-post").and_then(|node| cx.boolean(node, "`retry-post`"));
    Some(TrafficSettings {
        hosts: fields.get("hosts").map(|node| read_hosts(cx, node)).unwrap_or_default(),
        sticky_header: None,
        served_name: None,
        timeout: read_duration(cx, fields, "timeout"),
        stream_timeout: read_duration(cx, fields, "stream-timeout"),
        max_concurrency,
        max_queue,
        queue_timeout: read_duration(cx, fields, "queue-timeout"),
        retry_post: retry_post.unwrap_or(false),
    })
}

fn read_hosts(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<String> {
    let mut hosts = Vec::new();
    for item in cx.one_or_many(node, "`hosts`", HOSTS_MAX) {
        let host = read_host(cx, item).filter(|host| !hosts.contains(host));
        hosts.extend(host);
    }
    hosts
}

/// Parses a DNS name. A gateway's own address is refused, because it would capture the requests
/// that select other deployments by path.
fn read_host(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.non_blank(node, "a host name")?;
    let host = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };

    let help = if host.len() > 253 || !host.split('.').all(is_label) {
        "write an ASCII name such as `chat.example.com`, without a scheme, port, path or `*`"
    } else if host == "localhost" || host.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        "all deployments share the gateway's address; use a name such as `chat.example.com`"
    } else {
        return Some(host);
    };

    cx.error(Code::OutOfRange, &node.span, format!("invalid host name `{}`", excerpt(text)));
    cx.help(help);
    None
}
