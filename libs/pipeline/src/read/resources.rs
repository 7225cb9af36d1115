//! Parses `resources:`: a worker's devices, CPUs and memory, and its host constraints.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{
    Arch, ByteSize, Constraints, CpuMilli, DeviceMemory, GpuMilli, GpuRequest, GpuShare, Name,
    Resources, Taint, VersionRange,
};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::read::context::{MapShape, ReadContext};
use crate::read::gpu_share;
use crate::read::param_choices::choose_resources;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

/// Maximum number of devices per worker.
const DEVICES_MAX: u32 = 1_024;

const RESOURCES: MapShape = MapShape::new("`resources`", schema::Resources::KEYS);

const GPU: MapShape = MapShape::new("`gpu`", schema::Gpu::KEYS)
    .with_unimplemented(&[("nvlink", Code::DeviceShareNotBuilt)]);

const ARCHS: &[(&str, Arch)] = &[
    ("x86_64", Arch::X86_64),
    ("aarch64", Arch::Aarch64),
    ("amd64", Arch::X86_64),
    ("arm64", Arch::Aarch64),
];

/// The default CPU request of a deployment replica. It is small because a server mostly waits, and
/// two revisions must fit alongside the next training run on a laptop.
const REPLICA_CPU: CpuMilli = CpuMilli(100);

/// `resources:` as written, before applying the default CPU request, which depends on the stage's
/// kind.
#[derive(Debug, Clone, Default)]
pub(crate) struct DeclaredResources {
    resources: Resources,
    has_explicit_cpu: bool,
    /// The parameters that chose some of them.
    pub(crate) params: BTreeSet<Name>,
}

impl DeclaredResources {
    pub(crate) fn task_resources(self) -> Resources {
        self.resources
    }

    pub(crate) fn replica_resources(self) -> Resources {
        let cpu = if self.has_explicit_cpu { self.resources.cpu } else { REPLICA_CPU };
        Resources { cpu, ..self.resources }
    }
}

/// Parses `resources:`.
pub(crate) fn read_resources(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
) -> Option<DeclaredResources> {
    let (node, params) = choose_resources(cx, node)?;
    let fields = cx.fields(&node, &RESOURCES)?;
    let mut resources = Resources::default();
    let mut constraints = Constraints::default();

    if let Some(node) = fields.get("gpu") {
        resources.gpu = read_gpu(cx, node, &mut constraints).unwrap_or_default();
        // Model names match by whole words, so that `A10` does not select an A100.
        resources.gpu.whole_words = !resources.gpu.models.is_empty();
    }
    if let Some(node) = fields.get("arch") {
        constraints.arch = cx.choice(node, "`arch`", ARCHS);
    }
    if let Some(node) = fields.get("labels") {
        constraints.labels = read_labels(cx, node);
    }
    resources.constrain(|target| *target = constraints);

    if let Some(node) = fields.get("cpu")
        && let Some(cpu) = cx.quantity(node, "`cpu`", CpuMilli::parse)
        && let Some(milli) = cx.require_above_zero(node, "`cpu`", cpu.get())
    {
        resources.cpu = CpuMilli(milli);
    }
    if let Some(node) = fields.get("memory")
        && let Some(memory) = cx.nonzero_size(node, "`memory`")
    {
        resources.memory = memory;
    }

    Some(DeclaredResources { resources, has_explicit_cpu: fields.get("cpu").is_some(), params })
}

/// Parses `gpu:`, which is `2`, `0.5`, `H100`, `H100:4`, `24GB:2` or `{ any, count, memory, … }`. The
/// map's other keys are placement constraints.
fn read_gpu(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    constraints: &mut Constraints,
) -> Option<GpuRequest> {
    match &node.value {
        YamlValue::Map(_) => read_gpu_map(cx, node, constraints),
        YamlValue::Number(text) => read_gpu_amount(cx, node, text),
        YamlValue::Text(text) => {
            let text = text.trim();
            if text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c))
                && text.bytes().all(|b| b.is_ascii_digit() || b"+-.eE".contains(&b))
            {
                return read_gpu_amount(cx, node, text);
            }

            let (model_or_memory, count) = text.split_once(':').unwrap_or((text, "1"));
            let request = read_gpu_amount(cx, node, count)?;
            if model_or_memory.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
                return Some(GpuRequest {
                    memory: read_memory(cx, node, model_or_memory)?,
                    ..request
                });
            }
            Some(GpuRequest { models: vec![read_model(cx, node, model_or_memory)?], ..request })
        }
        YamlValue::Null | YamlValue::Bool(_) | YamlValue::List(_) => {
            cx.report_wrong_type(node, "`gpu`", "a number, `H100:4`, `24GB:2` or a map");
            None
        }
    }
}

fn whole_gpus(count: u32) -> GpuRequest {
    GpuRequest { count, ..GpuRequest::default() }
}

