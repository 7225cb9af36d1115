//! Follows the `made_from` links of versions and revisions, and the `judged_on` links of model
//! versions, in both directions.
//!
//! A node's `pin` identifies its content: a tree's digest, or what a remote source resolved to.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::Source;
use runyard_proto::v1::{LineageGraph, LineageNode, LineageReader, LineageRemoval, TraceRequest};
use runyard_state::State;
use runyard_state::entity::{Ancestor, ModelVersion, Revision, TaskState};
use runyard_types::states::RemovalState;
use runyard_types::{DeploymentName, ProjectName, TaskKey};

use crate::api::models::standing;

/// Maximum number of nodes in each direction, which keeps the response within a message.
const NODES_MAX: usize = if cfg!(test) { 5_000 } else { 50_000 };
const READERS_MAX: usize = 100;

/// A node of the lineage graph.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LineageItem {
    Data(Ancestor),
    Revision(DeploymentName, u32),
}

/// Returns what `subject` was made from and judged on, and what was made from it and judged on it.
pub(super) fn trace(
    state: &State,
    project: &ProjectName,
    subject: LineageItem,
    request: &TraceRequest,
) -> LineageGraph {
    let records = ProjectRecords { state, project };
    let mut graph = LineageGraph { subject: Some(records.node(&subject)), ..Default::default() };

    let start = [subject.clone()];
    if !request.skip_upstream {
        let upstream = reachable(&start, |item| records.inputs(item));
        graph.upstream = records.nodes(&upstream);

        let test_data = records.test_data(&subject);
        graph.unrecorded_judgements = u64::from(test_data.is_none());
        let mut test_data = test_data.unwrap_or_default();
        test_data.extend(reachable(&test_data, |item| records.inputs(item)));
        graph.judged_on = records.nodes(&test_data);
    }
    if !request.skip_downstream {
        (graph.downstream, graph.judged) = records.dependants(&start);
        graph.unrecorded_versions = records.count_newer_without_lineage(&subject);
        graph.unrecorded_judgements += records.count_newer_without_test_data(&subject);

        graph.read_by = records.readers(&subject);
        graph.read_by_total = graph.read_by.len() as u64;
        graph.read_by.truncate(READERS_MAX);
    }

    let LineageGraph { upstream, downstream, judged_on, judged, truncated, .. } = &mut graph;
    for nodes in [upstream, downstream, judged_on, judged] {
        *truncated |= nodes.len() > NODES_MAX;
        nodes.truncate(NODES_MAX);
    }
    graph
}

/// Returns what was made from any of `versions`, and the models that were judged on any of both.
pub(in crate::api) fn trace_dependants(
    state: &State,
    project: &ProjectName,
    versions: &[Ancestor],
) -> (Vec<LineageNode>, Vec<LineageNode>) {
    let start: Vec<_> = versions.iter().cloned().map(LineageItem::Data).collect();
    ProjectRecords { state, project }.dependants(&start)
}

/// Returns the direct inputs of a version, even of a removed one, or of a checkpoint.
pub(super) fn made_from<'a>(
    state: &'a State,
    project: &ProjectName,
    data: &'a Ancestor,
) -> &'a [Ancestor] {
    let inputs = match data {
        Ancestor::Dataset { name, version } => state
            .dataset(project, name)
            .and_then(|dataset| Some(&dataset.version(*version)?.made_from)),
        Ancestor::Model { name, version } => state
            .model(project, name)
            .and_then(|model| Some(&model.recorded_version(*version)?.made_from)),
        Ancestor::Checkpoint { trained_on, .. } => Some(trained_on),
        Ancestor::Remote { .. }
        | Ancestor::File { .. }
        | Ancestor::Selection(_)
        | Ancestor::Reused { .. } => None,
    };
    inputs.map_or(&[][..], Vec::as_slice)
}

