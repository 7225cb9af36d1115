//! Follows the `made_from` links of versions and revisions, in both directions.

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
        graph.upstream = records.reach(&subject, |item| records.inputs(item));
    }
    if !request.skip_downstream {
        let users = records.users();
        graph.downstream =
            records.reach(&subject, |item| users.get(item).cloned().unwrap_or_default());
        graph.unrecorded_versions = records.unrecorded_since(&subject);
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
    fn reach(
        &self,
        start: &LineageItem,
        next: impl Fn(&LineageItem) -> Vec<LineageItem>,
    ) -> Vec<LineageNode> {
        let (mut seen, mut found) = (BTreeSet::from([start.clone()]), vec![start.clone()]);
        let mut visited = 0;
        while let Some(item) = found.get(visited).filter(|_| found.len() <= NODES_MAX + 1) {
            let neighbours = next(item);
            found.extend(neighbours.into_iter().filter(|item| seen.insert(item.clone())));
            visited += 1;
        }
        found.iter().skip(1).map(|item| self.node(item)).collect()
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
                dataset.and_then(|it| it.version(*version)).map(|it| it.made_from.clone())
            }
            LineageItem::Data(_) => self.model_version(item).map(|it| it.made_from.clone()),
            LineageItem::Revision(name, number) => self.revision(name, *number).map(|it| {
                vec![Ancestor::Model {
                    name: it.spec.model.clone(),
                    version: it.spec.model_version,
                }]
            }),
        };
        made_from.into_iter().flatten().map(LineageItem::Data).collect()
    }

    /// Returns for each item the items that were made directly from it.
    fn users(&self) -> BTreeMap<LineageItem, Vec<LineageItem>> {
        let mut items = Vec::new();
        for it in self.state.deployments.values().filter(|it| it.project == *self.project) {
            items.extend(
                it.revisions.iter().map(|one| LineageItem::Revision(it.name.clone(), one.number)),
            );
        }
        for it in self.state.datasets.values().filter(|it| it.project == *self.project) {
            let item =
                |version| LineageItem::Data(Ancestor::Dataset { name: it.name.clone(), version });
            items.extend(it.versions.iter().map(|version| item(version.number)));
        }
        for it in self.state.models.values().filter(|it| it.project == *self.project) {
            let item =
                |version| LineageItem::Data(Ancestor::Model { name: it.name.clone(), version });
            items.extend(it.versions.iter().map(|version| item(version.number)));
        }
        let mut users: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for item in items {
            for input in self.inputs(&item) {
                users.entry(input).or_default().push(item.clone());
            }
        }
        users
    }

    /// Counts the model versions that are newer than `subject` and have no recorded inputs.
    fn unrecorded_since(&self, subject: &LineageItem) -> u64 {
        let Some(subject) = self.model_version(subject) else { return 0 };
        let models = self.state.models.values().filter(|it| it.project == *self.project);
        let versions = models.flat_map(|model| model.versions.iter());
        versions.filter(|it| is_unrecorded(it) && it.created_at > subject.created_at).count() as u64
    }

    fn node(&self, item: &LineageItem) -> LineageNode {
        let made_from = self.inputs(item).iter().map(id).collect();
        let mut node = LineageNode { id: id(item), made_from, ..Default::default() };
        let kind = match item {
            LineageItem::Data(Ancestor::Dataset { name, version }) => {
                (node.name, node.version) = (name.to_string(), *version);
                let dataset = self.state.dataset(self.project, name);
                if let Some((dataset, it)) =
                    dataset.and_then(|all| Some((all, all.version(*version)?)))
                {
                    let aliases =
                        dataset.aliases.iter().filter(|(_, alias)| alias.version == *version);
                    node.aliases = aliases.map(|(name, _)| name.to_string()).collect();
                    node.state = it.removed.as_ref().map_or("", |_| "removed").to_owned();
                    node.source = it.in_place.clone().unwrap_or_default();
                    (node.run, node.principal) = (run_of(it.task.as_ref()), it.principal.clone());
                    node.pin = it.root.to_string();
                }
                "dataset"
            }
            LineageItem::Data(Ancestor::Model { name, version }) => {
                (node.name, node.version) = (name.to_string(), *version);
                if let Some((model, it)) =
                    self.state.model(self.project, name).zip(self.model_version(item))
                {
                    let aliases =
                        model.aliases.iter().filter(|(_, alias)| alias.version == *version);
                    node.aliases = aliases.map(|(name, _)| name.to_string()).collect();
                    (node.state, node.commit) = (it.status.as_str().to_owned(), it.commit.clone());
                    node.source = it.source.clone().unwrap_or_default();
                    (node.run, node.principal) = (run_of(it.task.as_ref()), it.principal.clone());
                    (node.pin, node.unrecorded) = (it.root.to_string(), is_unrecorded(it));
                }
                "model"
            }
            LineageItem::Data(Ancestor::Remote { source, pin, .. }) => {
                (node.name, node.pin) = (source.clone(), pin.clone());
                if source.starts_with("mount:") { "mount" } else { "remote" }
            }
            LineageItem::Data(Ancestor::File { path, root }) => {
                (node.name, node.pin) = (format!("file:{path}"), root.to_string());
                "file"
            }
            LineageItem::Revision(name, number) => {
                (node.name, node.version) = (name.to_string(), u64::from(*number));
                if let Some(it) = self.revision(name, *number) {
                    (node.state, node.run) =
                        (it.state.as_str().to_owned(), run_of(it.task.as_ref()));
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
fn is_unrecorded(version: &ModelVersion) -> bool {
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
        let whole = traced(&env, "tuned@1");
        assert_eq!((whole.downstream.len(), whole.truncated), (NODES_MAX, false));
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