/// Parses a number of whole devices, or a fraction of one.
fn read_gpu_amount(cx: &mut ReadContext<'_>, node: &YamlNode, text: &str) -> Option<GpuRequest> {
    let milli = match GpuMilli::parse(text) {
        Ok(milli) => milli.get(),
        Err(error) => {
            cx.error(Code::BadQuantity, &node.span, format!("`gpu`: {error}"));
            return None;
        }
    };
    if milli == 0 {
        cx.error(Code::OutOfRange, &node.span, "`gpu` must be greater than zero");
        cx.help("omit the key to request no devices");
        return None;
    }

    if let Ok(thousandths @ ..1_000) = u16::try_from(milli) {
        return Some(GpuRequest {
            share: Some(GpuShare::Thousandths(thousandths)),
            ..whole_gpus(1)
        });
    }
    if !milli.is_multiple_of(1_000) {
        let message =
            format!("`gpu` must be a whole number or below 1, but it is {}", GpuMilli(milli));
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help(format!("request {} GPUs, or a part of one, such as `0.5`", milli.div_ceil(1_000)));
        return None;
    }

    let count = u32::try_from(milli / 1_000).ok().filter(|count| *count <= DEVICES_MAX);
    if count.is_none() {
        let message = format!("`gpu` must be at most {DEVICES_MAX}, but it is {}", milli / 1_000);
        cx.error(Code::OutOfRange, &node.span, message);
    }
    count.map(whole_gpus)
}

fn read_gpu_map(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    constraints: &mut Constraints,
) -> Option<GpuRequest> {
    let fields = cx.fields(node, &GPU)?;
    for (key, range) in [
        ("driver", &mut constraints.driver),
        ("cuda", &mut constraints.cuda),
        ("compute-capability", &mut constraints.compute_capability),
    ] {
        if let Some(node) = fields.get(key)
            && let Some(parsed_range) =
                cx.quantity(node, &format!("`{key}`"), str::parse::<VersionRange>)
        {
            *range = parsed_range;
        }
    }

    let mut request = whole_gpus(1);
    if let Some(node) = fields.get("any") {
        for item in cx.items(node, "`any`") {
            if let Some(text) = cx.non_blank(item, "`any`") {
                request.models.extend(read_model(cx, item, text));
            }
        }
    }
    if let Some(node) = fields.get("count")
        && let Some(text) = cx.text(node, "`count`")
    {
        let amount = read_gpu_amount(cx, node, text)?;
        if let Some(share) = amount.share {
            cx.error(Code::OutOfRange, &node.span, "`count` must be a whole number");
            cx.help(format!("use `share: {share}` for a part of a GPU"));
            return None;
        }
        request.count = amount.count;
    }
    if let Some(node) = fields.get("memory")
        && let Some(text) = cx.non_blank(node, "`memory`")
    {
        request.memory = read_memory(cx, node, text)?;
    }

    if let Some(node) = fields.get("share") {
        gpu_share::read_share(cx, node, &mut request)?;
    }
    if let Some(node) = fields.get("mig") {
        gpu_share::read_mig(cx, node, &mut request)?;
    }
    Some(request)
}

/// Parses `labels:`, the node labels that the stage requires. Each label has one or more acceptable
/// values.
fn read_labels(cx: &mut ReadContext<'_>, node: &YamlNode) -> BTreeMap<String, BTreeSet<String>> {
    let mut labels = BTreeMap::new();
    for (key, entry) in cx.named_entries(node, "`labels`", |key| Ok(key.to_owned())) {
        let subject = format!("the label `{}`", excerpt(&key));
        let items = cx.items(&entry.node, &subject);
        if matches!(&entry.node.value, YamlValue::List(values) if values.is_empty()) {
            cx.error(Code::OutOfRange, &entry.node.span, format!("{subject} has no value"));
            cx.help("list the acceptable values, such as `disk: [nvme, ssd]`");
        }
        let values =
            items.into_iter().filter_map(|item| cx.text(item, &subject).map(str::to_owned));
        labels.insert(key, values.collect());
    }
    labels
}

/// Parses `tolerations:`, the node taints that do not prevent the stage from being scheduled.
pub(crate) fn read_tolerations(cx: &mut ReadContext<'_>, node: &YamlNode) -> BTreeSet<Taint> {
    let items = cx.items(node, "`tolerations`").into_iter();
    items.filter_map(|item| cx.quantity(item, "`tolerations`", str::parse)).collect()
}

/// Validates a substring to match against device model names.
fn read_model(cx: &mut ReadContext<'_>, node: &YamlNode, text: &str) -> Option<String> {
    let is_valid = (1..=63).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_. ".contains(&b));
    if is_valid {
        return Some(text.to_owned());
    }

    let message = format!("invalid device model `{}`", excerpt(text));
    cx.error(Code::BadQuantity, &node.span, message);
    cx.help("use `1`, `H100:4`, `24GB:2` or `{ any: [H100, A100], count: 4, memory: 80GB.. }`");
    None
}

/// Parses a device memory range: `24GB` (a minimum), `80GB..`, `40GB..80GB` or `..80GB`.
fn read_memory(cx: &mut ReadContext<'_>, node: &YamlNode, text: &str) -> Option<DeviceMemory> {
    let (min, max) = text.split_once("..").unwrap_or((text, ""));
    let mut parse_size = |text: &str| match text.trim() {
        "" => Some(None),
        text => match ByteSize::parse(text) {
            Ok(size) => Some(Some(size)),
            Err(error) => {
                cx.error(Code::BadQuantity, &node.span, format!("invalid device memory: {error}"));
                None
            }
        },
    };
    let memory = DeviceMemory { min: parse_size(min)?, max: parse_size(max)? };

    if let (Some(min), Some(max)) = (memory.min, memory.max)
        && min > max
    {
        let message = format!("the device memory range from {min} to {max} is empty");
        cx.error(Code::OutOfRange, &node.span, message);
        return None;
    }
    if memory.min.is_none() && memory.max.is_none() {
        cx.error(
            Code::BadQuantity,
            &node.span,
            "the device memory range needs a minimum or a maximum",
        );
        return None;
    }
    Some(memory)
}
