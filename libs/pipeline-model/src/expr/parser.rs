//! Parses tokens into a syntax tree by precedence climbing. Nesting depth is limited, and chains at
//! one precedence level (`a + b + c`) are parsed in a loop.

use std::ops::Range;

use crate::expr::ast::{Ast, BinaryOp, ExprNode, Function, NodeId, Reference, Status};
use crate::expr::lexer::{Token, tokens};
use crate::expr::{DEPTH_MAX, ExprError, ExprErrorKind, SOURCE_BYTES_MAX, Value};

/// Parses a whole expression.
pub(super) fn parse(source: &str) -> Result<Ast, ExprError> {
    if source.len() > SOURCE_BYTES_MAX {
        let message = format!(
            "the expression is {} bytes long; the limit is {SOURCE_BYTES_MAX}",
            source.len()
        );
        return Err(ExprError::new(ExprErrorKind::Limit, 0..source.len(), message));
    }

    let mut parser = Parser {
        tokens: tokens(source)?,
        position: 0,
        end: source.len(),
        depth: 0,
        ast: Ast::default(),
    };
    parser.expression(MIN_POWER)?;

    match parser.tokens.get(parser.position) {
        None => Ok(parser.ast),
        Some((_, span)) => Err(syntax_error(span.clone(), "expected the end of the expression")),
    }
}

fn syntax_error(span: Range<usize>, message: impl Into<String>) -> ExprError {
    ExprError::new(ExprErrorKind::Syntax, span, message)
}

struct Parser {
    tokens: Vec<(Token, Range<usize>)>,
    /// The index of the next token.
    position: usize,
    /// The length of the source, in bytes.
    end: usize,
    depth: usize,
    ast: Ast,
}

/// The binding power below that of every operator, for parsing a complete expression.
const MIN_POWER: u8 = 0;
/// The binding power of `? :`, which has the lowest precedence.
const CONDITIONAL_POWER: u8 = 1;

/// Returns the binary operator that `token` stands for, and its binding power.
fn operator(token: &Token) -> Option<(BinaryOp, u8)> {
    Some(match token {
        Token::Symbol("||") => (BinaryOp::Or, 2),
        Token::Symbol("&&") => (BinaryOp::And, 3),
        Token::Symbol("==") => (BinaryOp::Equal, 4),
        Token::Symbol("!=") => (BinaryOp::NotEqual, 4),
        Token::Symbol("<") => (BinaryOp::Less, 4),
        Token::Symbol("<=") => (BinaryOp::LessEqual, 4),
        Token::Symbol(">") => (BinaryOp::Greater, 4),
        Token::Symbol(">=") => (BinaryOp::GreaterEqual, 4),
        Token::Word(word) if word == "in" => (BinaryOp::In, 4),
        Token::Symbol("+") => (BinaryOp::Add, 5),
        Token::Symbol("-") => (BinaryOp::Subtract, 5),
        Token::Symbol("*") => (BinaryOp::Multiply, 6),
        Token::Symbol("/") => (BinaryOp::Divide, 6),
        Token::Symbol("%") => (BinaryOp::Remainder, 6),
        _ => return None,
    })
}

impl Parser {
    fn peek(&self) -> Option<&Token> {
        self.tokens.get(self.position).map(|(token, _)| token)
    }

    /// Returns the span of the next token, or an empty span at the end of the source.
    fn next_span(&self) -> Range<usize> {
        self.tokens.get(self.position).map_or(self.end..self.end, |(_, span)| span.clone())
    }

    /// Returns the byte offset at which the last consumed token ends.
    fn consumed_end(&self) -> usize {
        let (_, span) = &self.tokens[self.position - 1];
        span.end
    }

    fn eat(&mut self, symbol: &str) -> bool {
        let is_next =
            matches!(self.peek(), Some(Token::Symbol(next_symbol)) if *next_symbol == symbol);
        self.position += usize::from(is_next);
        is_next
    }

    fn expect(&mut self, symbol: &str) -> Result<(), ExprError> {
        if self.eat(symbol) {
            return Ok(());
        }
        Err(syntax_error(self.next_span(), format!("expected `{symbol}`")))
    }

