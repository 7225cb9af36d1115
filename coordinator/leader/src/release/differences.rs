//! Names the sources in which two runs differ: those of a model, and those of its test.

pub(super) mod test_changes;
mod test_sources;

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{Gate, Source, Stage};
use runyard_state::State;
use runyard_state::entity::{ReleaseSource, ResolvedSource, Run, SourceKind, SourceSet};
use runyard_support::truncate_with_ellipsis;
use runyard_types::FrozenText::{
    ContentSource, DatasetSource, FileSource, InputSource, ModelSource, OutputSource,
    ParameterSource, SeedCountSource, VersionSource,
};
use runyard_types::StageName;

use self::test_sources::test_sources;
use super::snapshots::CodeSnapshots;
use super::sources::{SourceReader, StageFiles};
use crate::stage_spec::visible_params;

/// Maximum length of a parameter's value in a description.
const VALUE_BYTES_MAX: usize = 60;
/// A file that a program names is data if it has one of these endings.
const DATA_ENDINGS: &[&str] =
    &[".arrow", ".csv", ".csv.gz", ".jsonl", ".jsonl.gz", ".npy", ".npz", ".parquet", ".tsv"];
/// Files with these endings are code, settings or documents. Any other may be data.
const CODE_ENDINGS: &str = ".py .pyi .ipynb .sh .r .jl .c .cc .cpp .cu .h .rs .yaml .yml .toml .cfg \
    .ini .lock .md .rst .gitignore .runyardignore requirements.txt dockerfile makefile";

/// A run, with a state that holds its tasks.
#[derive(Debug, Clone, Copy)]
pub struct RunInState<'a> {
    pub state: &'a State,
    pub run: &'a Run,
}

/// The part of a report that lists a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourcePart {
    Code,
    Parameter,
    Data,
}

/// A source that differs between two runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedSource {
    pub part: SourcePart,
    /// Its name for users, with both values if they are known.
    pub description: String,
    pub origin: SourceOrigin,
    /// Whether a test shares it with the training, like a module that both import.
    pub is_shared: bool,
}

/// What changes a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceOrigin {
    /// A lookup, such as that of an image's digest.
    Lookup,
    /// New data, or a trigger's parameter.
    Input,
    Commit,
}

/// Returns the stage that made the model which `gate` judges, if the run has one.
pub fn model_stage<'a>(run: &'a Run, gate: &'a Gate) -> Option<&'a StageName> {
    let evaluated = || {
        let evaluation = run.pipeline.stage(gate.results.as_str())?;
        evaluation.evaluates.iter().find_map(|name| evaluation.inputs.get(name)?.source.stage())
    };
    gate.promote.as_ref().map(|promote| &promote.stage).or_else(evaluated)
}

