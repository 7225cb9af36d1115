//! Finds what is to blame for a hang.
//!
//! A *rank* is one training process, and a *group* is the ranks that have the same stack.

use std::collections::BTreeSet;

use runyard_proto::agent::{ProcessState, WorkerStacks};
use runyard_state::entity::HangDiagnosis;
use runyard_support::truncate_with_ellipsis;
use runyard_types::{DurationMs, NodeName};

use super::links::explain_cuts;
use super::ranks::{
    PlacedRank, RankGroup, abbreviated_list, describe_ranks, group_by_stack, nodes_of,
    stored_groups,
};

/// Maximum length of the summary and of the note.
const TEXT_BYTES_MAX: usize = 1_500;
/// A rank whose innermost frame is in one of these waits for other ranks.
const COLLECTIVE_PATHS: [&str; 4] =
    ["torch/distributed/", "torch/nn/parallel/", "torch/autograd/", "torch/cuda/"];
const DATA_LOADER_PATH: &str = "torch/utils/data/";

/// What the agents of a stalled attempt have found.
#[derive(Debug, Default)]
pub struct HangEvidence {
    pub workers: Vec<(NodeName, WorkerStacks)>,
    /// Pairs of which the first node cannot connect to the second.
    pub cut_links: Vec<(NodeName, NodeName)>,
}

/// A sentence, and the nodes that a retry should avoid.
type Finding = (String, BTreeSet<NodeName>);

/// Explains a hang. `exited` are the nodes whose workers have already succeeded.
pub(super) fn diagnose(
    stalled_for: DurationMs,
    evidence: &HangEvidence,
    exited: &[&NodeName],
) -> HangDiagnosis {
    let ranks = evidence.workers.iter().flat_map(|(node, worker)| {
        worker.ranks.iter().map(move |stack| PlacedRank { node, stack })
    });
    let ranks: Vec<_> = ranks.collect();
    let groups = group_by_stack(&ranks);
    // A worker that could not list its processes has at least one rank.
    let rank_count = evidence.workers.iter().map(|(_, worker)| worker.ranks.len().max(1)).sum();

    // Links come before stacks: behind a cut link, the rank that differs is often the healthy one,
    // which has gone on to the next collective.
    let (finding, avoid) =
        blame_ranks_in_state(&ranks, ProcessState::Stopped, "stopped by a signal or a debugger")
            .or_else(|| explain_cuts(&evidence.cut_links))
            .or_else(|| {
                blame_ranks_in_state(
                    &ranks,
                    ProcessState::DiskWait,
                    "waiting for a disk or a driver",
                )
            })
            .unwrap_or_else(|| compare_stacks(&groups, rank_count));
    let mut summary = format!("no progress for {stalled_for}: {finding}");
    if !exited.is_empty() {
        summary += &format!("; the stage has already exited on {}", abbreviated_list(exited));
    }

    // What affects every node is no reason to avoid one.
    let affects_every_node = avoid.len() >= evidence.workers.len() + exited.len();
    HangDiagnosis {
        summary: truncate_with_ellipsis(&summary, TEXT_BYTES_MAX),
        stacks: stored_groups(&groups),
        note: truncate_with_ellipsis(&missing_stacks(evidence).unwrap_or_default(), TEXT_BYTES_MAX),
        nodes_to_avoid: if affects_every_node { BTreeSet::new() } else { avoid },
    }
}

fn blame_ranks_in_state(
    ranks: &[PlacedRank<'_>],
    state: ProcessState,
    description: &str,
) -> Option<Finding> {
    let matching: Vec<_> =
        ranks.iter().copied().filter(|rank| rank.stack.state() == state).collect();
    let verb = if matching.len() == 1 { "is" } else { "are" };
    (!matching.is_empty()).then(|| {
        (format!("{} {verb} {description}", describe_ranks(&matching)), nodes_of(&matching))
    })
}

/// Blames the ranks that differ from a majority of all `rank_count` ranks.
fn compare_stacks(groups: &[RankGroup<'_>], rank_count: usize) -> Finding {
    let without_blame = |sentence: String| (sentence, BTreeSet::new());
    let Some((largest, others)) = groups.split_last() else {
        return without_blame("no stacks are available".to_owned());
    };
    if others.is_empty() {
        return without_blame(if rank_count > 1 && largest.ranks.len() == rank_count {
            format!("all {rank_count} ranks are {}", stack_location(largest))
        } else {
            describe_group(largest)
        });
    }

    // A rank in a collective is a victim as long as some other rank is not in one.
    let (waiting, elsewhere): (Vec<_>, Vec<_>) =
        groups.iter().partition(|group| is_in_collective(group));
    let has_victims = !waiting.is_empty() && !elsewhere.is_empty();
    let (suspects, agreeing_ranks): (Vec<_>, usize) = if has_victims {
        (elsewhere, waiting.iter().map(|group| group.ranks.len()).sum())
    } else {
        (others.iter().collect(), largest.ranks.len())
    };
    if agreeing_ranks * 2 <= rank_count {
        let locations = abbreviated_list(suspects.iter().map(|group| describe_group(group)));
        return without_blame(if has_victims {
            format!("{locations}, while other ranks wait in a collective")
        } else {
            format!("the ranks are at {} places, and none has a majority", groups.len())
        });
    }

    let ranks: Vec<_> = suspects.iter().flat_map(|group| group.ranks.iter().copied()).collect();
    let verb = if ranks.len() == 1 { "differs" } else { "differ" };
    let sentence = format!("{} {verb} from the others", describe_ranks(&ranks));
    match suspects.as_slice() {
        [group] => (format!("{sentence}, {}", stack_location(group)), nodes_of(&ranks)),
        _ => (sentence, nodes_of(&ranks)),
    }
}

fn is_in_collective(group: &RankGroup<'_>) -> bool {
    group
        .frames
        .first()
        .is_some_and(|frame| COLLECTIVE_PATHS.iter().any(|path| frame.contains(path)))
}

fn describe_group(group: &RankGroup<'_>) -> String {
    let verb = if group.ranks.len() == 1 { "is" } else { "are" };
    format!("{} {verb} {}", describe_ranks(&group.ranks), stack_location(group))
}

fn stack_location(group: &RankGroup<'_>) -> String {
    if group.frames.iter().any(|frame| frame.contains(DATA_LOADER_PATH)) {
        "in the data loader".to_owned()
    } else {
        format!("in {}", abbreviated_list(group.frames.first()))
    }
}

/// Returns the first problem with collecting stacks, with the nodes that have it.
fn missing_stacks(evidence: &HangEvidence) -> Option<String> {
    let mut problems = evidence.workers.iter().map(|(_, worker)| &worker.problem);
    let problem = problems.find(|problem| !problem.is_empty())?;
    let affected_workers = evidence.workers.iter().filter(|(_, worker)| worker.problem == *problem);
    Some(format!(
        "stacks are missing on {}: {problem}",
        abbreviated_list(affected_workers.map(|(node, _)| node))
    ))
}
