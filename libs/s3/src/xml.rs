//! Reads the flat XML documents that S3 servers return. CDATA and comments do not occur in them.

/// Returns the raw content of each `<name>` element. Elements of one name must not nest.
pub fn elements<'a>(document: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let (open_tag, close_tag) = (format!("<{name}"), format!("</{name}>"));
    let mut rest = document;
    std::iter::from_fn(move || {
        loop {
            rest = rest.split_once(&open_tag)?.1;
            if !rest.starts_with(['>', '/', ' ', '\t', '\r', '\n']) {
                continue;
            }

            let (attributes, after) = rest.split_once('>')?;
            let (content, after) = if attributes.ends_with('/') {
                ("", after)
            } else {
                after.split_once(&close_tag)?
            };
            rest = after;
            return Some(content);
        }
    })
}

/// Returns the unescaped text of the first `<name>` element, or `None` if it is missing or has an
/// invalid entity.
pub fn text(document: &str, name: &str) -> Option<String> {
    let mut rest = elements(document, name).next()?;
    let mut text = String::with_capacity(rest.len());
    while let Some((plain, after)) = rest.split_once('&') {
        let (entity, after) = after.split_once(';')?;
        text.push_str(plain);
        text.push(match entity {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "quot" => '"',
            "apos" => '\'',
            _ => char::from_u32(match entity.strip_prefix("#x") {
                Some(hex) => u32::from_str_radix(hex, 16).ok()?,
                None => entity.strip_prefix('#')?.parse().ok()?,
            })?,
        });
        rest = after;
    }

    text.push_str(rest);
    Some(text)
}
