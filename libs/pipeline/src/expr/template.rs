//! String templates containing `${{ expressions }}`. An expression's result is inserted verbatim
//! and never expanded again (RELIABILITY A4).

use std::ops::Range;

use crate::expr::ops::format_expression_value;
use crate::expr::{Env, Expr, ExprError, ExprErrorKind, Reference, STRING_BYTES_MAX};

/// A parsed string template.
#[derive(Debug, Clone, PartialEq)]
pub struct Template {
    parts: Vec<TemplateSegment>,
}

#[derive(Debug, Clone, PartialEq)]
enum TemplateSegment {
    Text(String),
    /// An expression and its byte offset in the template.
    Expression(Expr, usize),
}

impl Template {
    /// Parses `text` as a template.
    ///
    /// # Errors
    /// Fails like [`Expr::parse`], with spans in `text`, and also on an unclosed `${{`.
    pub fn parse(text: &str) -> Result<Self, ExprError> {
        let mut parts = Vec::new();
        let mut at = 0;
        while let Some(open) = text[at..].find("${{").map(|found| at + found) {
            if open > at {
                parts.push(TemplateSegment::Text(text[at..open].to_owned()));
            }
            let start = open + 3;
            let Some(end) = closing(text, start) else {
                let message = "unclosed `${{`; expected `}}`";
                return Err(ExprError::new(ExprErrorKind::Syntax, open..text.len(), message));
            };
            let expr = Expr::parse(&text[start..end]).map_err(|error| shift(error, start))?;
            parts.push(TemplateSegment::Expression(expr, start));
            at = end + 2;
        }
        if at < text.len() {
            parts.push(TemplateSegment::Text(text[at..].to_owned()));
        }
        Ok(Self { parts })
    }

    /// Returns the expressions with their byte offsets in the template.
    pub fn expressions(&self) -> impl Iterator<Item = (&Expr, usize)> {
        self.parts.iter().filter_map(|part| match part {
            TemplateSegment::Text(_) => None,
            TemplateSegment::Expression(expr, at) => Some((expr, *at)),
        })
    }

    /// Returns every name that the template refers to, with its span in the template.
    pub fn references(&self) -> impl Iterator<Item = (&Reference, Range<usize>)> {
        self.expressions().flat_map(|(expr, at)| {
            expr.references().map(move |(name, span)| (name, span.start + at..span.end + at))
        })
    }

    /// Renders the template, replacing each expression with its value.
    ///
    /// # Errors
    /// Fails like [`Expr::eval`], with spans in the template, and also if an expression evaluates
    /// to a list.
    pub fn render(&self, env: &dyn Env) -> Result<String, ExprError> {
        let mut out = String::new();
        for part in &self.parts {
            match part {
                TemplateSegment::Text(text) => out.push_str(text),
                TemplateSegment::Expression(expr, at) => {
                    let value = expr.eval(env).map_err(|error| shift(error, *at))?;
                    let text = format_expression_value(&value)
                        .map_err(|(kind, message)| ExprError::new(kind, *at..*at, message))?;
                    if out.len() + text.len() > STRING_BYTES_MAX {
                        let message = format!(
                            "the expanded string exceeds the limit of {STRING_BYTES_MAX} bytes"
                        );
                        return Err(ExprError::new(ExprErrorKind::Limit, *at..*at, message));
                    }
                    out.push_str(&text);
                }
            }
        }
        Ok(out)
    }
}

fn shift(mut error: ExprError, by: usize) -> ExprError {
    error.span = error.span.start + by..error.span.end + by;
    error
}

/// Finds the next `}}` outside a quoted string.
fn closing(text: &str, start: usize) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut quote = None;
    let mut at = start;
    while at < bytes.len() {
        match (quote, bytes[at]) {
            (Some(_), b'\\') => at += 1,
            (Some(open), b) if b == open => quote = None,
            (Some(_), _) => {}
            (None, b @ (b'"' | b'\'')) => quote = Some(b),
            (None, b'}') if bytes.get(at + 1) == Some(&b'}') => return Some(at),
            (None, _) => {}
        }
        at += 1;
    }
    None
}
