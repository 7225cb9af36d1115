//! Tells a worker's ranks from its launchers, shells and data loaders.

use std::collections::{BTreeMap, BTreeSet};

use runyard_runtime::StageProcess;

const LOCAL_RANK: &str = "LOCAL_RANK";
/// The variables in which launchers give a process its global rank, followed by the local rank.
pub(super) const RANK_VARIABLES: [&str; 4] =
    ["RANK", "OMPI_COMM_WORLD_RANK", "PMI_RANK", LOCAL_RANK];
/// Parts of the command lines of libraries' helper processes. If a script sets its rank itself,
/// only these show it, because `/proc` has the variables that a process started with.
const HELPERS: [&str; 3] = ["from multiprocessing.", "/compile_worker/", "/wandb/bin/"];

#[derive(Debug)]
pub(super) struct Rank<'a> {
    pub(super) number: u32,
    pub(super) process: &'a StageProcess,
}

/// The processes of one worker.
pub(super) struct ProcessTree<'a> {
    /// The oldest comes first.
    processes: &'a [StageProcess],
    by_pid: BTreeMap<i32, &'a StageProcess>,
}

impl<'a> ProcessTree<'a> {
    pub(super) fn new(processes: &'a [StageProcess]) -> Self {
        Self { processes, by_pid: processes.iter().map(|process| (process.pid, process)).collect() }
    }

    /// Returns the ranks of the worker with rank `node_rank`, in order.
    pub(super) fn ranks(&self, node_rank: u32) -> Vec<Rank<'a>> {
        // A launcher may have inherited a rank, but it gives its children other values.
        let mut launchers = BTreeSet::new();
        for process in self.processes.iter().filter(|process| global_rank(process).is_some()) {
            let differing = self
                .ancestors(process)
                .filter(|ancestor| ancestor.numeric_variables != process.numeric_variables);
            launchers.extend(differing.map(|ancestor| ancestor.pid));
        }

        let launched = self.one_process_per_rank(|process| {
            if launchers.contains(&process.pid) { None } else { global_rank(process) }
        });
        if !launched.is_empty() {
            return launched;
        }

        // Lightning's first process is a rank too, and starts the others with only a local rank.
        let local =
            self.one_process_per_rank(|process| Some(variable(process, LOCAL_RANK).unwrap_or(0)));
        numbered(local.iter().map(|rank| rank.process).collect(), node_rank)
    }

    /// Returns the children of a process that waits in `torch.multiprocessing.spawn`.
    pub(super) fn spawned_ranks(&self, parent: &StageProcess, node_rank: u32) -> Vec<Rank<'a>> {
        let children = self.processes.iter().filter(|child| child.parent_pid == parent.pid);
        let ranks = children.filter(|child| {
            child.command_line.contains("spawn_main") || child.command_line == parent.command_line
        });
        numbered(ranks.collect(), node_rank)
    }

    /// Returns the process of `rank`, and its descendants that belong to no other of the `ranks`.
    pub(super) fn processes_of_rank(
        &self,
        rank: &Rank<'_>,
        ranks: &[Rank<'_>],
    ) -> Vec<&'a StageProcess> {
        let is_member = |process: &&'a StageProcess| {
            let mut upwards = std::iter::once(*process).chain(self.ancestors(process));
            let nearest =
                upwards.find(|ancestor| ranks.iter().any(|rank| rank.process.pid == ancestor.pid));
            nearest.is_some_and(|ancestor| ancestor.pid == rank.process.pid)
        };
        self.processes.iter().filter(is_member).collect()
    }

    /// Picks one process for each number: the topmost Python process, whose children are its
    /// helpers. Of several it is the youngest, since a script starts its background services first.
    fn one_process_per_rank(
        &self,
        number_of: impl Fn(&StageProcess) -> Option<u32>,
    ) -> Vec<Rank<'a>> {
        let mut chosen = BTreeMap::new();
        for process in self.processes {
            let Some(number) = number_of(process) else { continue };
            let is_helper = is_library_helper(process)
                || self
                    .ancestors(process)
                    .any(|ancestor| is_python(ancestor) && number_of(ancestor) == Some(number));
            if is_python(process) && !is_helper || !chosen.contains_key(&number) {
                chosen.insert(number, process);
            }
        }
        chosen.into_iter().map(|(number, process)| Rank { number, process }).collect()
    }

    fn ancestors(&self, process: &'a StageProcess) -> impl Iterator<Item = &'a StageProcess> {
        let parent = |child: &&'a StageProcess| self.by_pid.get(&child.parent_pid).copied();
        // A reused PID could form a cycle.
        std::iter::successors(Some(process), parent).skip(1).take(self.processes.len())
    }
}

/// Numbers ranks on the assumption that every node has as many.
fn numbered(processes: Vec<&StageProcess>, node_rank: u32) -> Vec<Rank<'_>> {
    let first = node_rank.saturating_mul(processes.len() as u32);
    (first..=u32::MAX).zip(processes).map(|(number, process)| Rank { number, process }).collect()
}

fn global_rank(process: &StageProcess) -> Option<u32> {
    let mut names = RANK_VARIABLES.iter().filter(|name| **name != LOCAL_RANK);
    names.find_map(|name| variable(process, name))
}

fn variable(process: &StageProcess, name: &str) -> Option<u32> {
    if is_library_helper(process) { None } else { process.numeric_variables.get(name).copied() }
}

fn is_library_helper(process: &StageProcess) -> bool {
    HELPERS.iter().any(|part| process.command_line.contains(part))
}

pub(super) fn is_python(process: &StageProcess) -> bool {
    process.program.contains("python")
}

#[cfg(test)]
mod tests {
    use super::*;

    type Variables = &'static [(&'static str, u32)];

    /// Returns each rank of node 1 with its PID. The rows are parent, program and variables, and
    /// have the PIDs from 1.
    fn ranks(rows: &[(i32, &str, Variables)]) -> Vec<(u32, i32)> {
        let all = (1..).zip(rows).map(|(pid, (parent, program, numbers))| StageProcess {
            pid,
            parent_pid: *parent,
            program: (*program).to_owned(),
            numeric_variables: numbers.iter().copied().collect(),
            ..StageProcess::default()
        });
        let all: Vec<_> = all.collect();
        ProcessTree::new(&all).ranks(1).iter().map(|rank| (rank.number, rank.process.pid)).collect()
    }

    #[test]
    fn launchers_shells_and_data_loaders_are_not_ranks() {
        const TWO: Variables = &[("RANK", 2), (LOCAL_RANK, 0)];
        const THREE: Variables = &[("RANK", 3), (LOCAL_RANK, 1)];
        let inherited: [Variables; 3] = [&[], &[("RANK", 1)], &[("RANK", 2)]];
        for of_launcher in inherited {
            let found = ranks(&[
                (0, "python3", of_launcher),
                (1, "bash", TWO),
                (2, "python3", TWO),
                (1, "python3", THREE),
                (3, "python3", TWO),
            ]);
            assert_eq!(found, [(2, 3), (3, 4)]);
        }
    }

    #[test]
    fn ranks_without_a_launcher_are_numbered_by_node() {
        assert_eq!(ranks(&[(0, "bash", &[]), (1, "python3", &[]), (2, "python3", &[])]), [(1, 2)]);
        assert_eq!(ranks(&[(0, "bash", &[]), (1, "trainer", &[])]), [(1, 1)]);
        let lightning = ranks(&[(0, "python3", &[]), (1, "python3", &[(LOCAL_RANK, 1)])]);
        assert_eq!(lightning, [(2, 1), (3, 2)]);
    }
}