/// Returns the sources in which two models differ, each given by the stage that made it. `None` if
/// a code snapshot cannot be read.
pub fn changed_model_sources(
    snapshots: &dyn CodeSnapshots,
    sides: [(RunInState<'_>, &StageName); 2],
) -> Option<Vec<ChangedSource>> {
    let [before, now] = sides.map(|(RunInState { state, run }, producer)| {
        let mut sources = SourceReader { snapshots, state, run }.model(producer)?;
        let siblings = run.pipeline.siblings_of(producer).count();
        sources.add(SourceKind::Declared, SeedCountSource.as_str(), &siblings);

        // Only an earlier stage's output is data. The producer's own is the model.
        let lenders = run.pipeline.lenders(&BTreeSet::from([producer.clone()]));
        if run.pipeline.stages.iter().all(|stage| stage.cache || !lenders.contains(&stage.name)) {
            sources.0.retain(|source| source.kind != SourceKind::Uncached);
        }
        Some(sources)
    });
    Some(changed_sources([&before?, &now?], &SourceSet::default(), sides.map(|(side, _)| side.run)))
}

/// Names what may hold other training data, although [`changed_model_sources`] does not call it data:
/// changed files in the cache keys of the training, and mounts whose contents are unknown. `None` if a
/// code snapshot cannot be read.
pub fn possible_data_changes(
    snapshots: &dyn CodeSnapshots,
    sides: [(RunInState<'_>, &StageName); 2],
) -> Option<Vec<String>> {
    let mut names = BTreeSet::new();
    let [before, now] = sides.map(|(RunInState { state, run }, producer)| {
        let mut files = BTreeMap::new();
        for stage in with_lenders(run, BTreeSet::from([producer.clone()])) {
            files.extend(StageFiles::read(snapshots, run, run.code_root, stage)?.into_code());

            let tasks = state.stage_tasks(&run.project, &run.name, &stage.name);
            for input in tasks.flat_map(|task| &task.inputs) {
                if let ResolvedSource::Mount { fingerprint: None, .. } = input.source {
                    names.insert(input.declared_source.clone());
                }
            }
        }
        Some(files)
    });
    let (before, now) = (before?, now?);

    let may_be_data = |path: &&String| {
        let path = path.to_ascii_lowercase();
        !CODE_ENDINGS.split(' ').any(|ending| path.ends_with(ending))
    };
    let changed = before.keys().chain(now.keys()).filter(|it| before.get(*it) != now.get(*it));
    names.extend(changed.filter(may_be_data).cloned());
    Some(names.into_iter().collect())
}

/// Returns the sources in which the tests of two gates differ. `None` if a code snapshot cannot be
/// read.
pub fn changed_test_sources(
    snapshots: &dyn CodeSnapshots,
    sides: [(RunInState<'_>, &Gate); 2],
) -> Option<Vec<ChangedSource>> {
    let [before, now] =
        sides.map(|(side, gate)| side.run.pipeline.stage(gate.results.as_str())?.test.as_ref());
    let declared = now.filter(|_| before == now);
    let [before, now] = sides.map(|(side, gate)| test_sources(snapshots, side, gate, declared));
    let (before, now) = (before?, now?);

    // What the earlier run shares counts, so that a change cannot declare itself shared.
    let runs = sides.map(|(side, _)| side.run);
    Some(changed_sources([&before.own, &now.own], &before.of_training, runs))
}

/// Returns the paths whose files differ between the code snapshots of two runs.
pub fn changed_files(snapshots: &dyn CodeSnapshots, runs: [&Run; 2]) -> Option<Vec<String>> {
    let [before, now] = runs.map(|run| {
        let listing = match run.code_root {
            Some(root) => snapshots.listing(&run.project, root)?,
            None => Vec::new(),
        };
        Some(BTreeMap::from_iter(listing.into_iter().map(|file| (file.path, file.chunks))))
    });
    let (before, now) = (before?, now?);

    let paths = before.keys().chain(now.keys()).filter(|path| before.get(*path) != now.get(*path));
    Some(BTreeSet::from_iter(paths).into_iter().cloned().collect())
}

/// Returns the parameters that make a pull request's model incomparable, as the name, its own value
/// and the other one: the default, or one that the `champion`'s run was given by hand or by a trigger.
pub fn pull_request_params(
    run: &Run,
    producer: &StageName,
    champion: Option<&Run>,
) -> Vec<[String; 3]> {
    if run.policy.pull_request().is_none() {
        return Vec::new();
    }
    let default =
        |run: &Run, name: &str| Some(run.pipeline.params.get(name)?.default.as_ref()?.to_string());
    let expected = |name: &str, own: &String| {
        let Some((champion, value)) = champion.and_then(|it| Some((it, it.params.get(name)?)))
        else {
            return default(run, name);
        };
        // A new default is the pull request's own change, which the gate is to judge.
        let is_given = default(champion, name).as_ref() != Some(value);
        if is_given || value == own { Some(value.clone()) } else { default(run, name) }
    };

    let stages = with_lenders(run, BTreeSet::from([producer.clone()]));
    let params = stages.into_iter().flat_map(|stage| visible_params(run, stage));
    // Each release has another date, so no pull request could have the same.
    let params = params.filter(|(name, _)| run.pipeline.date_param.as_ref() != Some(name));
    let differing = BTreeMap::from_iter(params).into_iter().filter_map(|(name, value)| {
        let other = expected(name.as_str(), &value).filter(|other| *other != value)?;
        Some([name.to_string(), shortened(&value), shortened(&other)])
    });
    differing.collect()
}

/// Returns these stages of the file, and those whose results they use.
fn with_lenders(run: &Run, names: BTreeSet<StageName>) -> Vec<&Stage> {
    let mut included = run.pipeline.lenders(&names);
    included.extend(names);
    run.pipeline.user_stages().filter(|stage| included.contains(&stage.name)).collect()
}

fn changed_sources(
    [before, now]: [&SourceSet; 2],
    shared: &SourceSet,
    runs: [&Run; 2],
) -> Vec<ChangedSource> {
    let has_name = |set: &SourceSet, name: &str| set.0.iter().any(|source| source.name == name);
    // A looked-up value that one run lacks is unknown, not different.
    let differing = before.0.symmetric_difference(&now.0).filter(|source| {
        source.kind != SourceKind::Resolved
            || has_name(before, &source.name) && has_name(now, &source.name)
    });

    let mut origins = BTreeMap::new();
    for source in differing {
        let origin = origin_of(source, runs);
        let strongest = origins.entry(source.name.as_str()).or_insert(origin);
        *strongest = origin.max(*strongest);
    }

    let changes = origins.into_iter().map(|(name, origin)| {
        let (part, mut description) = describe(name, runs);
        if InputSource.is_in(name) {
            match [before, now].map(|set| has_name(set, name)) {
                [false, _] => description.push_str(" (added)"),
                [_, false] => description.push_str(" (removed)"),
                [true, true] => {}
            }
        }
        ChangedSource { part, description, origin, is_shared: has_name(shared, name) }
    });
    changes.collect()
}

fn origin_of(source: &ReleaseSource, runs: [&Run; 2]) -> SourceOrigin {
    if let Some(name) = ParameterSource.rest_of(&source.name) {
        // A pull request gets its trigger from the base branch, so it can change only the default.
        let [before, now] = runs.map(|run| run.pipeline.params.get(name).map(|it| &it.default));
        return if before == now { SourceOrigin::Input } else { SourceOrigin::Commit };
    }

    match source.kind {
        SourceKind::Declared | SourceKind::Unlisted => SourceOrigin::Commit,
        SourceKind::Resolved if VersionSource.is_in(&source.name) => SourceOrigin::Lookup,
        SourceKind::Resolved | SourceKind::Data | SourceKind::Uncached | SourceKind::Traffic => {
            SourceOrigin::Input
        }
    }
}

fn describe(name: &str, runs: [&Run; 2]) -> (SourcePart, String) {
    let with_values = |name: &str, values: [Option<String>; 2]| match values {
        [before, now] if before == now => name.to_owned(),
        values => {
            let [before, now] = values.map(|value| value.unwrap_or_else(|| "none".to_owned()));
            format!("{name} ({before} → {now})")
        }
    };

    if let Some(param) = ParameterSource.rest_of(name) {
        let values = runs.map(|run| run.params.get(param).map(|value| shortened(value)));
        (SourcePart::Parameter, with_values(param, values))
    } else if let Some(path) = FileSource.rest_of(name) {
        let is_data = DATA_ENDINGS.iter().any(|ending| path.ends_with(ending));
        (if is_data { SourcePart::Data } else { SourcePart::Code }, path.to_owned())
    } else if let Some(dataset) = DatasetSource.rest_of(name) {
        (SourcePart::Data, with_values(name, runs.map(|run| dataset_version(run, dataset))))
    } else if let Some(source) = InputSource.rest_of(name) {
        (SourcePart::Data, source.trim_start_matches("file:").to_owned())
    } else if SeedCountSource.is_in(name) {
        let counts = runs.map(|run| {
            let siblings = run.pipeline.stages.iter().filter_map(|it| it.sibling.as_ref());
            Some(siblings.map(|sibling| sibling.seed).max().unwrap_or(1).to_string())
        });
        (SourcePart::Code, with_values(name, counts))
    } else {
        let is_data = [ModelSource, ContentSource, OutputSource].iter().any(|it| it.is_in(name));
        (if is_data { SourcePart::Data } else { SourcePart::Code }, name.replace('`', ""))
    }
}

/// Returns the numbers of the versions of a dataset that the run reads.
fn dataset_version(run: &Run, name: &str) -> Option<String> {
    let inputs = run.pipeline.stages.iter().flat_map(|stage| stage.inputs.values());
    let numbers = inputs.filter_map(|input| match &input.source {
        Source::Dataset(dataset) if dataset.name.as_str() == name => {
            Some(run.pinned.get(&input.source.to_string())?.number.to_string())
        }
        _ => None,
    });
    let numbers = Vec::from_iter(BTreeSet::from_iter(numbers));
    (!numbers.is_empty()).then(|| numbers.join(" and "))
}

fn shortened(value: &str) -> String {
    truncate_with_ellipsis(value, VALUE_BYTES_MAX)
}

#[cfg(test)]
mod tests;
