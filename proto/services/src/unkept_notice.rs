//! Marks the part of a task's warning that names the files which the task wrote outside its outputs.
//!
//! An agent writes that notice. The coordinator tells it from other warnings, which matter more.

use runyard_types::FrozenText::{FilesKeptAsPartial, FilesNotKept, ScratchAdvice};

/// The name of the partial output that has those files, if they are kept. No output can have it.
pub const UNDECLARED_FILES: &str = "_undeclared";

const SEPARATOR: &str = "; ";

/// Returns the notice with `details`, which must end a sentence.
pub fn compose(details: &str) -> String {
    format!("{FilesNotKept}{details} {ScratchAdvice}")
}

/// Like [`compose`], for files that are kept as [`UNDECLARED_FILES`].
pub fn compose_kept(details: &str) -> String {
    format!("{FilesKeptAsPartial}{details} {ScratchAdvice}")
}

/// Returns whether `warning` has a notice from [`compose_kept`].
pub fn announces_upload(warning: &str) -> bool {
    FilesKeptAsPartial.is_in(warning)
}

/// Returns `warning` without its notice, or `None` if it has none.
pub fn remove(warning: &str) -> Option<String> {
    let (before, rest) =
        FilesNotKept.split(warning).or_else(|| FilesKeptAsPartial.split(warning))?;
    let (_, after) = rest.rsplit_once(ScratchAdvice.as_str())?;

    Some(match before.strip_suffix(SEPARATOR) {
        Some(before) => format!("{before}{after}"),
        None => format!("{before}{}", after.strip_prefix(SEPARATOR).unwrap_or(after)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_warnings_outlast_the_notice() {
        let notice = compose(&format!("`a; {ScratchAdvice}` (1 B)."));
        for (before, after, left) in
            [("", "", ""), ("a; ", "", "a"), ("", "; b", "b"), ("a; ", "; b", "a; b")]
        {
            assert_eq!(remove(&format!("{before}{notice}{after}")).as_deref(), Some(left));
        }
        assert_eq!(remove("a; b"), None);
        assert_eq!(remove(&compose_kept("`a`.")).as_deref(), Some(""));
    }
}
