//! Parses an input's `connection:`, the prefix of the secrets with which its source is read.

use crate::codes::Code;
use crate::model::{RemoteSource, SecretName, Source};
use crate::read::context::{MapFields, ReadContext};

/// Leaves room for the longest variable in a secret's name.
const CONNECTION_BYTES_MAX: usize = 32;

pub(crate) fn read_connection(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    source: &Source,
) -> Option<SecretName> {
    let entry = fields.entry("connection")?;
    let has_connection = matches!(
        source,
        Source::Dataset(_)
            | Source::Remote(RemoteSource::S3 { .. } | RemoteSource::HuggingFace { .. })
    );
    if !has_connection {
        let message = "`connection` is only allowed with `s3://`, `hf://` and `dataset://`";
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        return None;
    }

    let text = cx.non_blank(&entry.node, "`connection`")?;
    let is_prefix = text.len() <= CONNECTION_BYTES_MAX
        && !text.ends_with('_')
        && SecretName::new(&format!("{text}_")).is_ok();
    let connection = SecretName::new(text).ok().filter(|_| is_prefix);
    if connection.is_none() {
        // The text is not quoted, because it may be a URL with a password.
        cx.error(Code::BadName, &entry.node.span, "`connection` is not a prefix of secrets");
        cx.help(
            "write up to 32 letters, digits and `_`, such as `LAB` for the secrets \
             LAB_AWS_ENDPOINT_URL, LAB_AWS_ACCESS_KEY_ID and LAB_AWS_SECRET_ACCESS_KEY",
        );
    }
    connection
}