/// Searches breadth first, and stops once it has found more than `NODES_MAX` items beside `start`.
fn reachable(
    start: &[LineageItem],
    neighbours_of: impl Fn(&LineageItem) -> Vec<LineageItem>,
) -> Vec<LineageItem> {
    let mut seen: BTreeSet<_> = start.iter().cloned().collect();
    let mut queue = start.to_vec();
    let mut next_index = 0;
    while queue.len() <= NODES_MAX + start.len()
        && let Some(item) = queue.get(next_index)
    {
        let neighbours = neighbours_of(item);
        queue.extend(neighbours.into_iter().filter(|item| seen.insert(item.clone())));
        next_index += 1;
    }

    queue.split_off(start.len())
}

/// The versions and revisions of one project.
struct ProjectRecords<'a> {
    state: &'a State,
    project: &'a ProjectName,
}

impl ProjectRecords<'_> {
    fn nodes(&self, items: &[LineageItem]) -> Vec<LineageNode> {
        items.iter().map(|item| self.node(item)).collect()
    }

    fn model_version(&self, item: &LineageItem) -> Option<&ModelVersion> {
        let LineageItem::Data(Ancestor::Model { name, version }) = item else { return None };
        self.state.model(self.project, name)?.recorded_version(*version)
    }

    /// Returns the project's model versions, including the removed ones.
    fn model_versions(&self) -> Vec<LineageItem> {
        let mut items = Vec::new();
        for model in self.state.models.values().filter(|model| model.project == *self.project) {
            let live = model.versions.iter().map(|version| version.number);
            let numbers: BTreeSet<u64> = live.chain(model.removed.keys().copied()).collect();
            items.extend(numbers.into_iter().map(|version| {
                LineageItem::Data(Ancestor::Model { name: model.name.clone(), version })
            }));
        }
        items
    }

    /// Returns the data on which a model version, or a revision's model, was judged. `None` if that
    /// was not recorded.
    fn test_data(&self, item: &LineageItem) -> Option<Vec<LineageItem>> {
        let version = match item {
            LineageItem::Revision(..) => {
                self.inputs(item).first().and_then(|model| self.model_version(model))
            }
            LineageItem::Data(_) => self.model_version(item),
        };
        let data = version.map_or(Some(Vec::new()), |version| self.state.judged_on(version))?;
        Some(data.into_iter().map(LineageItem::Data).collect())
    }

    /// Returns what was made from `start`, and the models that were judged on any of both.
    fn dependants(&self, start: &[LineageItem]) -> (Vec<LineageNode>, Vec<LineageNode>) {
        let consumers = self.consumers();
        let derived = reachable(start, |item| consumers.get(item).cloned().unwrap_or_default());

        let data: BTreeSet<_> = start.iter().chain(&derived).collect();
        let mut judged = self.model_versions();
        judged
            .retain(|model| self.test_data(model).iter().flatten().any(|item| data.contains(item)));
        (self.nodes(&derived), self.nodes(&judged))
    }

    /// Returns the runs with a stage that has read the dataset version `subject`, newest first.
    fn readers(&self, subject: &LineageItem) -> Vec<LineageReader> {
        let LineageItem::Data(Ancestor::Dataset { name, version }) = subject else {
            return Vec::new();
        };

        let mut readers = Vec::new();
        for run in self.state.runs.values().filter(|run| run.project == *self.project) {
            let stages = run.pipeline.stages.iter().filter(|stage| {
                stage.required_inputs().any(|input| {
                    let pin = || run.pin_for(&stage.name, &input.source);
                    matches!(&input.source, Source::Dataset(dataset) if dataset.name == *name)
                        && pin().is_some_and(|pin| pin.number == *version)
                })
            });
            // A cached result and a gate have no attempt. A holdout that was skipped has read nothing.
            let stages = stages.filter(|stage| {
                let mut tasks = self.state.stage_tasks(&run.project, &run.name, &stage.name);
                tasks.any(|task| !task.attempts.is_empty() || task.state == TaskState::Succeeded)
            });
            let stages: Vec<_> = stages.map(|stage| stage.name.to_string()).collect();
            if !stages.is_empty() {
                let (run, created_ms) = (run.name.to_string(), run.created_at.0);
                readers.push(LineageReader { run, stages, created_ms });
            }
        }
        readers.sort_by_key(|reader| std::cmp::Reverse(reader.created_ms));
        readers
    }

    fn revision(&self, name: &DeploymentName, number: u32) -> Option<&Revision> {
        self.state.deployment(self.project, name)?.revision(number)
    }

    fn inputs(&self, item: &LineageItem) -> Vec<LineageItem> {
        let inputs = match item {
            LineageItem::Data(data) => made_from(self.state, self.project, data).to_vec(),
            LineageItem::Revision(name, number) => {
                Vec::from_iter(self.revision(name, *number).map(|revision| Ancestor::Model {
                    name: revision.spec.model.clone(),
                    version: revision.spec.model_version,
                }))
            }
        };
        inputs.into_iter().map(LineageItem::Data).collect()
    }

    /// Returns for each item the items that were made directly from it.
    fn consumers(&self) -> BTreeMap<LineageItem, Vec<LineageItem>> {
        let mut items = Vec::new();
        for deployment in
            self.state.deployments.values().filter(|deployment| deployment.project == *self.project)
        {
            items.extend(
                deployment.revisions.iter().map(|revision| {
                    LineageItem::Revision(deployment.name.clone(), revision.number)
                }),
            );
        }
        for dataset in
            self.state.datasets.values().filter(|dataset| dataset.project == *self.project)
        {
            let item = |version| {
                LineageItem::Data(Ancestor::Dataset { name: dataset.name.clone(), version })
            };
            items.extend(dataset.versions.iter().map(|version| item(version.number)));
        }
        items.extend(self.model_versions());

        let inputs = items.iter().flat_map(|item| self.inputs(item));
        let checkpoints: BTreeSet<_> = inputs
            .filter(|input| matches!(input, LineageItem::Data(Ancestor::Checkpoint { .. })))
            .collect();
        items.extend(checkpoints);

        let mut consumers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for item in items {
            for input in self.inputs(&item) {
                consumers.entry(input).or_default().push(item.clone());
            }
        }
        consumers
    }

    /// Counts the model versions that are newer than `subject` and have no recorded inputs.
    fn count_newer_without_lineage(&self, subject: &LineageItem) -> u64 {
        let Some(subject) = self.model_version(subject) else { return 0 };
        let models = self.state.models.values().filter(|model| model.project == *self.project);
        let versions = models.flat_map(|model| model.versions.iter());
        versions
            .filter(|version| predates_lineage(version) && version.created_at > subject.created_at)
            .count() as u64
    }

    /// Counts the model versions that are newer than the dataset version `subject`, and whose test data
    /// is unknown.
    fn count_newer_without_test_data(&self, subject: &LineageItem) -> u64 {
        let LineageItem::Data(Ancestor::Dataset { name, version }) = subject else { return 0 };
        let dataset = self.state.dataset(self.project, name);
        let Some(subject) = dataset.and_then(|dataset| dataset.version(*version)) else { return 0 };

        let models = self.state.models.values().filter(|model| model.project == *self.project);
        let versions = models.flat_map(|model| model.versions.iter());
        let newer = versions.filter(|version| version.created_at >= subject.created_at);
        newer.filter(|version| self.state.judged_on(version).is_none()).count() as u64
    }

    fn node(&self, item: &LineageItem) -> LineageNode {
        let made_from = self.inputs(item).iter().map(id).collect();
        let judged_on = self.test_data(item).iter().flatten().map(id).collect();
        let mut node = LineageNode { id: id(item), made_from, judged_on, ..Default::default() };

        let kind = match item {
            LineageItem::Data(Ancestor::Dataset { name, version: number }) => {
                node.name = name.to_string();
                node.version = *number;
                if let Some(dataset) = self.state.dataset(self.project, name)
                    && let Some(version) = dataset.version(*number)
                {
                    let aliases =
                        dataset.aliases.iter().filter(|(_, alias)| alias.version == *number);
                    node.aliases = aliases.map(|(name, _)| name.to_string()).collect();
                    node.source = version.in_place.clone().unwrap_or_default();
                    node.run = run_of(version.task.as_ref());
                    node.principal = version.principal.clone();
                    node.pin = version.root.to_string();
                }
                if let Some(capture) = self.state.capture(self.project, name) {
                    node.captured_from = capture.deployment.to_string();
                }
                "dataset"
            }
            LineageItem::Data(Ancestor::Model { name, version: number }) => {
                node.name = name.to_string();
                node.version = *number;
                if let Some(model) = self.state.model(self.project, name)
                    && let Some(version) = model.recorded_version(*number)
                {
                    let aliases =
                        model.aliases.iter().filter(|(_, alias)| alias.version == *number);
                    node.aliases = aliases.map(|(name, _)| name.to_string()).collect();
                    node.state = standing::status(self.state, model, version).as_str().to_owned();
                    node.commit = version.commit.clone();
                    node.source = version.source.clone().unwrap_or_default();
                    node.run = run_of(version.task.as_ref());
                    node.principal = version.principal.clone();
                    node.pin = version.root.to_string();
                    node.unrecorded = predates_lineage(version);
                }
                "model"
            }
            LineageItem::Data(Ancestor::Selection(selection)) => {
                node.name = selection.to_string();
                node.version = selection.version;
                node.pin = selection.root.to_string();
                if self.state.describe_lost_selection(self.project, selection).is_some() {
                    node.state = RemovalState::Expired.into();
                }
                "selection"
            }
            LineageItem::Data(Ancestor::Remote { source, pin, .. }) => {
                node.name = source.clone();
                node.pin = pin.clone();
                if source.starts_with("mount:") { "mount" } else { "remote" }
            }
            LineageItem::Data(Ancestor::File { path, root }) => {
                node.name = format!("file:{path}");
                node.pin = root.to_string();
                "file"
            }
            LineageItem::Data(data @ Ancestor::Reused { run, commit, .. }) => {
                node.name = data.to_string();
                node.run = run.to_string();
                node.commit = commit.clone();
                "reused"
            }
            LineageItem::Data(Ancestor::Checkpoint { attempt, step, pin, .. }) => {
                node.name = format!("checkpoint:{attempt}/{step}");
                node.pin = pin.clone();
                node.run = run_of(Some(&attempt.task));
                "checkpoint"
            }
            LineageItem::Revision(name, number) => {
                node.name = name.to_string();
                node.version = u64::from(*number);
                if let Some(revision) = self.revision(name, *number) {
                    node.state = revision.state.as_str().to_owned();
                    node.run = run_of(revision.task.as_ref());
                }
                "deployment"
            }
        };

        if let LineageItem::Data(data) = item
            && let Some(removal) = self.state.removal_of(self.project, data)
        {
            node.state =
                if removal.expired { RemovalState::Expired } else { RemovalState::Removed }.into();
            node.removal = Some(LineageRemoval {
                principal: removal.principal.clone(),
                at_ms: removal.at.0,
                erased: removal.erased,
            });
        }
        LineageNode { kind: kind.to_owned(), ..node }
    }
}

