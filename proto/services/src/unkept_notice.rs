//! Marks the part of a task's warning that names the files which the task wrote outside its outputs.
//!
//! An agent writes that notice. The coordinator tells it from other warnings, which matter more.

/// The name of the partial output that has those files, if they are kept. No output can have it.
pub const UNDECLARED_FILES: &str = "_undeclared";

const KEPT_START: &str = "new files are kept only as a partial output: ";
const START: &str = "new files are not kept: ";
const END: &str = "List scratch files in `.runyardscratch`";
const SEPARATOR: &str = "; ";

/// Returns the notice with `details`, which must end a sentence.
pub fn compose(details: &str) -> String {
    format!("{START}{details} {END}")
}

/// Like [`compose`], for files that are kept as [`UNDECLARED_FILES`].
pub fn compose_kept(details: &str) -> String {
    format!("{KEPT_START}{details} {END}")
}

/// Returns whether `warning` has a notice from [`compose_kept`].
pub fn announces_upload(warning: &str) -> bool {
    warning.contains(KEPT_START)
}

/// Returns `warning` without its notice, or `None` if it has none.
pub fn remove(warning: &str) -> Option<String> {
    let (before, rest) = warning.split_once(START).or_else(|| warning.split_once(KEPT_START))?;
    let (_, after) = rest.rsplit_once(END)?;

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
        let notice = compose(&format!("`a; {END}` (1 B)."));
        for (before, after, left) in
            [("", "", ""), ("a; ", "", "a"), ("", "; b", "b"), ("a; ", "; b", "a; b")]
        {
            assert_eq!(remove(&format!("{before}{notice}{after}")).as_deref(), Some(left));
        }
        assert_eq!(remove("a; b"), None);
        assert_eq!(remove(&compose_kept("`a`.")).as_deref(), Some(""));
    }
}
