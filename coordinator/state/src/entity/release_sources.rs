//! What a model and its server were made from, and how two releases differ in that.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{DeploymentName, Digest, encode};
use serde::{Deserialize, Serialize};

use super::ModelVersion;
use crate::compact_types::is_default;

/// A short hash of a source's value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint(u64);

impl Fingerprint {
    /// Hashes the stored form of `value`.
    pub fn of(value: &impl Serialize) -> Self {
        let digest = Digest::of(&encode(value));
        Self(digest.as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes))
    }
}

/// The kind of a source, which determines what can be concluded from a change of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SourceKind {
    /// A setting, parameter, input or file. Its absence is a change too.
    Declared,
    /// Like `Declared`, for an input whose content can change without a commit.
    Data,
    /// Looked up when the stage starts, such as an image's digest. If absent, it is unknown.
    Resolved,
    /// Stands for sources that are unknown or too many to list. A change may concern any of them.
    Unlisted,
    /// The output of a stage with `cache: false`, which may differ in every run.
    Uncached,
    /// Like `Data`, for captured traffic. New rows arrive by themselves, so they fix nothing.
    Traffic,
}

impl SourceKind {
    /// Returns whether the source is an input whose content can change without a commit.
    pub fn is_data(self) -> bool {
        matches!(self, Self::Data | Self::Traffic)
    }
}

/// One thing that a stage depends on. The name leaves the stage out, so that renaming a stage
/// changes no source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReleaseSource {
    /// The name shown to users, such as `file train.py`.
    pub name: String,
    pub kind: SourceKind,
    pub value: Fingerprint,
}

impl ReleaseSource {
    /// Returns the source as that of a server which takes its stage's output. The fingerprint differs, so
    /// that it is not confused with the server's own file or setting of the same name.
    fn through_input(&self) -> Self {
        Self { value: Fingerprint::of(&self.value), ..self.clone() }
    }
}

/// The sources of one or more stages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceSet(pub BTreeSet<ReleaseSource>);

impl SourceSet {
    /// Returns the sources of a version whose run cannot be read. Those of an imported model are its
    /// files. Those of a trained one are unknown, because other weights may have the same sources.
    pub fn without_run(version: &ModelVersion) -> Self {
        let kind = if version.task.is_some() { SourceKind::Unlisted } else { SourceKind::Declared };
        let mut sources = Self::default();
        sources.add(kind, "the model's files", &version.root);
        sources
    }

    /// Adds a source. Several stages may add different values under one name.
    pub fn add(&mut self, kind: SourceKind, name: impl Into<String>, value: &impl Serialize) {
        self.0.insert(ReleaseSource { name: name.into(), kind, value: Fingerprint::of(value) });
    }

    /// Adds the sources of the stages that made a server's inputs.
    pub fn add_through_inputs(&mut self, producers: &Self) {
        self.0.extend(producers.0.iter().map(ReleaseSource::through_input));
    }

    /// Returns whether the sets agree in all that a commit and its data determine.
    pub(crate) fn has_same_code_and_data(&self, other: &Self) -> bool {
        let mut differences = self.0.symmetric_difference(&other.0);
        self.has_same_code(other) && differences.all(|source| !source.kind.is_data())
    }

    /// Returns whether the sets agree in all that a commit determines.
    pub(crate) fn has_same_code(&self, other: &Self) -> bool {
        let mut differences = self.0.symmetric_difference(&other.0);
        !differences
            .any(|source| matches!(source.kind, SourceKind::Declared | SourceKind::Unlisted))
    }

    /// Returns whether all sources are known.
    pub(crate) fn is_complete(&self) -> bool {
        self.0.iter().all(|source| source.kind != SourceKind::Unlisted)
    }

    /// Returns whether the set is known to have another value for `source`, or none.
    fn differs_in(&self, source: &ReleaseSource) -> bool {
        !self.0.contains(source)
            && match source.kind {
                SourceKind::Declared | SourceKind::Data | SourceKind::Traffic => {
                    self.has_name(&source.name) || self.is_complete()
                }
                SourceKind::Resolved => self.has_name(&source.name),
                SourceKind::Unlisted | SourceKind::Uncached => false,
            }
    }

    fn has_name(&self, name: &str) -> bool {
        self.0.iter().any(|source| source.name == name)
    }
}

/// The sources of a deploy stage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerSources {
    pub sources: SourceSet,
    /// Identifies the server code. Without `code:`, that is the whole snapshot but the pipeline file.
    pub code: Option<Fingerprint>,
}

/// The sources of a release. The leader collects them, because that takes the code snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseSources {
    pub model: SourceSet,
    pub servers: BTreeMap<DeploymentName, ServerSources>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides: Overrides,
    /// For a deploy stage without its gate: the changed files of the server that the training uses too,
    /// and that no gate has passed with these weights.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unjudged_files: Vec<String>,
}

/// The sources that `-p` or a trigger's `params` set, and that can so differ in the next run without a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overrides {
    /// The names of those whose values were set.
    pub values: BTreeSet<String>,
    /// The names of the files that the run reads, or does not read, only because of those values.
    pub files: BTreeSet<String>,
    /// Whether a trigger set them. Its next run then has them too, unless a commit changes them.
    pub is_by_trigger: bool,
}

