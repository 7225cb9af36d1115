//! Typing rules and implementations of the operators and built-in functions.

use std::cmp::Ordering;

use crate::expr::ast::{BinaryOp, Function};
use crate::expr::{ExprErrorKind, STRING_BYTES_MAX, Type, Value};
use crate::number::{TWO_POW_63, compare_int_to_float, parse_float};

/// An error without a span, which the caller adds.
pub(super) type OpError = (ExprErrorKind, String);

fn type_mismatch(op: BinaryOp, left: Type, right: Type) -> OpError {
    (ExprErrorKind::Type, format!("cannot apply `{}` to {left} and {right}", op.symbol()))
}

/// Returns the type of `left op right`. `Any` is compatible with every type.
pub(super) fn binary_type(op: BinaryOp, left: Type, right: Type) -> Result<Type, OpError> {
    use Type::{Any, Bool, Float, Int, List, String};
    let is_numeric = |kind: Type| matches!(kind, Int | Float | Any);
    let both_are =
        |expected: Type| (left == expected || left == Any) && (right == expected || right == Any);
    let both_numeric = is_numeric(left) && is_numeric(right);

    let result = match op {
        BinaryOp::Or | BinaryOp::And => both_are(Bool).then_some(Bool),
        BinaryOp::Equal | BinaryOp::NotEqual => {
            (both_numeric || both_are(left) || both_are(right)).then_some(Bool)
        }
        BinaryOp::Less | BinaryOp::LessEqual | BinaryOp::Greater | BinaryOp::GreaterEqual => {
            (both_numeric || both_are(String)).then_some(Bool)
        }
        BinaryOp::In => matches!(right, List | Any).then_some(Bool),
        BinaryOp::Remainder => both_are(Int).then_some(Int),
        BinaryOp::Add | BinaryOp::Subtract | BinaryOp::Multiply | BinaryOp::Divide => {
            match (left, right) {
                (Int, Int) => Some(Int),
                (Int | Float, Int | Float) => Some(Float),
                (String, String) if op == BinaryOp::Add => Some(String),
                (Any, Int | Float | Any) | (Int | Float, Any) => Some(Any),
                (Any, String) | (String, Any) if op == BinaryOp::Add => Some(String),
                _ => None,
            }
        }
    };
    result.ok_or_else(|| type_mismatch(op, left, right))
}

/// Compares two values. Returns `None` if either is NaN or their types have no ordering.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Int(a), Value::Int(b)) => Some(a.cmp(b)),
        (Value::Float(a), Value::Float(b)) => a.partial_cmp(b),
        (Value::Int(a), Value::Float(b)) => compare_int_to_float(*a, *b),
        (Value::Float(a), Value::Int(b)) => compare_int_to_float(*b, *a).map(Ordering::reverse),
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        _ => None,
    }
}

fn equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Bool(a), Value::Bool(b)) => a == b,
        (Value::List(a), Value::List(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| equal(a, b))
        }
        _ => compare(left, right) == Some(Ordering::Equal),
    }
}

/// Evaluates `left op right`. The evaluator handles the short-circuiting of `&&` and `||`.
pub(super) fn binary(op: BinaryOp, left: Value, right: Value) -> Result<Value, OpError> {
    binary_type(op, left.kind(), right.kind())?;

    let test_ordering =
        |accept: fn(Ordering) -> bool| Ok(Value::Bool(compare(&left, &right).is_some_and(accept)));
    match op {
        BinaryOp::Equal => Ok(Value::Bool(equal(&left, &right))),
        BinaryOp::NotEqual => Ok(Value::Bool(!equal(&left, &right))),
        BinaryOp::Less => test_ordering(Ordering::is_lt),
        BinaryOp::LessEqual => test_ordering(Ordering::is_le),
        BinaryOp::Greater => test_ordering(Ordering::is_gt),
        BinaryOp::GreaterEqual => test_ordering(Ordering::is_ge),
        BinaryOp::In => match &right {
            Value::List(items) => Ok(Value::Bool(items.iter().any(|item| equal(&left, item)))),
            operand => Err(type_mismatch(op, left.kind(), operand.kind())),
        },
        BinaryOp::Or | BinaryOp::And => match (left, right) {
            (Value::Bool(a), Value::Bool(b)) => {
                Ok(Value::Bool(if op == BinaryOp::Or { a || b } else { a && b }))
            }
            (left, right) => Err(type_mismatch(op, left.kind(), right.kind())),
        },
        BinaryOp::Add
        | BinaryOp::Subtract
        | BinaryOp::Multiply
        | BinaryOp::Divide
        | BinaryOp::Remainder => arithmetic(op, left, right),
    }
}

