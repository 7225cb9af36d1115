//! Evaluates a syntax tree. Recursion is bounded by the parser's nesting limit: operator chains are
//! left-associative, and their left side is walked in a loop.

use std::ops::Range;

use crate::expr::ast::{Ast, BinaryOp, ExprNode, NodeId};
use crate::expr::ops::{self, OpError};
use crate::expr::{Env, ExprError, ExprErrorKind, STEPS_MAX, Status, Value};

pub(super) fn eval(ast: &Ast, env: &dyn Env) -> Result<Value, ExprError> {
    let Some(root) = ast.root() else {
        return Err(ExprError::new(ExprErrorKind::Syntax, 0..0, "the expression is empty"));
    };
    Evaluator { ast, env, steps: 0 }.value(root)
}

struct Evaluator<'a> {
    ast: &'a Ast,
    env: &'a dyn Env,
    steps: usize,
}

fn with_span(span: Range<usize>) -> impl FnOnce(OpError) -> ExprError {
    move |(kind, message)| ExprError::new(kind, span, message)
}

impl Evaluator<'_> {
    fn value(&mut self, id: NodeId) -> Result<Value, ExprError> {
        self.steps += 1;
        let span = self.ast.span(id);
        if self.steps > STEPS_MAX {
            let message =
                format!("the expression exceeded the limit of {STEPS_MAX} evaluation steps");
            return Err(ExprError::new(ExprErrorKind::Limit, span, message));
        }

        match self.ast.node(id) {
            ExprNode::Literal(value) => Ok(value.clone()),
            ExprNode::Name(reference) => self.env.get(reference).ok_or_else(|| {
                let message = format!("`{reference}` has no value");
                ExprError::new(ExprErrorKind::Undefined, span, message)
            }),
            ExprNode::Status(status) => Ok(Value::Bool(match status {
                Status::Success => self.env.status(Status::Success),
                Status::Failure => self.env.status(Status::Failure),
            })),
            ExprNode::Always => Ok(Value::Bool(true)),
            ExprNode::Not(operand) => {
                let value = self.bool(*operand, "`!`")?;
                Ok(Value::Bool(!value))
            }
            ExprNode::Negate(operand) => self.negate(*operand),
            ExprNode::Binary(..) => self.chain(id),
            ExprNode::Conditional { condition, if_true, if_false } => {
                let branch = if self.bool(*condition, "`?`")? { if_true } else { if_false };
                self.value(*branch)
            }
            ExprNode::List(items) => {
                let items = items.iter().map(|item| self.value(*item));
                Ok(Value::List(items.collect::<Result<_, _>>()?))
            }
            ExprNode::Index(list, index) => self.index(*list, *index),
            ExprNode::Call(function, arguments) => {
                let arguments: Vec<_> = arguments
                    .iter()
                    .map(|argument| self.value(*argument))
                    .collect::<Result<_, _>>()?;
                ops::call(*function, &arguments).map_err(with_span(span))
            }
        }
    }

    /// Evaluates a chain of binary operators iteratively, starting with the leftmost operand.
    fn chain(&mut self, id: NodeId) -> Result<Value, ExprError> {
        let mut pending: Vec<(BinaryOp, NodeId, Range<usize>)> = Vec::new();
        let mut leftmost = id;
        while let ExprNode::Binary(op, left, right) = self.ast.node(leftmost) {
            pending.push((*op, *right, self.ast.span(leftmost)));
            leftmost = *left;
        }

        let mut value = self.value(leftmost)?;
        while let Some((op, right, span)) = pending.pop() {
            let short_circuits = match (op, &value) {
                (BinaryOp::Or, Value::Bool(true)) | (BinaryOp::And, Value::Bool(false)) => true,
                (BinaryOp::Or | BinaryOp::And, Value::Bool(_)) => false,
                (BinaryOp::Or | BinaryOp::And, operand) => {
                    let message =
                        format!("`{}` expects bools, but this is {}", op.symbol(), operand.kind());
                    return Err(ExprError::new(ExprErrorKind::Type, span, message));
                }
                _ => false,
            };

            if !short_circuits {
                let right = self.value(right)?;
                value = ops::binary(op, value, right).map_err(with_span(span))?;
            }
        }
        Ok(value)
    }

    fn bool(&mut self, id: NodeId, operator: &str) -> Result<bool, ExprError> {
        match self.value(id)? {
            Value::Bool(value) => Ok(value),
            operand => {
                let message = format!("{operator} expects a bool, but this is {}", operand.kind());
                Err(ExprError::new(ExprErrorKind::Type, self.ast.span(id), message))
            }
        }
    }

    fn negate(&mut self, id: NodeId) -> Result<Value, ExprError> {
        let span = self.ast.span(id);
        match self.value(id)? {
            Value::Int(value) => value.checked_neg().map(Value::Int).ok_or_else(|| {
                ExprError::new(ExprErrorKind::Arithmetic, span, "the result of `-` overflows")
            }),
            Value::Float(value) => Ok(Value::Float(-value)),
            operand => {
                let message = format!("`-` expects a number, but this is {}", operand.kind());
                Err(ExprError::new(ExprErrorKind::Type, span, message))
            }
        }
    }

    fn index(&mut self, list: NodeId, index: NodeId) -> Result<Value, ExprError> {
        let items = self.value(list)?;
        let position = self.value(index)?;
        let span = self.ast.span(index);

        match (items, position) {
            (Value::List(mut items), Value::Int(position)) => {
                let valid_index = usize::try_from(position).ok().filter(|i| *i < items.len());
                valid_index.map(|i| items.swap_remove(i)).ok_or_else(|| {
                    let message = format!(
                        "index {position} is out of range for a list of length {}",
                        items.len()
                    );
                    ExprError::new(ExprErrorKind::Undefined, span, message)
                })
            }
            (items, position) => {
                let message = format!("cannot index {} with {}", items.kind(), position.kind());
                Err(ExprError::new(ExprErrorKind::Type, span, message))
            }
        }
    }
}