/// The sources in which a rolled-back release differed from the restored one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspectSources {
    /// The values that only the rolled-back release had.
    added: Vec<ReleaseSource>,
    /// The names of the sources that only the restored release had.
    removed: Vec<String>,
}

impl SuspectSources {
    pub(crate) fn between(rolled_back: &SourceSet, restored: &SourceSet) -> Self {
        let added = rolled_back.0.iter().filter(|source| restored.differs_in(source));
        let removed = restored
            .0
            .iter()
            .filter(|source| rolled_back.differs_in(source) && !rolled_back.has_name(&source.name));

        Self {
            added: added.cloned().collect(),
            removed: removed.map(|source| source.name.clone()).collect(),
        }
    }

    /// Returns the suspects that `overrides` do not explain. A file that `compared` has too stays, because
    /// only a commit changes its content.
    pub(crate) fn without_overrides(&self, overrides: &Overrides, compared: &SourceSet) -> Self {
        let Overrides { values, files, .. } = overrides;
        let is_overridden =
            |name: &str| values.contains(name) || files.contains(name) && !compared.has_name(name);

        let mut suspects = self.clone();
        suspects.added.retain(|source| !is_overridden(&source.name));
        suspects.removed.retain(|name| !values.contains(name) && !files.contains(name));
        suspects
    }

    /// Returns the suspects that have none of these names.
    pub(crate) fn without(&self, names: &BTreeSet<&str>) -> Self {
        let mut suspects = self.clone();
        suspects.added.retain(|source| !names.contains(source.name.as_str()));
        suspects.removed.retain(|name| !names.contains(name.as_str()));
        suspects
    }

    /// Returns a model's changed sources as a server has them that takes an output of the training.
    pub(crate) fn through_inputs(&self) -> Self {
        let added = self.added.iter().map(ReleaseSource::through_input).collect();
        // The server may have lost a source of the same name, which is no harmless change.
        Self { added, removed: Vec::new() }
    }

    /// Returns the suspects that are not files, settings or parameters.
    pub(crate) fn inputs(&self) -> Self {
        let added = self.added.iter().filter(|source| source.kind != SourceKind::Declared);
        Self { added: added.cloned().collect(), removed: Vec::new() }
    }

    /// Removes the suspects that `other` has with the same value.
    pub(crate) fn subtract(&mut self, other: &Self) {
        self.added.retain(|source| !other.added.contains(source));
        self.removed.retain(|name| !other.removed.contains(name));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.added.iter().map(|source| &source.name).chain(&self.removed).map(String::as_str)
    }

    /// Returns the names of those that are files, settings or parameters.
    pub(crate) fn code_names(&self) -> impl Iterator<Item = &str> {
        let declared = self.added.iter().filter(|source| source.kind == SourceKind::Declared);
        declared.map(|source| &source.name).chain(&self.removed).map(String::as_str)
    }

    /// Returns the names of the files, settings and parameters in which `candidate` equals the rolled-back release.
    /// A file that was left unread only because of that release's `overrides` is not among them.
    pub(crate) fn code_kept_by(
        &self,
        candidate: &SourceSet,
        overrides: &Overrides,
    ) -> BTreeSet<String> {
        let mut kept = self.clone();
        kept.added.retain(|source| !candidate.differs_in(source));
        kept.removed.retain(|name| !candidate.has_name(name) && !overrides.files.contains(name));
        kept.code_names().map(str::to_owned).collect()
    }

    /// Like [`Self::are_changed_in`], but other content of an input or an image does not count.
    pub(crate) fn are_changed_by_code_of(&self, candidate: &SourceSet) -> bool {
        let mut suspects = self.clone();
        suspects
            .added
            .retain(|it| it.kind == SourceKind::Declared || !candidate.has_name(&it.name));
        suspects.are_changed_in(candidate)
    }

    pub(crate) fn has_traffic(&self) -> bool {
        self.added.iter().any(|source| source.kind == SourceKind::Traffic)
    }

    /// Returns whether `candidate` is known to differ from the rolled-back release in one of these.
    /// Other rows of captured traffic do not count.
    pub(crate) fn are_changed_in(&self, candidate: &SourceSet) -> bool {
        let is_changed = |source: &ReleaseSource| {
            let reads_traffic =
                source.kind == SourceKind::Traffic && candidate.has_name(&source.name);
            !reads_traffic && candidate.differs_in(source)
        };
        self.added.iter().any(is_changed)
            || self.removed.iter().any(|name| candidate.has_name(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(kind: SourceKind, content: u32) -> SourceSet {
        let mut sources = SourceSet::default();
        sources.add(kind, "dataset rows", &content);
        sources
    }

    #[test]
    fn newer_traffic_is_a_suspect_but_no_fix() {
        let suspects = |kind| SuspectSources::between(&reading(kind, 2), &reading(kind, 1));
        let (data, traffic) = (SourceKind::Data, SourceKind::Traffic);

        assert!(suspects(data).are_changed_in(&reading(data, 3)));
        assert!(suspects(traffic).has_traffic());
        assert!(!suspects(traffic).are_changed_in(&reading(traffic, 3)));
        assert!(suspects(traffic).are_changed_in(&SourceSet::default()));
    }
}
