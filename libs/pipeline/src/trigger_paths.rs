//! Matches a trigger's `paths` against files and submodules.
//!
//! In a list of paths, one that ends in `/` is a submodule. Its files are unknown, so it stands for
//! every path below it.

use crate::patterns::{PathPatterns, PatternDialect};

/// Returns whether `patterns` select one of `paths`, or may select a file of a submodule among them.
pub(crate) fn selects_any(patterns: &[impl AsRef<str>], paths: &[String]) -> bool {
    let matcher = PathPatterns::lenient(PatternDialect::Trigger, patterns);
    if paths.iter().any(|path| !path.ends_with('/') && matcher.matches(path)) {
        return true;
    }

    // The last matching pattern decides, so an exclusion hides a submodule from the earlier ones.
    let mut submodules: Vec<&str> =
        paths.iter().filter_map(|path| path.strip_suffix('/')).collect();
    for pattern in patterns.iter().rev().map(AsRef::<str>::as_ref) {
        if submodules.is_empty() {
            break;
        }
        match pattern.strip_prefix('!') {
            Some(excluded) => {
                let directories = [excluded, excluded.strip_suffix("/**").unwrap_or(excluded)];
                let directories = PathPatterns::lenient(PatternDialect::Trigger, &directories);
                submodules.retain(|submodule| !directories.matches(submodule));
            }
            None if may_match_below(pattern, &submodules) => return true,
            None => {}
        }
    }
    false
}

/// Returns whether `pattern` can match a path below one of `directories`.
fn may_match_below(pattern: &str, directories: &[&str]) -> bool {
    // The `/` that follows the directory is matched by a `/` or a `**` of the pattern.
    let before_slashes = pattern.match_indices('/').map(|(index, _)| index);
    let after_double_stars = pattern.match_indices("**").map(|(index, _)| index + 2);
    let prefixes: Vec<&str> = before_slashes
        .chain(after_double_stars)
        .filter_map(|end| pattern.get(..end).filter(|prefix| !prefix.is_empty()))
        .collect();

    match PathPatterns::new(PatternDialect::Trigger, &prefixes) {
        Ok(prefixes) => directories.iter().any(|directory| prefixes.matches(directory)),
        // A prefix ends inside braces. A needless run is better than a missed one.
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_submodule_matches_the_patterns_that_reach_into_it() {
        let changed = ["vendor/lib".to_owned(), "vendor/lib/".to_owned()];
        for (patterns, expected) in [
            (&["vendor/lib/**"][..], true),
            (&["vendor/lib"], true),
            (&["vendor/*/src/net.py"], true),
            (&["**.py"], true),
            (&["{src,vendor/lib}/*.py"], true),
            (&["vendor/**", "!**.md"], true),
            (&["!vendor/**", "vendor/lib/*.py"], true),
            (&["src/**", "*.py", "vendor/library/**"], false),
            (&["**.py", "!vendor/lib/**"], false),
            (&["**", "!vendor/**"], false),
            (&["**", "!vendor/lib"], false),
        ] {
            assert_eq!(selects_any(patterns, &changed), expected, "{patterns:?}");
        }
    }
}
