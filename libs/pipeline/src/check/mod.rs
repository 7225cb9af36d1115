//! Second pass: references are followed, the graph is ordered, names and expressions are checked.

mod collisions;
mod expressions;
mod gates;
mod graph;
mod links;
mod secrets;
mod sizes;
mod variables;

use runyard_types::PipelineName;

use crate::model::{Pipeline, Stage};
use crate::read::{PipelineDraft, ReadContext};

/// Checks what the first pass left. `None` where the graph has no order or the name is missing; the
/// findings say why.
pub(crate) fn check(cx: &mut ReadContext<'_>, mut draft: PipelineDraft) -> Option<Pipeline> {
    expressions::check(cx, &mut draft);
    links::check(cx, &draft);
    gates::check(cx, &draft);
    collisions::check(cx, &draft);
    secrets::check(cx, &draft);
    sizes::check(cx, &draft);
    variables::check(cx, &draft);
    let order = graph::order(cx, &draft)?;
    let name: PipelineName = draft.name?;
    let mut stages: Vec<Option<Stage>> =
        draft.stages.into_iter().map(|draft| Some(graph::with_needs(draft))).collect();
    let stages = order.into_iter().filter_map(|index| stages[index].take()).collect();
    let params = draft.params.into_iter().map(|(name, (param, _))| (name, param)).collect();
    Some(Pipeline { version: 1, name, params, stages })
}
