//! The expression language for `if:` and `${{ }}`: a typed subset of CEL, with no loops and no
//! unbounded recursion.
//!
//! Invariant: no input makes parsing or evaluation panic or overflow the stack. Expressions are
//! limited to [`SOURCE_BYTES_MAX`] bytes, [`DEPTH_MAX`] levels of nesting and [`STEPS_MAX`] steps.

mod ast;
mod eval;
mod infer;
mod lexer;
mod ops;
mod parser;
mod template;
mod value;

use std::ops::Range;

pub use ast::{Reference, Status};
pub use template::Template;
pub use value::{Type, Value};

use ast::Ast;

/// Maximum length of an expression, in bytes.
pub const SOURCE_BYTES_MAX: usize = 4_096;
/// Maximum nesting depth of parentheses, lists, calls, indexes, unary operators and `? :`.
pub const DEPTH_MAX: usize = 32;
/// Maximum number of nodes visited in one evaluation.
pub const STEPS_MAX: usize = 10_000;
/// Maximum length of a string that an expression produces, in bytes.
pub const STRING_BYTES_MAX: usize = 64 * 1024;

/// The category of an [`ExprError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExprErrorKind {
    /// The text is not a valid expression.
    Syntax,
    /// The expression is too large, too deeply nested, or took too many steps.
    Limit,
    /// The operand types are incompatible.
    Type,
    /// A name has no value.
    Undefined,
    /// Numeric overflow or division by zero.
    Arithmetic,
}

/// An error from parsing, type-checking or evaluating an expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ExprError {
    pub kind: ExprErrorKind,
    pub message: String,
    /// The byte range in the expression's source.
    pub span: Range<usize>,
}

impl ExprError {
    fn new(kind: ExprErrorKind, span: Range<usize>, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), span }
    }
}

/// Supplies the values of the names in an expression.
pub trait Env {
    /// Returns the value of a reference. `None` causes an evaluation error; it is never treated as
    /// false.
    fn get(&self, reference: &Reference) -> Option<Value>;
    /// Returns the result of `success()` or `failure()` for the stage's dependencies.
    fn status(&self, status: Status) -> bool;
}

/// A parsed expression.
#[derive(Debug, Clone, PartialEq)]
pub struct Expr {
    ast: Ast,
}

impl Expr {
    /// Parses `source`.
    ///
    /// # Errors
    /// Returns [`ExprErrorKind::Syntax`] or [`ExprErrorKind::Limit`], with a span in `source`.
    pub fn parse(source: &str) -> Result<Self, ExprError> {
        parser::parse(source).map(|ast| Self { ast })
    }

    /// Returns every name that the expression refers to, with its span, in source order.
    pub fn references(&self) -> impl Iterator<Item = (&Reference, Range<usize>)> {
        self.ast.references()
    }

    /// Returns whether the expression calls a status function, which replaces the implicit
    /// `success()`.
    pub fn asks_status(&self) -> bool {
        self.ast.calls_status_function()
    }

    /// Infers the expression's type, using `types` for the types of its names.
    ///
    /// # Errors
    /// Returns [`ExprErrorKind::Type`] with the span of the incompatible operands.
    pub fn infer(&self, types: &dyn Fn(&Reference) -> Type) -> Result<Type, ExprError> {
        infer::infer(&self.ast, types)
    }

    /// Evaluates the expression.
    ///
    /// # Errors
    /// May return any error kind except `Syntax`. A name without a value gives `Undefined`.
    pub fn eval(&self, env: &dyn Env) -> Result<Value, ExprError> {
        eval::eval(&self.ast, env)
    }

    /// Evaluates the expression as a condition. Unless it calls a status function, `success()` must
    /// also hold.
    ///
    /// # Errors
    /// Fails like [`Expr::eval`], and with a `Type` error if the result is not a bool.
    pub fn holds(&self, env: &dyn Env) -> Result<bool, ExprError> {
        if !self.asks_status() && !env.status(Status::Success) {
            return Ok(false);
        }
        match self.eval(env)? {
            Value::Bool(value) => Ok(value),
            value => {
                let message = format!("a condition must be a bool, but this is {}", value.kind());
                Err(ExprError::new(ExprErrorKind::Type, self.ast.root_span(), message))
            }
        }
    }
}
