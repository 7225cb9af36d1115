//! Sorts stages topologically and reports dependency cycles. Uses no recursion, because a file may
//! have thousands of stages.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use runyard_types::StageName;

use crate::codes::Code;
use crate::expr::Expr;
use crate::model::Stage;
use crate::read::{PipelineDraft, ReadContext, StageDraft};

/// The dependencies between the stages of a draft, by their indices. It may have cycles.
pub(super) struct StageGraph {
    pub(super) indices: BTreeMap<StageName, usize>,
    pub(super) needs: Vec<Vec<usize>>,
    dependants: Vec<Vec<usize>>,
    /// Whether each stage can run after a need has failed, as with `if: always()`.
    asks_status: Vec<bool>,
}

impl StageGraph {
    pub(super) fn new(draft: &PipelineDraft) -> Self {
        let stages = || draft.stages.iter().map(|it| &it.stage);
        let asks_status = |text: &str| Expr::parse(text).is_ok_and(|it| it.asks_status());
        let mut graph = Self {
            indices: stages().map(|stage| stage.name.clone()).zip(0..).collect(),
            needs: vec![Vec::new(); draft.stages.len()],
            dependants: vec![Vec::new(); draft.stages.len()],
            asks_status: stages()
                .map(|it| it.condition.as_deref().is_some_and(asks_status))
                .collect(),
        };
        for (index, stage) in draft.stages.iter().enumerate() {
            let needs = stage.links.iter().filter_map(|link| graph.indices.get(&link.to).copied());
            let needs: BTreeSet<usize> = needs.collect();
            needs.into_iter().for_each(|need| graph.add_need(index, need));
        }
        graph
    }

    pub(super) fn add_need(&mut self, stage: usize, need: usize) {
        self.needs[stage].push(need);
        self.dependants[need].push(stage);
    }

    /// Returns the stages that `stage` needs, directly or not.
    pub(super) fn upstream(&self, stage: usize) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        add_reachable(&self.needs, stage, &mut found, |_| true);
        found
    }

    /// Returns the stages that need `stage`, directly or not.
    pub(super) fn downstream(&self, stage: usize) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        add_reachable(&self.dependants, stage, &mut found, |_| true);
        found
    }

    /// Adds the stages whose failure reaches `stage` to `found`.
    pub(super) fn add_stoppers(&self, stage: usize, found: &mut BTreeSet<usize>) {
        add_reachable(&self.needs, stage, found, |need| !self.asks_status[need]);
    }
}

/// Adds the stages that `edges` lead to from `start`, and goes on from each new one that `continues`.
fn add_reachable(
    edges: &[Vec<usize>],
    start: usize,
    found: &mut BTreeSet<usize>,
    continues: impl Fn(usize) -> bool,
) {
    let mut pending = vec![start];
    while let Some(index) = pending.pop() {
        pending.extend(edges[index].iter().filter(|it| found.insert(**it) && continues(**it)));
    }
}

/// Converts a draft into a stage whose `needs` lists all its explicit and implicit dependencies.
pub(super) fn into_stage(draft: StageDraft) -> Stage {
    let needs: BTreeSet<_> = draft.links.into_iter().map(|link| link.to).collect();
    Stage { needs: needs.into_iter().collect(), ..draft.stage }
}

/// Returns the stage indices in dependency order, with ties in file order. Reports a cycle and
/// returns `None` if there is one.
pub(super) fn dependency_order(
    cx: &mut ReadContext<'_>,
    draft: &PipelineDraft,
) -> Option<Vec<usize>> {
    match topological_sort(&StageGraph::new(draft).needs) {
        Ok(order) => Some(order),
        Err(cycle) => {
            report_cycle(cx, draft, &cycle);
            None
        }
    }
}

/// Reports a dependency cycle, with the source location of each edge.
fn report_cycle(cx: &mut ReadContext<'_>, draft: &PipelineDraft, cycle: &[usize]) {
    let name = |index: usize| &draft.stages[index].stage.name;
    let path: Vec<_> = cycle.iter().chain(cycle.first()).map(|i| name(*i).as_str()).collect();
    let message = match cycle {
        [index] => format!("stage `{}` depends on itself", name(*index)),
        _ => format!("dependency cycle: {}", format_cycle(&path)),
    };

    let mut edges = cycle.iter().zip(cycle.iter().cycle().skip(1)).filter_map(|(from, to)| {
        let stage = &draft.stages[*from];
        let link = stage.links.iter().find(|link| link.to == draft.stages[*to].stage.name)?;
        Some((link, format!("`{}` {} `{}`", name(*from), link.kind.verb(), name(*to))))
    });
    let Some((first_link, text)) = edges.next() else { return };

    cx.error(Code::Cycle, &first_link.span, message);
    cx.note(text);
    for (link, text) in edges.take(EDGES_SHOWN - 1) {
        cx.related(&link.span, text);
    }
    cx.help("remove one of these dependencies");
}

/// Maximum number of a cycle's edges to show with their source locations.
const EDGES_SHOWN: usize = 10;

