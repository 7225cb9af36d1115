//! Chooses the links to probe between the nodes of a hung gang, and interprets the cut ones.

use std::collections::BTreeSet;

use runyard_types::NodeName;

use super::ranks::abbreviated_list;

/// Maximum number of probes for one hang. That covers all pairs of 16 nodes.
const PROBES_MAX: usize = 256;

/// Returns the directed links to probe. Neighbours in rank order come first, because collectives
/// mostly use those.
pub fn links_to_probe(nodes: &[NodeName]) -> Vec<(NodeName, NodeName)> {
    let at_distance = |distance| nodes.iter().zip(nodes.iter().cycle().skip(distance));
    let links = (1..nodes.len()).flat_map(at_distance).take(PROBES_MAX);
    links.map(|(from, to)| (from.clone(), to.clone())).collect()
}

/// Describes the `cut` links, and returns the nodes to avoid so that a retry uses none of them.
pub(super) fn explain_cuts(cut: &[(NodeName, NodeName)]) -> Option<(String, BTreeSet<NodeName>)> {
    let mut pairs: BTreeSet<[&NodeName; 2]> =
        cut.iter().map(|(from, to)| [from.min(to), from.max(to)]).collect();
    let names = abbreviated_list(pairs.iter().map(|[a, b]| format!("between {a} and {b}")));
    let sentence = match pairs.len() {
        0 => return None,
        1 => format!("the link {names} is cut"),
        _ => format!("the links {names} are cut"),
    };

    // Either end of a single link may be at fault, and leaving out either one avoids it.
    let mut avoid = BTreeSet::new();
    loop {
        let cut_count = |node: &&NodeName| pairs.iter().filter(|pair| pair.contains(node)).count();
        let Some(most_cut_node) = pairs.iter().flatten().copied().max_by_key(cut_count) else {
            break;
        };
        pairs.retain(|pair| !pair.contains(&most_cut_node));
        avoid.insert(most_cut_node.clone());
    }
    Some((sentence, avoid))
}
