//! Names a task's undeclared files, and recognizes the notice about them in the warnings of agents and
//! results from before 0.7.0.

use runyard_types::FrozenText::{FilesKeptAsPartial, FilesNotKept, ScratchAdvice};

/// The name under which the files outside all outputs are kept. No output can have it.
pub const UNDECLARED_FILES: &str = "_undeclared";

const SEPARATOR: &str = "; ";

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
        let notice = format!("{FilesNotKept}`a; {ScratchAdvice}` (1 B). {ScratchAdvice}");
        for (before, after, left) in
            [("", "", ""), ("a; ", "", "a"), ("", "; b", "b"), ("a; ", "; b", "a; b")]
        {
            assert_eq!(remove(&format!("{before}{notice}{after}")).as_deref(), Some(left));
        }
        assert_eq!(remove("a; b"), None);
        assert_eq!(
            remove(&format!("{FilesKeptAsPartial}`a`. {ScratchAdvice}")).as_deref(),
            Some("")
        );
    }
}
