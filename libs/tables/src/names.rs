//! Finds a column however an export has spelled its name.

/// Returns the form in which `Request ID` equals `request_id`.
pub fn fold_name(name: &str) -> String {
    name.to_lowercase().replace([' ', '\u{a0}', '_', '-'], "")
}

/// Finds the column with exactly this name, or else with another spelling of it.
///
/// # Errors
/// Returns the cause and the remedy if there are several.
pub fn find_column(names: &[String], wanted: &str) -> Result<Option<usize>, String> {
    let (has_exact, folded) = (names.iter().any(|name| name == wanted), fold_name(wanted));
    let is_match = |name: &str| if has_exact { name == wanted } else { fold_name(name) == folded };

    let mut matches = (0..names.len()).filter(|column| is_match(&names[*column]));
    match (matches.next(), matches.next()) {
        (first, None) => Ok(first),
        _ => Err(format!("it has several columns named `{wanted}`; rename all but one")),
    }
}
