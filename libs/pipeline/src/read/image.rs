//! Parses `image:`, the container image that a stage runs in.

use runyard_types::ImageRef;

use crate::codes::Code;
use crate::read::context::{MapFields, ReadContext};
use crate::yaml::YamlNode;

/// Parses `image:`.
pub(crate) fn image(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<ImageRef> {
    let text = cx.text(node, "`image`")?;
    match ImageRef::parse(text) {
        Ok(image) => Some(image),
        Err(error) => {
            cx.error(Code::BadImage, &node.span, error.to_string());
            cx.help("use a reference such as `python:3.12` or `ghcr.io/org/tool@sha256:…`");
            None
        }
    }
}

/// Rejects a stage or `defaults` block that has both `image` and `python`.
pub(crate) fn reject_image_with_python(cx: &mut ReadContext<'_>, fields: MapFields<'_>) {
    let (Some(image), Some(python)) = (fields.entry("image"), fields.entry("python")) else {
        return;
    };
    let message = "a stage cannot have both `python` and `image`";
    cx.error(Code::KeyOutOfPlace, &python.key_span, message);
    cx.also(&image.key_span, "the image provides its own Python");
    cx.help("install the packages in the image, or in `run`");
}
