//! The limits on the descriptions and tags of model versions. From state version 5, those on one tag
//! are MLflow's.

use super::dataset::check_length;
use crate::entity::{Model, ModelNotes, ModelVersion};
use crate::error::CommandError;

const DESCRIPTION_BYTES_MAX: usize = 4 << 10;
const KEY_CHARS_MAX: usize = 250;
const VALUE_CHARS_MAX: usize = 100_000;
const TAGS_MAX: usize = 1_000;
/// The keys and values of one version. Every coordinator holds them in memory.
const VERSION_TAG_BYTES_MAX: usize = 128 << 10;
/// A version may always have this much, which is what state version 4 allows.
const SMALL_VERSION_TAG_BYTES_MAX: usize = 10 << 10;
/// Once a model's versions have this much together, none of them may exceed the limit above.
const MODEL_TAG_BYTES_MAX: usize = 32 << 20;

const LEGACY_TAGS_MAX: usize = 32;
const LEGACY_KEY_BYTES_MAX: usize = 63;
const LEGACY_VALUE_BYTES_MAX: usize = 255;

/// Checks a description, and each tag by itself.
pub(super) fn check_notes(notes: &ModelNotes, has_mlflow_limits: bool) -> Result<(), CommandError> {
    notes.description.iter().try_for_each(|description| check_description(description))?;
    notes.tags.iter().try_for_each(|(key, value)| {
        check_tag(key, value.as_deref().unwrap_or(""), has_mlflow_limits)
    })
}

pub(super) fn check_description(description: &str) -> Result<(), CommandError> {
    check_length("the description", description, DESCRIPTION_BYTES_MAX)
}

pub(super) fn check_tag(
    key: &str,
    value: &str,
    has_mlflow_limits: bool,
) -> Result<(), CommandError> {
    if !has_mlflow_limits {
        return check_legacy_tag(key, value);
    }

    // Which characters are letters depends on the compiler's Unicode tables, so `apply` cannot ask.
    let is_invisible =
        |c| matches!(c, '\u{80}'..='\u{9f}' | '\u{2000}'..='\u{206f}' | '\u{61c}' | '\u{feff}');
    let is_allowed = |c: char| {
        c.is_ascii_alphanumeric() || "-_./: ".contains(c) || !c.is_ascii() && !is_invisible(c)
    };
    let message = if key.chars().count() > KEY_CHARS_MAX {
        format!("a tag's key can have at most {KEY_CHARS_MAX} characters; shorten it")
    } else if key.is_empty() || !key.chars().all(is_allowed) {
        let key = key.escape_default();
        format!("invalid tag \"{key}\"; use letters, digits, spaces, `-`, `_`, `.`, `:` and `/`")
    } else if value.chars().count() > VALUE_CHARS_MAX {
        format!(
            "the value of tag `{key}` can have at most {VALUE_CHARS_MAX} characters; shorten it"
        )
    } else {
        return Ok(());
    };
    Err(CommandError::Invalid { what: message })
}

fn check_legacy_tag(key: &str, value: &str) -> Result<(), CommandError> {
    check_length("a tag's key", key, LEGACY_KEY_BYTES_MAX)?;
    if key.is_empty() || !key.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c)) {
        let message =
            format!("invalid tag {key:?}; use ASCII letters, digits, `-`, `_`, `.` and `/`");
        return Err(CommandError::Invalid { what: message });
    }
    check_length(&format!("the value of tag `{key}`"), value, LEGACY_VALUE_BYTES_MAX)
}

/// Returns the size of a version's keys and values.
pub(super) fn tag_bytes(version: &ModelVersion) -> usize {
    version.tags.iter().map(|(key, value)| key.len() + value.len()).sum()
}

/// Checks the tags of the model's version `number` together. They had `old_bytes` before the change.
pub(super) fn check_tag_totals(
    model: &Model,
    number: u64,
    old_bytes: usize,
    has_mlflow_limits: bool,
) -> Result<(), CommandError> {
    let Some(version) = model.version(number) else { return Ok(()) };
    let tags_max = if has_mlflow_limits { TAGS_MAX } else { LEGACY_TAGS_MAX };
    let bytes = tag_bytes(version);
    let has_grown_large = bytes > old_bytes.max(SMALL_VERSION_TAG_BYTES_MAX);

    let message = if version.tags.len() > tags_max {
        format!("a model version can have at most {tags_max} tags; remove some")
    } else if bytes > VERSION_TAG_BYTES_MAX {
        format!(
            "a model version can have at most {} KiB of tags; log large values as artifacts",
            VERSION_TAG_BYTES_MAX >> 10
        )
    } else if has_grown_large
        && model.versions.iter().map(tag_bytes).sum::<usize>() > MODEL_TAG_BYTES_MAX
    {
        format!(
            "the versions of model `{}` have more than {} MiB of tags, so each can now have only {} \
             KiB; remove large tags from old versions",
            model.name,
            MODEL_TAG_BYTES_MAX >> 20,
            SMALL_VERSION_TAG_BYTES_MAX >> 10
        )
    } else {
        return Ok(());
    };
    Err(CommandError::Invalid { what: message })
}