    /// Runs `parse` one nesting level deeper, enforcing the depth limit.
    fn nested<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, ExprError>,
    ) -> Result<T, ExprError> {
        if self.depth >= DEPTH_MAX {
            let message = format!("the expression is nested deeper than {DEPTH_MAX} levels");
            return Err(ExprError::new(ExprErrorKind::Limit, self.next_span(), message));
        }

        self.depth += 1;
        let result = parse(self);
        self.depth -= 1;
        result
    }

    /// Parses an expression whose operators bind more tightly than `power`.
    fn expression(&mut self, power: u8) -> Result<NodeId, ExprError> {
        let mut left = self.unary()?;
        while let Some((op, op_power)) = self.peek().and_then(operator) {
            if op_power <= power {
                return Ok(left);
            }
            self.position += 1;
            let right = self.expression(op_power)?;
            let span = self.ast.span(left).start..self.ast.span(right).end;
            left = self.ast.push(ExprNode::Binary(op, left, right), span)?;
        }

        if power < CONDITIONAL_POWER && self.eat("?") {
            let if_true = self.nested(|parser| parser.expression(MIN_POWER))?;
            self.expect(":")?;
            let if_false = self.nested(|parser| parser.expression(MIN_POWER))?;
            let span = self.ast.span(left).start..self.ast.span(if_false).end;
            left = self
                .ast
                .push(ExprNode::Conditional { condition: left, if_true, if_false }, span)?;
        }
        Ok(left)
    }

    fn unary(&mut self) -> Result<NodeId, ExprError> {
        let start = self.next_span().start;
        let is_minus = match self.peek() {
            Some(Token::Symbol("!")) => false,
            Some(Token::Symbol("-")) => true,
            _ => return self.postfix(),
        };
        self.position += 1;

        let operand = self.nested(Self::unary)?;
        let span = start..self.ast.span(operand).end;
        let node = if is_minus { ExprNode::Negate(operand) } else { ExprNode::Not(operand) };
        self.ast.push(node, span)
    }

    /// Parses the postfix forms `x[i]` and `x.method(…)`.
    fn postfix(&mut self) -> Result<NodeId, ExprError> {
        let mut value = self.primary()?;
        loop {
            let start = self.ast.span(value).start;
            if self.eat("[") {
                let index = self.nested(|parser| parser.expression(MIN_POWER))?;
                self.expect("]")?;
                let end = self.consumed_end();
                value = self.ast.push(ExprNode::Index(value, index), start..end)?;
            } else if self.eat(".") {
                let (name, span) = self.word("a method")?;
                let Some(function) = Function::from_name(&name) else {
                    return Err(unknown_function(span, &name));
                };
                self.expect("(")?;
                value = self.call(function, vec![value], start, span)?;
            } else {
                return Ok(value);
            }
        }
    }

    fn word(&mut self, expected: &str) -> Result<(String, Range<usize>), ExprError> {
        match self.tokens.get(self.position) {
            Some((Token::Word(word), span)) => {
                let spanned_word = (word.clone(), span.clone());
                self.position += 1;
                Ok(spanned_word)
            }
            _ => Err(syntax_error(self.next_span(), format!("expected {expected}"))),
        }
    }

    fn primary(&mut self) -> Result<NodeId, ExprError> {
        let Some((token, span)) = self.tokens.get(self.position).cloned() else {
            return Err(syntax_error(self.next_span(), "expected a value"));
        };
        self.position += 1;

        let value = match token {
            Token::Int(value) => Value::Int(value),
            Token::Float(value) => Value::Float(value),
            Token::Text(value) => Value::String(value),
            Token::Symbol("(") => {
                let inner = self.nested(|parser| parser.expression(MIN_POWER))?;
                self.expect(")")?;
                return Ok(inner);
            }
            Token::Symbol("[") => {
                let items = self.list("]")?;
                let end = self.consumed_end();
                return self.ast.push(ExprNode::List(items), span.start..end);
            }
            Token::Symbol(_) => return Err(syntax_error(span, "expected a value")),
            Token::Word(word) => match word.as_str() {
                "true" => Value::Bool(true),
                "false" => Value::Bool(false),
                _ if self.eat("(") => return self.function(&word, span),
                _ => return self.reference(word, span),
            },
        };
        self.ast.push(ExprNode::Literal(value), span)
    }

    /// Parses comma-separated items up to and including `close`.
    fn list(&mut self, close: &str) -> Result<Vec<NodeId>, ExprError> {
        let mut items = Vec::new();
        if self.eat(close) {
            return Ok(items);
        }

        loop {
            items.push(self.nested(|parser| parser.expression(MIN_POWER))?);
            if self.eat(close) {
                return Ok(items);
            }
            self.expect(",")?;
        }
    }

    fn function(&mut self, name: &str, span: Range<usize>) -> Result<NodeId, ExprError> {
        let node = match name {
            "success" => ExprNode::Status(Status::Success),
            "failure" => ExprNode::Status(Status::Failure),
            "always" => ExprNode::Always,
            _ => {
                let Some(function) = Function::from_name(name) else {
                    return Err(unknown_function(span, name));
                };
                return self.call(function, Vec::new(), span.start, span);
            }
        };

        self.expect(")")?;
        let end = self.consumed_end();
        self.ast.push(node, span.start..end)
    }

    /// Parses the arguments after `(` and appends them to `arguments`, which holds the receiver of
    /// a method call.
    fn call(
        &mut self,
        function: Function,
        mut arguments: Vec<NodeId>,
        start: usize,
        name_span: Range<usize>,
    ) -> Result<NodeId, ExprError> {
        arguments.extend(self.list(")")?);
        if arguments.len() != function.arity() {
            let message = format!(
                "wrong number of arguments: expected {}, found {}",
                function.arity(),
                arguments.len()
            );
            return Err(syntax_error(name_span, message));
        }

        let end = self.consumed_end();
        self.ast.push(ExprNode::Call(function, arguments), start..end)
    }

    /// Parses a reference: `params.x`, `git.x`, `trigger.x`, `matrix.x`, `stage.metrics["x"]`,
    /// `stage.values.x`, `stage.best.…` or `stages["s"].…`.
    fn reference(&mut self, root: String, span: Range<usize>) -> Result<NodeId, ExprError> {
        let reference = match root.as_str() {
            "params" => Reference::Param(self.member("params.lr")?),
            "git" => Reference::Git(self.member("git.branch")?),
            "matrix" => Reference::Matrix(self.member("matrix.seed")?),
            _ => {
                // A stage may be named `trigger`, so the field decides which one is meant.
                let is_trigger = root == "trigger";
                let stage = if root == "stages" { self.member("stages[\"train\"]")? } else { root };
                let example = "train.metrics[\"acc\"]";
                let field = self.member(if is_trigger { "trigger.kind" } else { example })?;
                let field_end = self.consumed_end();

                match field.as_str() {
                    "metrics" => Reference::Metric { stage, name: self.member(example)? },
                    "values" => {
                        Reference::StageValue { stage, key: self.member("train.values.k")? }
                    }
                    "best" => self.best_trial(stage, span.start)?,
                    _ if is_trigger => Reference::Trigger(field),
                    _ => {
                        let roots = ["params", "git", "trigger", "matrix", "stages"];
                        let message = match crate::messages::closest_match(&stage, roots) {
                            Some(root) if root != stage => {
                                format!("unknown name `{stage}`; did you mean `{root}`?")
                            }
                            _ => format!(
                                "`{stage}` has no field `{field}`; expected `metrics`, `values` or `best`"
                            ),
                        };
                        return Err(syntax_error(span.start..field_end, message));
                    }
                }
            }
        };

        let end = self.consumed_end();
        self.ast.push(ExprNode::Name(reference), span.start..end)
    }

    /// Parses what follows `stage.best`.
    fn best_trial(&mut self, stage: String, start: usize) -> Result<Reference, ExprError> {
        let example = "search.best.params.lr";
        match self.member(example)?.as_str() {
            "value" => Ok(Reference::BestValue { stage }),
            "params" => Ok(Reference::BestParam { stage, name: self.member(example)? }),
            field => {
                let message =
                    format!("`best` has no field `{field}`; expected `value` or `params`");
                Err(syntax_error(start..self.consumed_end(), message))
            }
        }
    }

    /// Parses a member access: `.name` or `["name"]`. `example` is shown in the error message.
    fn member(&mut self, example: &str) -> Result<String, ExprError> {
        if self.eat(".") {
            return self.word("a name").map(|(word, _)| word);
        }

        let next_span = self.next_span();
        if self.eat("[") {
            if let Some(Token::Text(name)) = self.peek().cloned() {
                self.position += 1;
                self.expect("]")?;
                return Ok(name);
            }
            return Err(syntax_error(self.next_span(), "expected a quoted name"));
        }
        Err(syntax_error(
            next_span,
            format!("incomplete reference; expected a form such as `{example}`"),
        ))
    }
}

fn unknown_function(span: Range<usize>, name: &str) -> ExprError {
    let functions = Function::ALL.iter().map(|(function_name, _)| *function_name);
    let candidates = functions.chain(["success", "failure", "always"]);
    let message = match crate::messages::closest_match(name, candidates) {
        Some(suggestion) => format!("unknown function `{name}`; did you mean `{suggestion}`?"),
        None => format!("unknown function `{name}`"),
    };
    syntax_error(span, message)
}
