//! Splits a `multipart/form-data` body that is in memory (RFC 7578).
//!
//! The parts borrow from the body, so the gateway can replace one in place.

use memchr::memmem;

/// Maximum number of a form's parts.
const PARTS_MAX: usize = 1_000;

/// A field or a file of a form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormPart<'a> {
    pub name: &'a str,
    pub file_name: Option<&'a str>,
    pub content: &'a [u8],
}

/// Returns the boundary in a form's `Content-Type`, and `None` for any other type.
pub fn boundary(content_type: &str) -> Option<&str> {
    let (media_type, parameters) = content_type.split_once(';')?;
    let is_form = media_type.trim().eq_ignore_ascii_case("multipart/form-data");
    if is_form { parameter(parameters, "boundary") } else { None }
}

/// Returns the parts, or `None` if the form is malformed, incomplete or has too many.
pub fn parts<'a>(body: &'a [u8], boundary: &str) -> Option<Vec<FormPart<'a>>> {
    let delimiter = format!("\r\n--{boundary}");
    let finder = memmem::Finder::new(&delimiter);
    // The first delimiter needs no line break before it.
    let mut rest = match body.strip_prefix(&delimiter.as_bytes()[2..]) {
        Some(rest) => rest,
        None => &body[finder.find(body)? + delimiter.len()..],
    };

    let mut parts = Vec::new();
    while !rest.starts_with(b"--") {
        let (part, next) = rest.split_at(finder.find(rest)?);
        rest = &next[delimiter.len()..];
        parts.push(read_part(part)?);
        if parts.len() > PARTS_MAX {
            return None;
        }
    }
    Some(parts)
}

fn read_part(part: &[u8]) -> Option<FormPart<'_>> {
    let (head, content) = part.split_at(memmem::find(part, b"\r\n\r\n")?);
    // A file's name may be in any encoding. It follows the field's name.
    let mut lines = head.split(|byte| *byte == b'\n').filter_map(|line| line.utf8_chunks().next());
    let disposition = lines.find_map(|line| {
        let (header, value) = line.valid().split_once(':')?;
        header.eq_ignore_ascii_case("content-disposition").then_some(value)
    })?;
    let file_name = ["filename*", "filename"].iter().find_map(|it| parameter(disposition, it));
    Some(FormPart { name: parameter(disposition, "name")?, file_name, content: &content[4..] })
}

/// Returns a parameter's value without its quotes. Forms write a quote inside a value as `%22`.
fn parameter<'a>(parameters: &'a str, wanted: &str) -> Option<&'a str> {
    let mut is_quoted = false;
    let is_separator = |letter| {
        is_quoted ^= letter == '"';
        letter == ';' && !is_quoted
    };
    parameters.split(is_separator).find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        name.trim().eq_ignore_ascii_case(wanted).then(|| value.trim().trim_matches('"'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORM: &[u8] = b"preamble\r\n--b\r\nContent-Disposition: form-data; name=model\r\n\r\nchat\r\n--b\r\n\
        content-type: image/png\r\ncontent-disposition: form-data; name=\"a;b\"; filename=\"\xe9; name=x\"\r\n\r\n\
        \x89\r\n\r\n-b\r\n--b\r\nContent-Disposition: form-data; name=\"empty\"\r\n\r\n\r\n--b--\r\n";

    #[test]
    fn fields_and_files_are_found_with_their_exact_content() {
        assert_eq!(boundary("Multipart/Form-Data; charset=utf-8; boundary=\"b\""), Some("b"));
        assert_eq!(boundary("text/plain; boundary=b"), None);

        let found = parts(FORM, "b").expect("a form");
        let found: Vec<_> =
            found.iter().map(|it| (it.name, it.file_name.is_some(), it.content)).collect();
        let expected: [(_, _, &[u8]); 3] =
            [("model", false, b"chat"), ("a;b", true, b"\x89\r\n\r\n-b"), ("empty", false, b"")];
        assert_eq!(found, expected);
    }

    #[test]
    fn form_that_breaks_off_is_refused() {
        assert!((0..FORM.len() - 2).all(|length| parts(&FORM[..length], "b").is_none()));
    }
}
