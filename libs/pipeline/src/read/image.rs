//! Parses `image:`, the container image that a stage runs in.

use std::collections::BTreeSet;

use runyard_types::{ImageRef, Name};

use crate::codes::Code;
use crate::model::CommitImage;
use crate::read::context::{MapFields, ReadContext};
use crate::read::param_choices::choose_image;
use crate::yaml::YamlNode;

/// The value of `image:`, with its parameters substituted.
#[derive(Debug, Clone)]
pub(crate) struct DeclaredImage {
    pub(super) reference: ImageRef,
    pub(super) by_commit: Option<CommitImage>,
    pub(super) params: BTreeSet<Name>,
}

/// Parses `image:`.
pub(crate) fn read_image(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<DeclaredImage> {
    let text = cx.text(node, "`image`")?;
    let (text, params) = choose_image(cx, &node.span, text)?;

    let template = CommitImage(text);
    match template.at(&"0".repeat(40)) {
        Ok(reference) => {
            let by_commit = template.0.contains(CommitImage::EXPRESSION).then_some(template);
            Some(DeclaredImage { reference, by_commit, params })
        }
        Err(error) => {
            cx.error(Code::BadImage, &node.span, error.to_string());
            cx.help("use a reference such as `python:3.12` or `ghcr.io/org/tool@sha256:…`");
            None
        }
    }
}

/// Rejects `entrypoint` in a stage that has no image. A gate or an invalid image has its own error.
pub(crate) fn reject_entrypoint(cx: &mut ReadContext<'_>, fields: MapFields<'_>) {
    if let Some(entry) = fields.entry("entrypoint")
        && fields.get("image").or(fields.get("gate")).is_none()
    {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, "`entrypoint` requires an `image`");
        cx.help("add `image:`, or remove this key");
    }
}

/// Rejects a stage or `defaults` block that has more than one of `image`, `python` and `conda`.
pub(crate) fn reject_several_environments(cx: &mut ReadContext<'_>, fields: MapFields<'_>) {
    let mut environments =
        ["image", "python", "conda"].into_iter().filter_map(|key| fields.entry(key));
    let Some(first) = environments.next() else { return };

    for conflicting in environments {
        let message = format!("a stage cannot have both `{}` and `{}`", conflicting.key, first.key);
        cx.error(Code::KeyOutOfPlace, &conflicting.key_span, message);
        if first.key == "image" {
            cx.related(&first.key_span, "the image provides its own Python");
            cx.help("install the packages in the image, or in `run`");
        } else {
            cx.related(&first.key_span, "this already defines the environment");
            cx.help("list the Python packages under `pip:` in the conda environment file");
        }
    }
}
