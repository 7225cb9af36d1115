//! Groups ranks by their stacks, and names sets of ranks.

use std::collections::{BTreeMap, BTreeSet};

use runyard_proto::agent::RankStack;
use runyard_state::entity::StackGroup;
use runyard_support::truncate_with_ellipsis;
use runyard_types::NodeName;

/// Maximum number of items that a sentence lists.
const LISTED_MAX: usize = 6;
/// Limits on the stacks that the replicated state stores. The outer frames are the user's own.
const GROUPS_MAX: usize = 6;
const INNER_FRAMES_MAX: usize = 14;
const OUTER_FRAMES_MAX: usize = 6;
const FRAME_BYTES_MAX: usize = 160;

#[derive(Debug, Clone, Copy)]
pub(super) struct PlacedRank<'a> {
    pub(super) node: &'a NodeName,
    pub(super) stack: &'a RankStack,
}

/// Ranks with identical stacks.
pub(super) struct RankGroup<'a> {
    /// Never empty.
    pub(super) frames: &'a [String],
    pub(super) ranks: Vec<PlacedRank<'a>>,
}

/// Groups the ranks whose stacks are known. The smallest group comes first.
pub(super) fn group_by_stack<'a>(ranks: &[PlacedRank<'a>]) -> Vec<RankGroup<'a>> {
    let mut groups: BTreeMap<&[String], Vec<PlacedRank<'a>>> = BTreeMap::new();
    for rank in ranks.iter().filter(|rank| !rank.stack.frames.is_empty()) {
        groups.entry(&rank.stack.frames).or_default().push(*rank);
    }

    let mut groups: Vec<_> =
        groups.into_iter().map(|(frames, ranks)| RankGroup { frames, ranks }).collect();
    groups
        .sort_by_key(|group| (group.ranks.len(), group.ranks.first().map(|rank| rank.stack.rank)));
    groups
}

/// Converts the smallest groups and the largest one to their stored form.
pub(super) fn stored_groups(groups: &[RankGroup<'_>]) -> Vec<StackGroup> {
    let Some((largest, others)) = groups.split_last() else { return Vec::new() };
    let to_stored = |group: &RankGroup<'_>| {
        let mut frames: Vec<_> = group
            .frames
            .iter()
            .map(|frame| truncate_with_ellipsis(frame, FRAME_BYTES_MAX))
            .collect();
        let middle = INNER_FRAMES_MAX..frames.len().saturating_sub(OUTER_FRAMES_MAX);
        if middle.len() > 1 {
            let gap = format!("… {} more frames", middle.len());
            frames.splice(middle, [gap]);
        }
        StackGroup { ranks: describe_ranks(&group.ranks), frames }
    };
    others.iter().take(GROUPS_MAX - 1).chain([largest]).map(to_stored).collect()
}

/// Names ranks, such as `ranks 0-7, 9 on gpu-01, gpu-02`.
pub(super) fn describe_ranks(ranks: &[PlacedRank<'_>]) -> String {
    let numbers: BTreeSet<u32> = ranks.iter().map(|rank| rank.stack.rank).collect();
    let numbers: Vec<u32> = numbers.into_iter().collect();
    let ranges = numbers.chunk_by(|previous, next| next - previous == 1).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        _ => abbreviated_list(range),
    });
    let noun = if ranks.len() == 1 { "rank" } else { "ranks" };
    format!("{noun} {} on {}", abbreviated_list(ranges), abbreviated_list(nodes_of(ranks)))
}

pub(super) fn nodes_of(ranks: &[PlacedRank<'_>]) -> BTreeSet<NodeName> {
    ranks.iter().map(|rank| rank.node.clone()).collect()
}

/// Joins the first few items with commas, and counts the rest.
pub(super) fn abbreviated_list(items: impl IntoIterator<Item: ToString>) -> String {
    let mut items = items.into_iter();
    let shown: Vec<String> = items.by_ref().take(LISTED_MAX).map(|item| item.to_string()).collect();
    match items.count() {
        0 => shown.join(", "),
        omitted => format!("{} and {omitted} more", shown.join(", ")),
    }
}
