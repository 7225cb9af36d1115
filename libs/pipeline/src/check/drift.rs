//! Finds the champion with whose training data a `drift` check compares if it has no `against`.
//!
//! The parser does this, because a run of only some stages may lack the gate that names the champion.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use runyard_types::{AliasName, ModelName, StageName};

use crate::codes::Code;
use crate::model::{DriftBaseline, Input, ModelAt, ModelRef, RegisterAs, Source, Stage, StageKind};
use crate::read::{PipelineDraft, ReadContext, StagePart};

const CHAMPION_ALIAS: &str = "champion";
/// Enough to tell one champion from several, and to name some of them.
const CANDIDATES_MAX: usize = 4;

/// How a pipeline mentions a model. The first kind is the best sign that it is the champion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mention {
    PromotedToChampion,
    PromotedToOtherAlias,
    GateBaseline,
    Registered,
}

/// The models that some stages mention, best first.
#[derive(Debug, Clone, Default)]
struct Candidates(BTreeSet<(Mention, ModelRef)>);

impl Candidates {
    fn of_stage(stage: &Stage) -> Self {
        let mut mentions = Vec::new();
        if let StageKind::Gate(gate) = &stage.kind {
            mentions.extend(gate.promote.iter().map(|promote| {
                let mention = if promote.alias.as_str() == CHAMPION_ALIAS {
                    Mention::PromotedToChampion
                } else {
                    Mention::PromotedToOtherAlias
                };
                (mention, at_alias(&promote.model, promote.alias.clone()))
            }));
            let baselines = gate.against.iter().map(|against| against.model.clone());
            mentions.extend(baselines.map(|model| (Mention::GateBaseline, model)));
        }
        for output in stage.outputs.values() {
            if let Some(RegisterAs::Model(name)) = &output.register {
                let alias = AliasName::new(CHAMPION_ALIAS).expect("a valid constant");
                mentions.push((Mention::Registered, at_alias(name, alias)));
            }
        }

        let mut candidates = Self::default();
        candidates.add(&Self(mentions.into_iter().collect()));
        candidates
    }

    fn add(&mut self, other: &Self) {
        self.0 = self.0.union(&other.0).take(CANDIDATES_MAX).cloned().collect();
    }

    /// Returns the models with the best kind of mention.
    fn best(&self) -> Vec<&ModelRef> {
        let best_mention = self.0.first().map(|(mention, _)| *mention);
        let best = self.0.iter().filter(|(mention, _)| Some(*mention) == best_mention);
        best.map(|(_, model)| model).collect()
    }
}

fn at_alias(name: &ModelName, alias: AliasName) -> ModelRef {
    ModelRef { name: name.clone(), at: ModelAt::Alias(alias) }
}

/// Gives each `drift` check its `against`: the champion that the stage or those after it mention, or
/// else the only one of the pipeline. `order` has the stages' indexes in dependency order.
pub(super) fn resolve_baselines(
    cx: &mut ReadContext<'_>,
    pipeline: &mut PipelineDraft,
    order: &[usize],
) {
    let mut anywhere = Candidates::default();
    pipeline.stages.iter().for_each(|draft| anywhere.add(&Candidates::of_stage(&draft.stage)));
    // An invalid gate or output may be the one that names the champion.
    let is_complete = !cx.has_errors();

    let mut downstream: BTreeMap<StageName, Candidates> = BTreeMap::new();
    for &index in order.iter().rev() {
        let draft = &mut pipeline.stages[index];
        let mut candidates = downstream.remove(&draft.stage.name).unwrap_or_default();
        candidates.add(&Candidates::of_stage(&draft.stage));
        if !candidates.0.is_empty() {
            for link in &draft.links {
                downstream.entry(link.to.clone()).or_default().add(&candidates);
            }
        }

        let champions = if candidates.0.is_empty() { anywhere.best() } else { candidates.best() };
        for (name, input) in &mut draft.stage.inputs {
            let span = draft.spans.get(&StagePart::Input(name.clone())).unwrap_or(&draft.span);
            report_comparison_with_itself(cx, input, span);
            if is_complete {
                set_champion(cx, input, &champions, span);
            }
        }
    }
}

fn set_champion(
    cx: &mut ReadContext<'_>,
    input: &mut Input,
    champions: &[&ModelRef],
    span: &Range<usize>,
) {
    let drifts = input.checks.iter_mut().filter_map(|check| check.drift.as_mut());
    for drift in drifts.filter(|drift| drift.against.is_none()) {
        if let [champion] = champions {
            drift.against = Some(DriftBaseline::Model(ModelRef::clone(champion)));
            continue;
        }

        let names: Vec<_> = champions.iter().map(|model| format!("`{model}`")).collect();
        let reason = if names.is_empty() {
            "the pipeline promotes and registers no model".to_owned()
        } else {
            format!("there are several champions: {}", names.join(", "))
        };
        cx.error(Code::MissingKey, span, format!("`drift` needs `against`, because {reason}"));
        cx.help(
            "write `against: dataset://NAME@VERSION`, or `against: model://NAME@champion` for the data \
             on which that model was trained",
        );
        return;
    }
}

fn report_comparison_with_itself(cx: &mut ReadContext<'_>, input: &Input, span: &Range<usize>) {
    let Source::Dataset(dataset) = &input.source else { return };
    if input.drift_baselines().contains(&DriftBaseline::Dataset(dataset.clone())) {
        let message = format!("`drift` compares dataset://{dataset} with itself");
        cx.error(Code::BadReference, span, message);
        cx.help("name an earlier version or an alias in `against`");
    }
}
