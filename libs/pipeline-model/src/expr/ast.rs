//! The syntax tree of an expression. Nodes are stored in a flat list, children before parents, so
//! that dropping, iterating and comparing a tree never recurse.

use std::fmt;
use std::ops::Range;

use crate::expr::{DEPTH_MAX, ExprError, ExprErrorKind, Value};

/// A name that an expression refers to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reference {
    /// `params.NAME`
    Param(String),
    /// `git.NAME`; empty outside a Git repository.
    Git(String),
    /// `trigger.kind` (`push`, `pull_request`, `schedule`, `dataset`, `model`, `alarm` or `manual`),
    /// `trigger.pull_request` and `trigger.version` (numbers; 0 if there is none), or
    /// `trigger.base_branch` and `trigger.name` (empty if there is none).
    Trigger(String),
    /// `matrix.AXIS`
    Matrix(String),
    /// `stage.metrics["NAME"]`
    Metric { stage: String, name: String },
    /// `stage.values.KEY`, set by a `KEY=…` line in the stage's `$RUNYARD_OUTPUT`.
    StageValue { stage: String, key: String },
    /// `stage.best.params.NAME`: a hyperparameter of a sweep's best trial.
    BestParam { stage: String, name: String },
    /// `stage.best.value`: the score of a sweep's best trial.
    BestValue { stage: String },
}

impl Reference {
    /// Returns the name of the stage that the value comes from, if it comes from one.
    pub fn stage(&self) -> Option<&str> {
        match self {
            Self::Metric { stage, .. }
            | Self::StageValue { stage, .. }
            | Self::BestParam { stage, .. }
            | Self::BestValue { stage } => Some(stage),
            Self::Param(_) | Self::Git(_) | Self::Trigger(_) | Self::Matrix(_) => None,
        }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Param(name) => write!(f, "params.{name}"),
            Self::Git(name) => write!(f, "git.{name}"),
            Self::Trigger(name) => write!(f, "trigger.{name}"),
            Self::Matrix(axis) => write!(f, "matrix.{axis}"),
            Self::Metric { stage, name } => write!(f, "{stage}.metrics[{name:?}]"),
            Self::StageValue { stage, key } => write!(f, "{stage}.values.{key}"),
            Self::BestParam { stage, name } => write!(f, "{stage}.best.params.{name}"),
            Self::BestValue { stage } => write!(f, "{stage}.best.value"),
        }
    }
}

/// A status function, which tests the outcome of a stage's dependencies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// All dependencies succeeded.
    Success,
    /// At least one dependency failed.
    Failure,
}

/// An index into [`Ast::items`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeId(u32);

#[derive(Debug, Clone, PartialEq)]
pub(super) enum ExprNode {
    Literal(Value),
    Name(Reference),
    Status(Status),
    /// `always()`: evaluates to true and counts as a status function.
    Always,
    Not(NodeId),
    Negate(NodeId),
    Binary(BinaryOp, NodeId, NodeId),
    Conditional {
        condition: NodeId,
        if_true: NodeId,
        if_false: NodeId,
    },
    List(Vec<NodeId>),
    Index(NodeId, NodeId),
    Call(Function, Vec<NodeId>),
}

/// A binary operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BinaryOp {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
    In,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl BinaryOp {
    pub(super) fn symbol(self) -> &'static str {
        match self {
            Self::Or => "||",
            Self::And => "&&",
            Self::Equal => "==",
            Self::NotEqual => "!=",
            Self::Less => "<",
            Self::LessEqual => "<=",
            Self::Greater => ">",
            Self::GreaterEqual => ">=",
            Self::In => "in",
            Self::Add => "+",
            Self::Subtract => "-",
            Self::Multiply => "*",
            Self::Divide => "/",
            Self::Remainder => "%",
        }
    }
}

/// A built-in function. String functions can also be called as methods, as in
/// `text.startsWith("x")`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Function {
    Size,
    StartsWith,
    EndsWith,
    Contains,
    ToInt,
    ToFloat,
    ToString,
}

impl Function {
    pub(super) const ALL: &'static [(&'static str, Function)] = &[
        ("size", Function::Size),
        ("startsWith", Function::StartsWith),
        ("endsWith", Function::EndsWith),
        ("contains", Function::Contains),
        ("int", Function::ToInt),
        ("float", Function::ToFloat),
        ("double", Function::ToFloat),
        ("string", Function::ToString),
    ];

    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .iter()
            .find(|(function_name, _)| *function_name == name)
            .map(|(_, function)| *function)
    }

    pub(super) fn arity(self) -> usize {
        match self {
            Self::Size | Self::ToInt | Self::ToFloat | Self::ToString => 1,
            Self::StartsWith | Self::EndsWith | Self::Contains => 2,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Ast {
    items: Vec<AstItem>,
}

#[derive(Debug, Clone, PartialEq)]
struct AstItem {
    node: ExprNode,
    span: Range<usize>,
    /// The recursion depth needed to walk this node's subtree.
    height: usize,
}

impl Ast {
    /// Appends a node whose children have already been added. Fails if the tree would be deeper
    /// than `DEPTH_MAX`.
    pub(super) fn push(&mut self, node: ExprNode, span: Range<usize>) -> Result<NodeId, ExprError> {
        let height_above =
            |ids: &[NodeId]| ids.iter().map(|id| self.item(*id).height + 1).max().unwrap_or(0);
        let height = match &node {
            ExprNode::Literal(_) | ExprNode::Name(_) | ExprNode::Status(_) | ExprNode::Always => 0,
            ExprNode::Not(operand) | ExprNode::Negate(operand) => height_above(&[*operand]),
            // The left side of an operator chain is walked in a loop, so it adds no depth.
            ExprNode::Binary(_, left, right) => {
                self.item(*left).height.max(height_above(&[*right]))
            }
            ExprNode::Conditional { condition, if_true, if_false } => {
                height_above(&[*condition, *if_true, *if_false])
            }
            ExprNode::List(items) => height_above(items),
            ExprNode::Index(list, index) => height_above(&[*list, *index]),
            ExprNode::Call(_, arguments) => height_above(arguments),
        };

        if height > DEPTH_MAX {
            let message = format!("the expression is nested deeper than {DEPTH_MAX} levels");
            return Err(ExprError::new(ExprErrorKind::Limit, span, message));
        }

        let id = NodeId(
            u32::try_from(self.items.len()).expect("a 4 KiB source has fewer than 2^32 nodes"),
        );
        self.items.push(AstItem { node, span, height });
        Ok(id)
    }

    fn item(&self, id: NodeId) -> &AstItem {
        &self.items[id.0 as usize]
    }

    pub(super) fn node(&self, id: NodeId) -> &ExprNode {
        &self.item(id).node
    }

    pub(super) fn span(&self, id: NodeId) -> Range<usize> {
        self.item(id).span.clone()
    }

    /// Returns the root, which is the last node. A parsed tree always has one.
    pub(super) fn root(&self) -> Option<NodeId> {
        Some(NodeId(u32::try_from(self.items.len().checked_sub(1)?).ok()?))
    }

    pub(super) fn root_span(&self) -> Range<usize> {
        self.root().map_or(0..0, |id| self.span(id))
    }

    pub(super) fn references(&self) -> impl Iterator<Item = (&Reference, Range<usize>)> {
        self.items.iter().filter_map(|item| match &item.node {
            ExprNode::Name(reference) => Some((reference, item.span.clone())),
            _ => None,
        })
    }

    pub(super) fn calls_status_function(&self) -> bool {
        self.items.iter().any(|item| matches!(item.node, ExprNode::Status(_) | ExprNode::Always))
    }
}
