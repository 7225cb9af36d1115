//! Infers the type of an expression without evaluating it.

use crate::expr::ast::{Ast, ExprNode, NodeId};
use crate::expr::ops::{binary_type, call_type};
use crate::expr::{ExprError, ExprErrorKind, Reference, Type};

pub(super) fn infer(ast: &Ast, types: &dyn Fn(&Reference) -> Type) -> Result<Type, ExprError> {
    let Some(root) = ast.root() else { return Ok(Type::Any) };
    kind(ast, types, root)
}

fn demand(
    ast: &Ast,
    id: NodeId,
    found: Type,
    allowed: &[Type],
    what: &str,
) -> Result<(), ExprError> {
    if found == Type::Any || allowed.contains(&found) {
        return Ok(());
    }
    let message = format!("{what}, but this is {found}");
    Err(ExprError::new(ExprErrorKind::Type, ast.span(id), message))
}

/// Infers the type of a node. As in the evaluator, the parser's nesting limit bounds the recursion.
fn kind(ast: &Ast, types: &dyn Fn(&Reference) -> Type, id: NodeId) -> Result<Type, ExprError> {
    let of = |id: NodeId| kind(ast, types, id);
    match ast.node(id) {
        ExprNode::Literal(value) => Ok(value.kind()),
        ExprNode::Name(reference) => Ok(types(reference)),
        ExprNode::Status(_) | ExprNode::Always => Ok(Type::Bool),
        ExprNode::Not(operand) => {
            demand(ast, *operand, of(*operand)?, &[Type::Bool], "`!` expects a bool")?;
            Ok(Type::Bool)
        }
        ExprNode::Negate(operand) => {
            let found = of(*operand)?;
            demand(ast, *operand, found, &[Type::Int, Type::Float], "`-` expects a number")?;
            Ok(found)
        }
        ExprNode::Binary(..) => {
            let mut pending = Vec::new();
            let mut leftmost = id;
            while let ExprNode::Binary(op, left, right) = ast.node(leftmost) {
                pending.push((*op, *right, ast.span(leftmost)));
                leftmost = *left;
            }
            let mut left = of(leftmost)?;
            while let Some((op, right, span)) = pending.pop() {
                left = binary_type(op, left, of(right)?)
                    .map_err(|(kind, message)| ExprError::new(kind, span, message))?;
            }
            Ok(left)
        }
        ExprNode::Choose { condition, yes, no } => {
            demand(ast, *condition, of(*condition)?, &[Type::Bool], "`?` expects a bool")?;
            let (yes, no) = (of(*yes)?, of(*no)?);
            Ok(if yes == no { yes } else { Type::Any })
        }
        ExprNode::List(items) => {
            for item in items {
                of(*item)?;
            }
            Ok(Type::List)
        }
        ExprNode::Index(list, index) => {
            demand(ast, *list, of(*list)?, &[Type::List], "`[ ]` expects a list")?;
            demand(ast, *index, of(*index)?, &[Type::Int], "`[ ]` expects an int index")?;
            Ok(Type::Any)
        }
        ExprNode::Call(function, arguments) => {
            let arguments: Vec<_> = arguments.iter().map(|a| of(*a)).collect::<Result<_, _>>()?;
            call_type(*function, &arguments)
                .map_err(|(kind, message)| ExprError::new(kind, ast.span(id), message))
        }
    }
}
