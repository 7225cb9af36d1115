//! Decides whether a test may go on without the files that are not read as examples.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_tables::{LeftOutReason, TableFormat};

use crate::error::ExamplesError;

/// The extensions, besides those of tables, of files that usually describe or fetch the examples.
const ANNOTATIONS: &str = "cache dvc ipynb log md md5 py sh sha256 txt xml yaml yml";
/// The extensions of tables that are not read.
const UNREAD_TABLES: &str = "avro ods orc xls xlsm xlsx";

/// Fails if the `lost` files are over 1% of the test. `amounts` measures them and the others.
pub(crate) fn require_few(
    folder: &str,
    (lost, reason): (&[&str], &str),
    [lost_amount, kept_amount]: [u64; 2],
    remedy: &str,
) -> Result<(), ExamplesError> {
    match note(folder, lost, reason).filter(|_| lost_amount.saturating_mul(99) > kept_amount) {
        Some(note) => {
            Err(ExamplesError::new(format!("over 1% of the test would be {note}"), remedy))
        }
        None => Ok(()),
    }
}

pub(crate) fn note(folder: &str, names: &[impl AsRef<str>], reason: &str) -> Option<String> {
    let (first, count) = (names.first()?.as_ref(), names.len());
    let more = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
    Some(format!("left out `{folder}/{first}`{more}: {reason}"))
}

/// Returns the `others` that may be examples too. A sidecar is named after one of the `stems` of the
/// examples, lies beside their subfolders, or is an annotation, unless those far outnumber the examples.
pub(crate) fn without_sidecars<'a>(stems: &[&str], others: &'a [String]) -> Vec<&'a str> {
    let known: BTreeSet<&str> = stems.iter().copied().collect();
    let is_named_after_example = |name: &str| {
        name.match_indices(['.', '_', '-']).any(|(end, _)| known.contains(&name[..end]))
    };
    let is_annotation =
        |name: &str| TableFormat::of_name(name).is_some() || has_extension(name, ANNOTATIONS);

    let mut lost: Vec<&str> = others.iter().map(String::as_str).collect();
    let has_top_level_example = stems.iter().any(|stem| !stem.contains('/'));
    lost.retain(|name| {
        (has_top_level_example || name.contains('/')) && !is_named_after_example(name)
    });
    if lost.iter().filter(|name| is_annotation(name)).count() <= 2 * stems.len() {
        lost.retain(|name| !is_annotation(name));
    }
    lost
}

/// Returns whether a file among tables has rows that were not read, and is not just a sidecar.
pub(crate) fn is_unread_table(name: &str, reason: LeftOutReason) -> bool {
    use LeftOutReason::{InvalidJson, JsonTooLarge, UnsupportedCompression};

    matches!(reason, UnsupportedCompression | JsonTooLarge | InvalidJson)
        || has_extension(name, UNREAD_TABLES)
}

/// Returns whether a name has one of `extensions`, which spaces separate.
pub(crate) fn has_extension(name: &str, extensions: &str) -> bool {
    let extension = Path::new(name).extension().unwrap_or_default();
    extensions.split_whitespace().any(|known| extension.eq_ignore_ascii_case(known))
}
