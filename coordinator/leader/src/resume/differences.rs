//! Tells users how a resumed task differs from the one that saved its checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{Source, Stage};
use runyard_state::entity::{Ancestor, ResolvedInput, ResolvedSource, ResumePoint, Run, Task};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{Digest, encode};

use crate::stage_spec::visible_params;

/// Maximum length of a parameter's value in a point, and so in a warning.
const VALUE_BYTES_MAX: usize = 200;

/// Returns the parameters, the gang's size and the seed of a stage, by their names in messages.
pub(super) fn settings(run: &Run, stage: &Stage) -> BTreeMap<String, String> {
    let is_tuned = |name: &str| stage.tune.as_ref().is_some_and(|it| it.parameter(name).is_some());
    let params =
        visible_params(run, stage).into_iter().filter(|(name, _)| !is_tuned(name.as_str()));
    let params = params.map(|(name, value)| {
        let mut text = truncate_with_ellipsis(&value, VALUE_BYTES_MAX);
        if text != value {
            text += &Digest::of(value.as_bytes()).short();
        }
        (format!("parameter {name}"), text)
    });

    let gang = ResumePoint::gang_settings(stage);
    let numbers = gang.into_iter().chain(stage.seed.map(|seed| ("seed", seed)));
    params.chain(numbers.map(|(name, number)| (name.to_owned(), number.to_string()))).collect()
}

/// Returns a short hash of each input whose content is known, by the input's name.
pub(super) fn input_hashes(inputs: &[ResolvedInput]) -> BTreeMap<String, String> {
    let mut parts: BTreeMap<&str, Vec<Digest>> = BTreeMap::new();
    for input in inputs.iter().filter(|input| input.name != ResumePoint::INPUT_NAME) {
        if let ResolvedSource::Tree(content)
        | ResolvedSource::Mount { fingerprint: Some(content), .. } = input.source
        {
            parts.entry(&input.name).or_default().push(content);
        }
    }

    let hash = |parts| Digest::of(&encode(&parts)).short();
    parts.into_iter().map(|(name, parts)| (name.to_owned(), hash(parts))).collect()
}

/// Returns warnings about the differences that are known when the run `new` is submitted.
pub(super) fn submission_warnings(new: &Run, stage: &Stage, points: &[ResumePoint]) -> Vec<String> {
    let current = settings(new, stage);
    let data = known_data(new, stage);

    let mut changes = BTreeSet::new();
    let mut new_data = BTreeSet::new();
    for point in ResumePoint::newest_of_each_task(points) {
        for name in point.settings.keys().chain(current.keys()) {
            let values = [&point.settings, &current].map(|settings| settings.get(name));
            let [before, now] = values.map(|value| value.map_or("not set", String::as_str));
            changes.extend((before != now).then(|| format!("{name} ({before} → {now})")));
        }
        let unseen = data.iter().filter(|ancestor| !point.trained_on.contains(ancestor));
        new_data.extend(unseen.map(ToString::to_string));
    }

    let describe = |difference: &str, items: BTreeSet<String>| {
        let list = Vec::from_iter(items).join(", ");
        (!list.is_empty())
            .then(|| format!("stage {} resumes with {difference}: {list}", stage.name))
    };
    let changes = describe("other settings than those of its checkpoint", changes);
    let new_data = describe("data that its checkpoint was not trained on", new_data);
    changes.into_iter().chain(new_data).collect()
}

/// Returns the datasets and `file:` inputs that go into `stage`.
fn known_data(run: &Run, stage: &Stage) -> Vec<Ancestor> {
    let upstream = run.pipeline.lenders(&BTreeSet::from([stage.name.clone()]));
    let upstream = run.pipeline.stages.iter().filter(|other| upstream.contains(&other.name));
    let inputs = upstream.chain([stage]).flat_map(|stage| stage.inputs.values());

    let data = inputs.filter_map(|input| match &input.source {
        Source::File(path) => {
            Some(Ancestor::File { path: path.clone(), root: *run.files.get(path)? })
        }
        Source::Dataset(dataset) => {
            let version = run.pinned.get(&input.source.to_string())?.number;
            Some(Ancestor::Dataset { name: dataset.name.clone(), version })
        }
        _ => None,
    });
    data.collect()
}

/// Returns a warning if a task has other inputs than its inherited checkpoint had. The outputs of
/// earlier stages, models, mounts and remote data are known only once the task is resolved.
pub fn changed_inputs_warning(run: &Run, task: &Task) -> Option<String> {
    let point = run.inherited_checkpoint(task)?;
    let mut hashes = input_hashes(&task.inputs);
    hashes.retain(|name, hash| point.input_hashes.get(name).is_some_and(|before| *before != *hash));

    let names = Vec::from_iter(hashes.into_keys()).join(", ");
    (!names.is_empty()).then(|| format!("input {names} has changed since {}", point.label()))
}
