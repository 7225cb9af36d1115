//! Gates' verdicts, and the moves of model aliases. `alias_targets` has the one function that
//! writes an alias.

mod alias;
mod alias_targets;
mod alias_view;
mod anchors;
mod champion;
mod gate;
mod gate_override;
mod promote;
mod siblings;

pub(super) use alias_targets::AliasWrite;