fn id(item: &LineageItem) -> String {
    match item {
        LineageItem::Data(data) => data.to_string(),
        LineageItem::Revision(name, number) => format!("deployment://{name}@{number}"),
    }
}

/// Returns whether the version is from before state version 4, which records owners and inputs.
fn predates_lineage(version: &ModelVersion) -> bool {
    version.principal.is_empty()
}

fn run_of(task: Option<&TaskKey>) -> String {
    task.and_then(TaskKey::run).map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::entity::Model;
    use runyard_test_state::StateFixture;
    use runyard_types::{Digest, TimestampMs};

    use super::super::reference::resolve;
    use super::*;

    /// `digits@1` is from release 0.1.0 and deployed. Each of the `tuned` versions is made from it
    /// and from the one before.
    fn chain(length: u64) -> StateFixture {
        let mut env = StateFixture::new();
        env.model();
        env.deploy(0, None);
        let model =
            |name: &str, version| Ancestor::Model { name: name.parse().expect("a name"), version };
        let versions = (1..=length).map(|number| ModelVersion {
            principal: "ann".into(),
            made_from: [model("digits", 1)]
                .into_iter()
                .chain((number > 1).then(|| model("tuned", number - 1)))
                .collect(),
            ..ModelVersion::new(number, Digest::of(&number.to_le_bytes()), TimestampMs(0))
        });
        let (project, name) = (ProjectName::default_project(), "tuned".parse().expect("a name"));
        let tuned = Model { versions: versions.collect(), ..Model::new(project, name) };
        env.state.models.insert_mut((tuned.project.clone(), tuned.name.clone()), Arc::new(tuned));
        env
    }

    fn traced(env: &StateFixture, reference: &str) -> LineageGraph {
        let project = ProjectName::default_project();
        let subject = resolve(&env.state, &project, reference).expect("it exists");
        trace(&env.state, &project, subject, &TraceRequest::default())
    }

    fn ids(nodes: &[LineageNode]) -> Vec<&str> {
        nodes.iter().map(|node| node.id.as_str()).collect()
    }

    #[test]
    fn each_node_appears_once_in_its_direction() {
        let env = chain(3);
        let middle = traced(&env, "tuned@2");
        assert_eq!(ids(&middle.upstream), ["model://digits@1", "model://tuned@1"]);
        assert_eq!(ids(&middle.downstream), ["model://tuned@3"]);
        assert!(middle.upstream[0].unrecorded && !middle.upstream[1].unrecorded);
        let base = traced(&env, "model://digits@1");
        assert_eq!(
            ids(&base.downstream),
            ["deployment://digits@1", "model://tuned@1", "model://tuned@2", "model://tuned@3"]
        );
        assert_eq!(ids(&traced(&env, "digits").upstream), ["model://digits@1"]);
    }

    #[test]
    fn only_stages_that_have_started_count_as_readers() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        let root = Digest::of(b"rows");
        env.ok(runyard_state::Command::AddDatasetVersion(Box::new(
            runyard_state::AddDatasetVersion {
                project: ProjectName::default_project(),
                dataset: "rows".parse().expect("a name"),
                content: runyard_state::VersionContent { root, bytes: 1, files: 1 },
                in_place: None,
                base: None,
                message: String::new(),
                principal: "ann".into(),
            },
        )));
        let stage = "{ run: x, inputs: { i: 'dataset://rows' } }";
        env.submit(&format!("version: 3\nname: t\nstages: {{ a: {stage}, b: {stage} }}\n"));
        assert_eq!(traced(&env, "dataset://rows@1").read_by_total, 0);

        env.queue("t-1/a", Vec::new());
        env.place("t-1/a", &["n1"]);
        assert_eq!(traced(&env, "dataset://rows@1").read_by[0].stages, ["a"]);
    }

    #[test]
    fn a_long_chain_is_complete_up_to_the_limit_and_marked_beyond_it() {
        let length = NODES_MAX as u64 + 1;
        let env = chain(length);
        let complete_graph = traced(&env, "tuned@1");
        assert_eq!((complete_graph.downstream.len(), complete_graph.truncated), (NODES_MAX, false));
        let cut = traced(&env, &format!("tuned@{length}"));
        assert_eq!((cut.upstream.len(), cut.truncated), (NODES_MAX, true));
    }

    #[test]
    fn bad_references_say_what_to_write() {
        let (env, project) = (chain(1), ProjectName::default_project());
        for (reference, remedy) in [
            ("tuned", "as in tuned@1"),
            ("tuned@9", "runyard models get tuned"),
            ("dataset://tuned@1", "runyard datasets ls"),
            ("deployment://digits@7", "runyard describe digits"),
            ("s3://bucket/key", "NAME@VERSION"),
        ] {
            let error = resolve(&env.state, &project, reference).expect_err(reference);
            assert!(error.message().contains(remedy), "{reference}: {}", error.message());
        }
    }
}
