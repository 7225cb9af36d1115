//! Follows the `made_from` links of versions and revisions, in both directions.
//!
//! A node's `pin` identifies its content: a tree's digest, or what a remote source resolved to.

use std::collections::{BTreeMap, BTreeSet};

use runyard_proto::v1::{LineageGraph, LineageNode, TraceRequest};
use runyard_state::State;
use runyard_state::entity::{Ancestor, ModelVersion, Revision};
use runyard_types::{DeploymentName, ProjectName, TaskKey};

/// Maximum number of nodes in each direction, which keeps the response within a message.
const NODES_MAX: usize = 50_000;

/// A node of the lineage graph.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LineageItem {
    Data(Ancestor),
    Revision(DeploymentName, u32),
}

/// Returns what `subject` was made from, and what was made from it.
pub(super) fn trace(
    state: &State,
    project: &ProjectName,
    subject: LineageItem,
    request: &TraceRequest,
) -> LineageGraph {
    let records = ProjectRecords { state, project };
    let mut graph = LineageGraph { subject: Some(records.node(&subject)), ..Default::default() };

    if !request.skip_upstream {
        graph.upstream = records.reachable_nodes(&subject, |item| records.inputs(item));
    }
    if !request.skip_downstream {
        let consumers = records.consumers();
        graph.downstream = records
            .reachable_nodes(&subject, |item| consumers.get(item).cloned().unwrap_or_default());
        graph.unrecorded_versions = records.count_newer_without_lineage(&subject);
    }

    for nodes in [&mut graph.upstream, &mut graph.downstream] {
        graph.truncated |= nodes.len() > NODES_MAX;
        nodes.truncate(NODES_MAX);
    }
    graph
}

/// The versions and revisions of one project.
struct ProjectRecords<'a> {
    state: &'a State,
    project: &'a ProjectName,
}

impl ProjectRecords<'_> {
    /// Searches breadth first, and stops once it has more than `NODES_MAX` nodes.
    fn reachable_nodes(
        &self,
        start: &LineageItem,
        neighbours_of: impl Fn(&LineageItem) -> Vec<LineageItem>,
    ) -> Vec<LineageNode> {
        let mut seen = BTreeSet::from([start.clone()]);
        let mut queue = vec![start.clone()];
        let mut next_index = 0;
        while queue.len() <= NODES_MAX + 1
            && let Some(item) = queue.get(next_index)
        {
            let neighbours = neighbours_of(item);
            queue.extend(neighbours.into_iter().filter(|item| seen.insert(item.clone())));
            next_index += 1;
        }

        queue.iter().skip(1).map(|item| self.node(item)).collect()
    }

    fn model_version(&self, item: &LineageItem) -> Option<&ModelVersion> {
        let LineageItem::Data(Ancestor::Model { name, version }) = item else { return None };
        self.state.model(self.project, name)?.version(*version)
    }

    fn revision(&self, name: &DeploymentName, number: u32) -> Option<&Revision> {
        self.state.deployment(self.project, name)?.revision(number)
    }

    fn inputs(&self, item: &LineageItem) -> Vec<LineageItem> {
        let made_from = match item {
            LineageItem::Data(Ancestor::Dataset { name, version }) => {
                let dataset = self.state.dataset(self.project, name);
                dataset
                    .and_then(|dataset| dataset.version(*version))
                    .map(|version| version.made_from.clone())
            }
            LineageItem::Data(Ancestor::Checkpoint { trained_on, .. }) => Some(trained_on.clone()),
            LineageItem::Data(_) => {
                self.model_version(item).map(|version| version.made_from.clone())
            }
            LineageItem::Revision(name, number) => self.revision(name, *number).map(|revision| {
                vec![Ancestor::Model {
                    name: revision.spec.model.clone(),
                    version: revision.spec.model_version,
                }]
            }),
        };
        made_from.into_iter().flatten().map(LineageItem::Data).collect()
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
        for model in self.state.models.values().filter(|model| model.project == *self.project) {
            let item =
                |version| LineageItem::Data(Ancestor::Model { name: model.name.clone(), version });
            items.extend(model.versions.iter().map(|version| item(version.number)));
        }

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

    fn node(&self, item: &LineageItem) -> LineageNode {
        let made_from = self.inputs(item).iter().map(id).collect();
        let mut node = LineageNode { id: id(item), made_from, ..Default::default() };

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
                    node.state = if version.removed.is_some() { "removed" } else { "" }.to_owned();
                    node.source = version.in_place.clone().unwrap_or_default();
                    node.run = run_of(version.task.as_ref());
                    node.principal = version.principal.clone();
                    node.pin = version.root.to_string();
                }
                "dataset"
            }
            LineageItem::Data(Ancestor::Model { name, version: number }) => {
                node.name = name.to_string();
                node.version = *number;
                if let Some(model) = self.state.model(self.project, name)
                    && let Some(version) = model.version(*number)
                {
                    let aliases =
                        model.aliases.iter().filter(|(_, alias)| alias.version == *number);
                    node.aliases = aliases.map(|(name, _)| name.to_string()).collect();
                    node.state = version.status.as_str().to_owned();
                    node.commit = version.commit.clone();
                    node.source = version.source.clone().unwrap_or_default();
                    node.run = run_of(version.task.as_ref());
                    node.principal = version.principal.clone();
                    node.pin = version.root.to_string();
                    node.unrecorded = predates_lineage(version);
                }
                "model"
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
        let tuned = Model { project, name, versions: versions.collect(), aliases: BTreeMap::new() };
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
