//! Generalizes a file name with numbers, which the next run of a script may change.

/// Returns globs that match `path` with other numbers in its last component, the widest first, or
/// `None` if that has no number. The rest of `path` is not escaped.
pub fn numbered_name_globs(path: &str) -> Option<[String; 3]> {
    let (dir, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
    // The digit in `.h5` is no number.
    let dot = name.rfind('.').filter(|dot| name[dot + 1..].starts_with(char::is_alphabetic));
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let is_digit = |c: char| c.is_ascii_digit();
    let (first, last) = (stem.find(is_digit)?, stem.rfind(is_digit)?);
    let (before, after) = (&stem[..first], &stem[last + 1..]);

    // Letters next to the digits may belong to a month or a hash.
    let widest = format!(
        "{}*{}",
        before.trim_end_matches(char::is_alphabetic),
        after.trim_start_matches(char::is_alphabetic)
    );
    let separators = stem[first..=last].split(is_digit).filter(|it| !it.is_empty());
    let numbers = String::from_iter(separators.map(|it| format!("[0-9]*{it}")));
    let stems =
        [widest, format!("{before}[0-9]*{after}"), format!("{before}{numbers}[0-9]*{after}")];
    Some(stems.map(|stem| format!("{dir}{stem}{extension}")))
}
