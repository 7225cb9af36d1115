//! Marks the part of a task's warning that names the files which the task wrote and did not keep.
//!
//! An agent writes that notice. The coordinator tells it from other warnings, which matter more.

const START: &str = "new files are not kept: ";
const END: &str = "List scratch files in `.runyardscratch`";
const SEPARATOR: &str = "; ";

/// Returns the notice with `details`, which must end a sentence.
pub fn compose(details: &str) -> String {
    format!("{START}{details} {END}")
}

/// Returns `warning` without its notice, or `None` if it has none.
pub fn remove(warning: &str) -> Option<String> {
    let (before, rest) = warning.split_once(START)?;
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
    }
}