fn format_cycle(path: &[&str]) -> String {
    if path.len() <= EDGES_SHOWN + 1 {
        return path.join(" -> ");
    }

    let (head, tail) = (&path[..EDGES_SHOWN - 2], &path[path.len() - 2..]);
    let omitted_count = path.len() - head.len() - tail.len();
    format!("{} -> ({omitted_count} more) -> {}", head.join(" -> "), tail.join(" -> "))
}

/// Sorts `0..needs.len()` topologically, taking the smallest index first when there is a choice. On
/// failure, returns a cycle in which each member depends on the next. Runs in O((V + E) log V)
/// without recursion.
pub(crate) fn topological_sort(needs: &[Vec<usize>]) -> Result<Vec<usize>, Vec<usize>> {
    let mut unmet_counts: Vec<usize> = needs.iter().map(Vec::len).collect();
    let mut dependants: Vec<Vec<usize>> = vec![Vec::new(); needs.len()];
    for (index, stage_needs) in needs.iter().enumerate() {
        for need in stage_needs {
            dependants[*need].push(index);
        }
    }

    let ready = unmet_counts.iter().enumerate().filter(|(_, count)| **count == 0);
    let mut ready: BinaryHeap<_> = ready.map(|(index, _)| Reverse(index)).collect();
    let mut order = Vec::with_capacity(needs.len());
    while let Some(Reverse(index)) = ready.pop() {
        order.push(index);
        for dependant in &dependants[index] {
            unmet_counts[*dependant] -= 1;
            if unmet_counts[*dependant] == 0 {
                ready.push(Reverse(*dependant));
            }
        }
    }

    if order.len() == needs.len() {
        return Ok(order);
    }
    Err(find_cycle(needs, &unmet_counts))
}

/// Finds a cycle by following unmet dependencies until a stage repeats. Every unsorted stage has an
/// unmet dependency.
fn find_cycle(needs: &[Vec<usize>], unmet_counts: &[usize]) -> Vec<usize> {
    let mut path_positions: BTreeMap<usize, usize> = BTreeMap::new();
    let mut path = Vec::new();
    let mut next = unmet_counts.iter().position(|count| *count > 0);
    while let Some(index) = next {
        if let Some(start) = path_positions.get(&index) {
            let mut cycle = path.split_off(*start);
            // Start the cycle at the stage that comes first in the file.
            let first = cycle
                .iter()
                .enumerate()
                .min_by_key(|(_, i)| **i)
                .map_or(0, |(position, _)| position);
            cycle.rotate_left(first);
            return cycle;
        }
        path_positions.insert(index, path.len());
        path.push(index);
        next = needs[index].iter().copied().find(|need| unmet_counts[*need] > 0);
    }
    path
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn topological_sort_breaks_ties_by_file_order() {
        let needs = [vec![2], vec![], vec![], vec![0, 1]];
        assert_eq!(topological_sort(&needs), Ok(vec![1, 2, 0, 3]));
    }

    #[test]
    fn a2_dependency_cycle_is_reported_from_its_first_stage() {
        // Stage 3 depends on the cycle `0 -> 2 -> 1 -> 0` but is not part of it.
        let needs = [vec![2], vec![0], vec![1], vec![2]];
        assert_eq!(topological_sort(&needs), Err(vec![0, 2, 1]));
        assert_eq!(topological_sort(&[vec![], vec![1]]), Err(vec![1]));
    }

    #[test]
    fn a2_chain_of_100k_stages_sorts_without_stack_overflow() {
        const COUNT: usize = 100_000;
        let chain: Vec<_> =
            (0..COUNT).map(|i| Vec::from_iter((i + 1 < COUNT).then_some(i + 1))).collect();
        let order = topological_sort(&chain).expect("a chain has an order");
        assert!(order.iter().rev().copied().eq(0..COUNT));
        let ring: Vec<_> = (0..COUNT).map(|i| vec![(i + 1) % COUNT]).collect();
        assert_eq!(topological_sort(&ring).expect_err("a ring has none").len(), COUNT);
    }

    proptest! {
        #[test]
        fn topological_sort_returns_valid_order_or_real_cycle(
            edges in prop::collection::btree_set((0..12_usize, 0..12_usize), 0..30)
        ) {
            let mut needs = vec![Vec::new(); 12];
            for (from, to) in edges {
                needs[from].push(to);
            }
            match topological_sort(&needs) {
                Ok(order) => {
                    let mut place = [0; 12];
                    for (at, index) in order.iter().enumerate() { place[*index] = at; }
                    prop_assert_eq!(order.len(), 12);
                    for (from, list) in needs.iter().enumerate() {
                        for to in list { prop_assert!(place[*to] < place[from]); }
                    }
                }
                Err(circle) => {
                    prop_assert!(!circle.is_empty());
                    for (at, from) in circle.iter().enumerate() {
                        let to = circle[(at + 1) % circle.len()];
                        prop_assert!(needs[*from].contains(&to));
                    }
                }
            }
        }
    }
}
