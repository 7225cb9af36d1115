//! String templates containing `${{ expressions }}`. An expression's result is inserted verbatim
//! and never expanded again.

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
        let mut offset = 0;
        while let Some(open) = text[offset..].find("${{").map(|distance| offset + distance) {
            if open > offset {
                parts.push(TemplateSegment::Text(text[offset..open].to_owned()));
            }

            let start = open + 3;
            let Some(end) = find_closing_braces(text, start) else {
                let message = "unclosed `${{`; expected `}}`";
                return Err(ExprError::new(ExprErrorKind::Syntax, open..text.len(), message));
            };
            let expr = Expr::parse(&text[start..end]).map_err(|error| shift_span(error, start))?;
            parts.push(TemplateSegment::Expression(expr, start));
            offset = end + 2;
        }

        if offset < text.len() {
            parts.push(TemplateSegment::Text(text[offset..].to_owned()));
        }
        Ok(Self { parts })
    }

    /// Returns the expressions with their byte offsets in the template.
    pub fn expressions(&self) -> impl Iterator<Item = (&Expr, usize)> {
        self.parts.iter().filter_map(|part| match part {
            TemplateSegment::Text(_) => None,
            TemplateSegment::Expression(expr, offset) => Some((expr, *offset)),
        })
    }

    /// Returns every name that the template refers to, with its span in the template.
    pub fn references(&self) -> impl Iterator<Item = (&Reference, Range<usize>)> {
        self.expressions().flat_map(|(expr, offset)| {
            expr.references()
                .map(move |(name, span)| (name, span.start + offset..span.end + offset))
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
                TemplateSegment::Expression(expr, offset) => {
                    let value = expr.eval(env).map_err(|error| shift_span(error, *offset))?;
                    let text = format_expression_value(&value).map_err(|(kind, message)| {
                        ExprError::new(kind, *offset..*offset, message)
                    })?;
                    if out.len() + text.len() > STRING_BYTES_MAX {
                        let message = format!(
                            "the expanded string exceeds the limit of {STRING_BYTES_MAX} bytes"
                        );
                        return Err(ExprError::new(
                            ExprErrorKind::Limit,
                            *offset..*offset,
                            message,
                        ));
                    }
                    out.push_str(&text);
                }
            }
        }
        Ok(out)
    }
}

fn shift_span(mut error: ExprError, offset: usize) -> ExprError {
    error.span = error.span.start + offset..error.span.end + offset;
    error
}

/// Finds the next `}}` outside a quoted string.
fn find_closing_braces(text: &str, start: usize) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut quote = None;
    let mut offset = start;
    while offset < bytes.len() {
        match (quote, bytes[offset]) {
            (Some(_), b'\\') => offset += 1,
            (Some(open), b) if b == open => quote = None,
            (Some(_), _) => {}
            (None, b @ (b'"' | b'\'')) => quote = Some(b),
            (None, b'}') if bytes.get(offset + 1) == Some(&b'}') => return Some(offset),
            (None, _) => {}
        }
        offset += 1;
    }
    None
}
