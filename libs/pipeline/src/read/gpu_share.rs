//! Parses requests for a part of a GPU: the keys `share` and `mig` of `gpu:`.

use runyard_types::{ByteSize, GpuMilli, GpuRequest, GpuShare};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::read::context::ReadContext;
use crate::yaml::YamlNode;

/// The smallest share of memory. Anything smaller is a mistake in the unit.
const MEMORY_MIN: ByteSize = ByteSize(1_000_000);
const SHARE_HELP: &str =
    "use a fraction from 0.001 to 1, such as `0.25`, or device memory, such as `10GB`";

/// Parses `share:` into `request`. A share of 1 is a whole device.
pub(super) fn read_share(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    request: &mut GpuRequest,
) -> Option<()> {
    let text = cx.non_blank(node, "`share`")?.trim();
    let has_unit = text.ends_with(|c: char| c.is_ascii_alphabetic());
    let parsed_share =
        if has_unit { memory_share(text, request).map(Some) } else { fractional_share(text) };

    match parsed_share {
        Ok(share) => request.share = share,
        Err((code, message)) => {
            cx.error(code, &node.span, message);
            cx.help(SHARE_HELP);
            return None;
        }
    }

    require_one_device(cx, node, "share", request)
}

fn fractional_share(text: &str) -> Result<Option<GpuShare>, (Code, String)> {
    let amount =
        GpuMilli::parse(text).map_err(|error| (Code::BadQuantity, format!("`share`: {error}")))?;
    match u16::try_from(amount.get()) {
        Ok(1_000) => Ok(None),
        Ok(thousandths @ 1..1_000) => Ok(Some(GpuShare::Thousandths(thousandths))),
        _ => Err((
            Code::OutOfRange,
            format!("`share` must be above 0 and at most 1, but it is {amount}"),
        )),
    }
}

fn memory_share(text: &str, request: &GpuRequest) -> Result<GpuShare, (Code, String)> {
    let bytes =
        ByteSize::parse(text).map_err(|error| (Code::BadQuantity, format!("`share`: {error}")))?;
    if bytes < MEMORY_MIN {
        return Err((
            Code::OutOfRange,
            format!("`share` must be at least {MEMORY_MIN}, but it is {bytes}"),
        ));
    }

    match request.memory.max.filter(|max| bytes > *max) {
        Some(max) => Err((
            Code::OutOfRange,
            format!("a share of {bytes} does not fit on a device of at most {max}"),
        )),
        None => Ok(GpuShare::Memory(bytes)),
    }
}

/// Parses `mig:` into `request`.
pub(super) fn read_mig(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    request: &mut GpuRequest,
) -> Option<()> {
    let profile = cx.non_blank(node, "`mig`")?.trim().to_ascii_lowercase();
    if !is_mig_profile(&profile) {
        cx.error(
            Code::BadQuantity,
            &node.span,
            format!("invalid MIG profile `{}`", excerpt(&profile)),
        );
        cx.help(
            "use a profile such as `2g.20gb`; `runyard nodes ls` shows the instances that exist",
        );
        return None;
    }
    if request.share.is_some() {
        cx.error(Code::OutOfRange, &node.span, "a MIG instance cannot be shared");
        cx.help("remove `share`, and choose a profile of the size that the stage needs");
        return None;
    }

    request.mig = Some(profile);
    require_one_device(cx, node, "mig", request)
}

/// Returns whether `text` has the form of `2g.20gb`, `1c.2g.20gb` or `1g.10gb+me`.
fn is_mig_profile(text: &str) -> bool {
    let (size, extension) = text.split_once(['+', '-']).unwrap_or((text, "none"));
    let is_count_of = |part: &str, unit: &str| {
        part.strip_suffix(unit).is_some_and(|number| number.parse::<u16>().is_ok())
    };

    let is_size = match *size.split('.').collect::<Vec<_>>() {
        [slices, memory] => is_count_of(slices, "g") && is_count_of(memory, "gb"),
        [compute, slices, memory] => {
            is_count_of(compute, "c") && is_count_of(slices, "g") && is_count_of(memory, "gb")
        }
        _ => false,
    };
    let is_word = extension.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'.');
    is_size && is_word && (1..=16).contains(&extension.len())
}

fn require_one_device(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    key: &str,
    request: &GpuRequest,
) -> Option<()> {
    if request.count == 1 || !request.is_partial() {
        return Some(());
    }

    let message = format!("`{key}` requests a part of one GPU, but `count` is {}", request.count);
    cx.error(Code::OutOfRange, &node.span, message);
    cx.help(format!("remove `count`, or remove `{key}` to request whole GPUs"));
    None
}

/// Reports a part of a GPU in a stage with several nodes. `node` is the value of `nodes:`.
pub(super) fn reject_partial_gpu_in_gang(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    nodes: u32,
    gpu: &GpuRequest,
) {
    if nodes > 1 && gpu.is_partial() {
        let message = format!("a stage on {nodes} nodes cannot request a part of a GPU");
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("request whole GPUs, such as `resources: { gpu: 1 }`, or remove `nodes`");
    }
}
