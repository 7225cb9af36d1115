//! Decides which stages run for each seed, and checks that they can.
//!
//! A stage *follows* the seeds if it uses the results of a stage that runs for each seed, and is an
//! evaluation of a model or passes its own results on to one.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::StageName;

use crate::codes::Code;
use crate::model::{RUN_TASKS_MAX, StageKind, data_dependencies};
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};
use crate::seeds::{SeedCounts, sibling_name};

/// Returns the stages that run for several seeds. `order` is the stages' dependency order. The
/// result is empty if the file has errors, so that nothing is expanded beyond the limits.
pub(super) fn check(
    cx: &mut ReadContext<'_>,
    draft: &PipelineDraft,
    order: &[usize],
) -> SeedCounts {
    if draft.stages.iter().all(|stage| stage.seeds.is_none()) {
        return SeedCounts::new();
    }

    let stages: Vec<&StageDraft> = order.iter().map(|index| &draft.stages[*index]).collect();
    let counts = seed_counts(cx, &stages);
    check_sibling_names(cx, &stages, &counts);
    check_task_count(cx, &stages, &counts);
    if cx.has_errors() {
        return SeedCounts::new();
    }

    warn_about_gates_of_one_seed(cx, &stages, &counts);
    counts
}

fn seed_counts(cx: &mut ReadContext<'_>, stages: &[&StageDraft]) -> SeedCounts {
    let evaluated = stages_leading_to_evaluations(stages);
    let mut counts = SeedCounts::new();
    for draft in stages {
        let name = &draft.stage.name;
        let mut count = draft.seeds.map(|seeds| (name.clone(), seeds));
        if !evaluated.contains(name) && draft.seeds.is_none_or(|seeds| seeds == 1) {
            continue;
        }

        for source in data_dependencies(&draft.stage) {
            let Some(&source_seeds) = counts.get(&source) else { continue };
            match &count {
                None => {
                    check_can_follow(cx, draft, &source);
                    count = Some((source, source_seeds));
                }
                Some((other, seeds)) if *seeds != source_seeds => {
                    let message = format!(
                        "`{name}` cannot pair the seeds of `{source}` ({source_seeds}) with those of \
                         `{other}` ({seeds})"
                    );
                    cx.error(Code::Seeds, &draft.span_of(&StagePart::Seeds), message);
                    cx.help("use the same number of `seeds`, or remove `seeds` from one stage");
                }
                Some(_) => {}
            }
        }

        if let Some((_, seeds @ 2..)) = count {
            counts.insert(name.clone(), seeds);
        }
    }
    counts
}

/// Returns the evaluations that name a model or have a gate, and the stages whose results they use.
fn stages_leading_to_evaluations(stages: &[&StageDraft]) -> BTreeSet<StageName> {
    let mut found = BTreeSet::new();
    for StageDraft { stage, .. } in stages.iter().rev() {
        if let StageKind::Gate(gate) = &stage.kind {
            found.extend(gate.evaluations().cloned());
        } else if stage.run.is_some()
            && (!stage.evaluates.is_empty() || found.contains(&stage.name))
        {
            found.insert(stage.name.clone());
            found.extend(data_dependencies(stage));
        }
    }
    found
}

fn check_can_follow(cx: &mut ReadContext<'_>, draft: &StageDraft, source: &StageName) {
    let (kind, help) = if draft.is_sweep() {
        ("a sweep", "move `seeds` to a later stage that trains with `SWEEP.best.params.NAME`")
    } else if draft.stage.lease.is_some() {
        ("exclusive", "do the external writes in a stage whose outputs no evaluation uses")
    } else {
        return;
    };

    let message = format!(
        "`{}` is {kind}, so it cannot run for each seed of `{source}`, as the evaluation requires",
        draft.stage.name
    );
    cx.error(Code::Seeds, &draft.span, message);
    cx.help(help);
}

fn check_sibling_names(cx: &mut ReadContext<'_>, stages: &[&StageDraft], counts: &SeedCounts) {
    let by_name: BTreeMap<_, _> = stages.iter().map(|draft| (&draft.stage.name, *draft)).collect();
    for (name, &count) in counts {
        let Some(draft) = by_name.get(name) else { continue };
        if sibling_name(name, count).is_none() {
            let message = format!("`{name}` is too long for the suffix `-seed{count}`");
            cx.error(Code::BadName, &draft.span, message);
            cx.help("shorten the name to 56 characters");
            continue;
        }

        let siblings = (2..=count).filter_map(|seed| sibling_name(name, seed));
        for other in siblings.filter_map(|sibling| by_name.get(&sibling).copied()) {
            let message = format!("`{}` is the name of a seed of `{name}`", other.stage.name);
            cx.error(Code::NamesCollide, &other.span, message);
            cx.help("rename the stage");
        }
    }
}

fn check_task_count(cx: &mut ReadContext<'_>, stages: &[&StageDraft], counts: &SeedCounts) {
    // The sizes of matrices and sweeps are within their own limits only in a file without errors.
    let Some(seeded) = stages.iter().find(|draft| draft.seeds > Some(1)) else { return };
    if cx.has_errors() {
        return;
    }

    let task_count = |StageDraft { stage, .. }: &StageDraft| {
        let tasks = stage.fan_out().declared_tasks().unwrap_or(1);
        tasks * u64::from(counts.get(&stage.name).copied().unwrap_or(1))
    };
    let total: u64 = stages.iter().map(|draft| task_count(draft)).sum();
    if total > RUN_TASKS_MAX {
        let message =
            format!("with its seeds, the run has {total} tasks; the limit is {RUN_TASKS_MAX}");
        cx.error(Code::RunTooLarge, &seeded.span_of(&StagePart::Seeds), message);
        cx.help("use fewer seeds, or a smaller matrix in the stages that follow them");
    }
}

/// Warns about a gate whose evaluation waits for several seeds, but gets its model in a way that the
/// pipeline does not show, such as a shared directory or the registry.
fn warn_about_gates_of_one_seed(
    cx: &mut ReadContext<'_>,
    stages: &[&StageDraft],
    counts: &SeedCounts,
) {
    // For each stage, a stage with `seeds:` that it runs after, with no gate in between.
    let mut runs_after: BTreeMap<&StageName, &StageName> = BTreeMap::new();
    for draft in stages {
        let name = &draft.stage.name;
        let StageKind::Gate(gate) = &draft.stage.kind else {
            let inherited = draft.links.iter().find_map(|link| runs_after.get(&link.to).copied());
            let seeded = (draft.seeds > Some(1)).then_some(name).or(inherited);
            runs_after.extend(seeded.map(|seeded| (name, seeded)));
            continue;
        };

        let sides = gate.evaluations().zip([StagePart::GateResults, StagePart::Against]);
        for (evaluation, part) in sides.filter(|(name, _)| !counts.contains_key(*name)) {
            let Some(seeded) = runs_after.get(evaluation) else { continue };
            let message = format!(
                "the gate judges only one model, because `{evaluation}` uses no output of the seeds \
                 of `{seeded}`"
            );
            cx.warn(Code::Seeds, &draft.span_of(&part), message);
            cx.help(format!(
                "pass the model as an output: `evaluates: {{ model: {seeded}.model }}`"
            ));
        }
    }
}
