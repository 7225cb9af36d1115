//! Writes tables as CSV (RFC 4180, with LF line endings) that is safe to open in a spreadsheet.

/// Formats one CSV line.
pub(super) fn line<'a>(fields: impl IntoIterator<Item = &'a str>) -> String {
    let mut out = String::new();
    for (index, value) in fields.into_iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        out.push_str(&field(value));
    }
    out.push('\n');
    out
}

/// Formats one field. To prevent formula injection, a field that a spreadsheet would evaluate is
/// prefixed with `'`, unless it is a number.
fn field(value: &str) -> String {
    let is_formula =
        value.starts_with(['=', '+', '-', '@', '\t', '\r']) && value.parse::<f64>().is_err();
    let guarded = if is_formula { format!("'{value}") } else { value.to_owned() };
    if guarded.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", guarded.replace('"', "\"\""))
    } else {
        guarded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a35_csv_escapes_formulas_but_not_numbers() {
        let fields = ["=cmd|' /C calc'!A0", "-1+1", "-0.5", "+3", "@SUM(A1)", "plain", "\r=1"];
        assert_eq!(line(fields), "'=cmd|' /C calc'!A0,'-1+1,-0.5,+3,'@SUM(A1),plain,\"'\r=1\"\n");
    }

    #[test]
    fn quotes_and_commas_are_quoted() {
        assert_eq!(
            line(["a,b", "say \"x\"", "two\nlines"]),
            "\"a,b\",\"say \"\"x\"\"\",\"two\nlines\"\n"
        );
    }
}