fn arithmetic(op: BinaryOp, left: Value, right: Value) -> Result<Value, OpError> {
    match (left, right) {
        (Value::String(mut a), Value::String(b)) if op == BinaryOp::Add => {
            if a.len() + b.len() > STRING_BYTES_MAX {
                return Err((ExprErrorKind::Limit, too_long_message()));
            }
            a.push_str(&b);
            Ok(Value::String(a))
        }
        (Value::Int(a), Value::Int(b)) => {
            let result = match op {
                BinaryOp::Add => a.checked_add(b),
                BinaryOp::Subtract => a.checked_sub(b),
                BinaryOp::Multiply => a.checked_mul(b),
                BinaryOp::Divide => a.checked_div(b),
                _ => a.checked_rem(b),
            };
            result.map(Value::Int).ok_or_else(|| arithmetic_error(op, b == 0))
        }
        (left, right) => {
            let mismatch = || type_mismatch(op, left.kind(), right.kind());
            let (Some(a), Some(b)) = (as_float(&left), as_float(&right)) else {
                return Err(mismatch());
            };

            let right_is_zero = b == 0.0;
            let result = match op {
                BinaryOp::Add => a + b,
                BinaryOp::Subtract => a - b,
                BinaryOp::Multiply => a * b,
                BinaryOp::Divide if right_is_zero => {
                    return Err(arithmetic_error(op, right_is_zero));
                }
                BinaryOp::Divide => a / b,
                _ => return Err(mismatch()),
            };

            // A metric may be NaN or infinite, but a non-finite result from finite operands is an
            // overflow error.
            if !result.is_finite() && a.is_finite() && b.is_finite() {
                return Err(arithmetic_error(op, right_is_zero));
            }
            Ok(Value::Float(result))
        }
    }
}

fn arithmetic_error(op: BinaryOp, right_is_zero: bool) -> OpError {
    let is_division = matches!(op, BinaryOp::Divide | BinaryOp::Remainder);
    let message = if right_is_zero && is_division {
        "division by zero".to_owned()
    } else {
        format!("the result of `{}` overflows", op.symbol())
    };
    (ExprErrorKind::Arithmetic, message)
}

fn too_long_message() -> String {
    format!("the string exceeds the limit of {STRING_BYTES_MAX} bytes")
}

/// Converts a number to the nearest float.
fn as_float(value: &Value) -> Option<f64> {
    match value {
        Value::Int(value) => Some(*value as f64),
        Value::Float(value) => Some(*value),
        Value::Bool(_) | Value::String(_) | Value::List(_) => None,
    }
}

/// Returns the result type of a call. The parser has already checked the number of arguments.
pub(super) fn call_type(function: Function, arguments: &[Type]) -> Result<Type, OpError> {
    use Type::{Any, Bool, Float, Int, List, String};
    let (allowed, result): (&[Type], Type) = match function {
        Function::Size => (&[String, List], Int),
        Function::StartsWith | Function::EndsWith | Function::Contains => (&[String], Bool),
        Function::ToInt => (&[Int, Float, String], Int),
        Function::ToFloat => (&[Int, Float, String], Float),
        Function::ToString => (&[Bool, Int, Float, String], String),
    };

    match arguments.iter().find(|kind| **kind != Any && !allowed.contains(kind)) {
        None => Ok(result),
        Some(kind) => {
            let name = Function::ALL
                .iter()
                .find(|(_, candidate)| *candidate == function)
                .map_or("", |(function_name, _)| function_name);
            Err((ExprErrorKind::Type, format!("cannot apply `{name}` to {kind}")))
        }
    }
}

/// Evaluates a function call.
pub(super) fn call(function: Function, arguments: &[Value]) -> Result<Value, OpError> {
    let kinds: Vec<_> = arguments.iter().map(Value::kind).collect();
    call_type(function, &kinds)?;

    let conversion_error = |text: String| (ExprErrorKind::Arithmetic, text);
    Ok(match (function, arguments) {
        (Function::Size, [Value::String(text)]) => Value::Int(saturating_i64(text.chars().count())),
        (Function::Size, [Value::List(items)]) => Value::Int(saturating_i64(items.len())),
        (Function::StartsWith, [Value::String(a), Value::String(b)]) => {
            Value::Bool(a.starts_with(b.as_str()))
        }
        (Function::EndsWith, [Value::String(a), Value::String(b)]) => {
            Value::Bool(a.ends_with(b.as_str()))
        }
        (Function::Contains, [Value::String(a), Value::String(b)]) => {
            Value::Bool(a.contains(b.as_str()))
        }
        (Function::ToInt, [Value::Int(value)]) => Value::Int(*value),
        (Function::ToInt, [Value::Float(value)]) => {
            // The cast truncates, and any value within these bounds fits in an `i64`.
            if !(-TWO_POW_63..TWO_POW_63).contains(value) {
                return Err(conversion_error(format!("`{value}` is out of range for an int")));
            }
            Value::Int(*value as i64)
        }
        (Function::ToInt, [Value::String(text)]) => {
            let value = text
                .trim()
                .parse()
                .map_err(|_| conversion_error(format!("cannot convert {text:?} to an int")))?;
            Value::Int(value)
        }
        (Function::ToFloat, [Value::String(text)]) => {
            let value = parse_float(text.trim());
            Value::Float(
                value.ok_or_else(|| {
                    conversion_error(format!("cannot convert {text:?} to a float"))
                })?,
            )
        }
        (Function::ToFloat, [value]) => match as_float(value) {
            Some(value) => Value::Float(value),
            None => return Err(conversion_error("cannot convert this value to a float".into())),
        },
        (Function::ToString, [value]) => Value::String(format_expression_value(value)?),
        _ => return Err((ExprErrorKind::Type, "wrong number of arguments".into())),
    })
}

fn saturating_i64(value: usize) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Formats a value as `string()` and `${{ }}` do.
pub(super) fn format_expression_value(value: &Value) -> Result<String, OpError> {
    Ok(match value {
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Float(value) => format!("{value:?}"),
        Value::String(value) => value.clone(),
        Value::List(_) => {
            return Err((ExprErrorKind::Type, "cannot convert a list to a string".into()));
        }
    })
}
