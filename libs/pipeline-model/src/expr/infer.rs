//! Infers the type of an expression without evaluating it.

use crate::expr::ast::{Ast, ExprNode, NodeId};
use crate::expr::ops::{binary_type, call_type};
use crate::expr::{ExprError, ExprErrorKind, Reference, Type};

pub(super) fn infer(
    ast: &Ast,
    reference_type: &dyn Fn(&Reference) -> Type,
) -> Result<Type, ExprError> {
    let Some(root) = ast.root() else { return Ok(Type::Any) };
    node_type(ast, reference_type, root)
}

fn expect_type(
    ast: &Ast,
    id: NodeId,
    actual: Type,
    allowed: &[Type],
    expectation: &str,
) -> Result<(), ExprError> {
    if actual == Type::Any || allowed.contains(&actual) {
        return Ok(());
    }
    let message = format!("{expectation}, but this is {actual}");
    Err(ExprError::new(ExprErrorKind::Type, ast.span(id), message))
}

/// Infers the type of a node. As in the evaluator, the parser's nesting limit bounds the recursion.
fn node_type(
    ast: &Ast,
    reference_type: &dyn Fn(&Reference) -> Type,
    id: NodeId,
) -> Result<Type, ExprError> {
    let type_of = |id: NodeId| node_type(ast, reference_type, id);
    match ast.node(id) {
        ExprNode::Literal(value) => Ok(value.kind()),
        ExprNode::Name(reference) => Ok(reference_type(reference)),
        ExprNode::Status(_) | ExprNode::Always => Ok(Type::Bool),
        ExprNode::Not(operand) => {
            expect_type(ast, *operand, type_of(*operand)?, &[Type::Bool], "`!` expects a bool")?;
            Ok(Type::Bool)
        }
        ExprNode::Negate(operand) => {
            let actual = type_of(*operand)?;
            expect_type(ast, *operand, actual, &[Type::Int, Type::Float], "`-` expects a number")?;
            Ok(actual)
        }
        ExprNode::Binary(..) => {
            let mut pending = Vec::new();
            let mut leftmost = id;
            while let ExprNode::Binary(op, left, right) = ast.node(leftmost) {
                pending.push((*op, *right, ast.span(leftmost)));
                leftmost = *left;
            }

            let mut left = type_of(leftmost)?;
            while let Some((op, right, span)) = pending.pop() {
                left = binary_type(op, left, type_of(right)?)
                    .map_err(|(kind, message)| ExprError::new(kind, span, message))?;
            }
            Ok(left)
        }
        ExprNode::Conditional { condition, if_true, if_false } => {
            expect_type(
                ast,
                *condition,
                type_of(*condition)?,
                &[Type::Bool],
                "`?` expects a bool",
            )?;
            let (if_true, if_false) = (type_of(*if_true)?, type_of(*if_false)?);
            Ok(if if_true == if_false { if_true } else { Type::Any })
        }
        ExprNode::List(items) => {
            for item in items {
                type_of(*item)?;
            }
            Ok(Type::List)
        }
        ExprNode::Index(list, index) => {
            expect_type(ast, *list, type_of(*list)?, &[Type::List], "`[ ]` expects a list")?;
            expect_type(ast, *index, type_of(*index)?, &[Type::Int], "`[ ]` expects an int index")?;
            Ok(Type::Any)
        }
        ExprNode::Call(function, arguments) => {
            let arguments: Vec<_> =
                arguments.iter().map(|argument| type_of(*argument)).collect::<Result<_, _>>()?;
            call_type(*function, &arguments)
                .map_err(|(kind, message)| ExprError::new(kind, ast.span(id), message))
        }
    }
}
