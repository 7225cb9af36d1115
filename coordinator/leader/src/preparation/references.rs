//! Gives a check stage the references of its `drift` checks, or tells it why one is unavailable.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use runyard_pipeline::{DataCheck, DriftBaseline, Input, Pipeline, ReferenceSlot, RemoteSource};
use runyard_state::State;
use runyard_state::entity::{Ancestor, DriftReference, ResolvedInput, ResolvedSource, Run};
use runyard_types::{Cause, Digest, encode};

use super::credentials::credentials_env_for;
use super::steps::PreparationWork;

/// Reference data that the run may read.
struct ReadableReference<'a> {
    data: &'a Ancestor,
    /// The tree of its files, or of its manifest if it is versioned in place.
    root: Digest,
    /// The bucket or mount of a version that has no copy in the blob store.
    in_place: Option<&'a str>,
}

/// Adds the references of `input`'s checks to the inputs, variables and cache key of their task.
/// `has_selected_files` returns whether a tree is stored and has a file that `input` includes.
///
/// # Errors
/// Fails if a named version is unavailable. A model's data that is unavailable gives a warning.
pub fn add_drift_references(
    (state, run): (&State, &Run),
    input: &Input,
    work: &mut PreparationWork,
    has_selected_files: impl Fn(Digest) -> bool,
) -> Result<(), (Cause, String)> {
    let baselines = input.drift_baselines();
    if baselines.is_empty() {
        return Ok(());
    }

    for (position, baseline) in baselines.into_iter().enumerate() {
        let slot = ReferenceSlot(position);
        let pinned = run.drift_reference(input, baseline).ok_or_else(|| {
            (Cause::Error, format!("{baseline} was not pinned; submit the run again"))
        })?;

        match choose((state, run), pinned, &work.inputs, &has_selected_files) {
            Ok((reference, label, has_alternative)) => {
                work.env.extend(credentials(state, run, input, &reference)?);
                work.inputs.extend(resolved_inputs(slot, &reference));
                if input.rows.is_some()
                    && let Ancestor::Dataset { name, version } = reference.data
                    && let Some(capture) = state.capture(&run.project, name)
                {
                    let time_ms =
                        state.selection_time_ms(&run.project, &capture.settings, *version);
                    work.env.insert(slot.unselected_variable(), time_ms.to_string());
                }
                if has_alternative {
                    work.env.insert(slot.warning_variable(), ambiguity_warning(baseline, &label));
                }
                work.env.insert(slot.label_variable(), label);
            }
            Err(reason) if baseline.is_required() => {
                let message = format!("`drift` cannot compare with `{baseline}`: {reason}");
                return Err((Cause::Failure, message));
            }
            Err(reason) => {
                work.env
                    .insert(slot.warning_variable(), format!("drift was not checked: {reason}"));
            }
        }
    }

    // The variables are covered because the result quotes them.
    let references = work.inputs.iter().filter(|input| ReferenceSlot::is_input(&input.name));
    let references: Vec<_> = references.map(|input| (&input.name, &input.source)).collect();
    work.key = Digest::of(&encode(&("drift references", work.key, references, &work.env)));
    Ok(())
}

/// Returns the newest readable data of a reference, its label, and whether there is another.
/// `inputs` are those that the task has so far.
fn choose<'a>(
    (state, run): (&'a State, &Run),
    reference: &'a DriftReference,
    inputs: &[ResolvedInput],
    has_selected_files: &impl Fn(Digest) -> bool,
) -> Result<(ReadableReference<'a>, String, bool), String> {
    let (candidates, origin) = match reference {
        DriftReference::Found { data, origin } => (data, origin),
        DriftReference::Missing(reason) => return Err(reason.clone()),
    };
    let label = |data: &Ancestor| {
        let text = data.to_string();
        let name = text.strip_prefix("dataset://").unwrap_or(&text);
        if origin.is_empty() { name.to_owned() } else { format!("{name} ({origin})") }
    };

    let mut readable = Vec::new();
    let mut reason = String::new();
    for data in candidates {
        match locate(state, run, data) {
            Ok(found) if !has_node_for(state, &found, inputs) => {
                reason = format!("no node allows the mounts of both {} and the input", label(data));
            }
            // Only an agent can tell which files a manifest lists.
            Ok(found) if found.in_place.is_some() || has_selected_files(found.root) => {
                readable.push(found);
            }
            Ok(_) => {
                reason =
                    format!("the store has no file of {} that the input includes", label(data));
            }
            Err(problem) => reason = format!("{} {problem}", label(data)),
        }
    }

    let newest = readable.pop().ok_or(reason)?;
    let newest_label = label(newest.data);
    Ok((newest, newest_label, !readable.is_empty()))
}

/// Returns whether a node allows the reference's mount, if it has one, and those of `inputs`.
/// Otherwise the task would wait forever.
fn has_node_for(
    state: &State,
    reference: &ReadableReference<'_>,
    inputs: &[ResolvedInput],
) -> bool {
    let Some(path) = reference.in_place.and_then(|location| location.strip_prefix("mount:")) else {
        return true;
    };
    let other_paths = inputs.iter().filter_map(|input| match &input.source {
        ResolvedSource::Mount { path, .. } => Some(path.as_str()),
        _ => None,
    });
    let paths: Vec<&Path> = other_paths.chain([path]).map(Path::new).collect();

    state.nodes.values().any(|node| {
        paths.iter().all(|path| node.mounts.iter().any(|allowed| path.starts_with(allowed)))
    })
}

/// Finds the content of `data`. The error continues a sentence that starts with its name.
fn locate<'a>(
    state: &'a State,
    run: &Run,
    data: &'a Ancestor,
) -> Result<ReadableReference<'a>, String> {
    if crate::captured_inputs::is_withheld(state, run, data) {
        return Err("has captured traffic, and a fork's run may not read it".to_owned());
    }

    let (root, in_place) = match data {
        Ancestor::Dataset { name, version } => {
            let dataset = state.dataset(&run.project, name);
            let version = dataset.and_then(|dataset| dataset.version(*version));
            let version = version.ok_or("does not exist")?;
            if let Some(removal) = &version.removed {
                return Err(format!("was {removal}"));
            }
            (version.root, version.in_place.as_deref())
        }
        Ancestor::Selection(selection) => {
            match state.describe_lost_selection(&run.project, selection) {
                Some(loss) => return Err(loss),
                None => (selection.root, None),
            }
        }
        Ancestor::Remote { root: Some(root), .. } => (*root, None),
        _ => return Err("has no copy in the store".to_owned()),
    };

    // Such data may need a mount, or secrets, with which another run may have fetched it.
    let is_external = in_place.is_some() || matches!(data, Ancestor::Remote { .. });
    if is_external && run.policy.is_fork() {
        return Err("is from outside the cluster, and a fork's run may not read it".to_owned());
    }
    Ok(ReadableReference { data, root, in_place })
}

/// Returns the entries of the task's `env` with which it can fetch the reference from a bucket.
fn credentials(
    state: &State,
    run: &Run,
    input: &Input,
    reference: &ReadableReference<'_>,
) -> Result<BTreeMap<String, String>, (Cause, String)> {
    match reference.in_place.and_then(|location| location.parse::<RemoteSource>().ok()) {
        Some(bucket) => credentials_env_for(state, run, input, &bucket)
            .map_err(|reason| (Cause::Failure, reason)),
        None => Ok(BTreeMap::new()),
    }
}

fn resolved_inputs(slot: ReferenceSlot, reference: &ReadableReference<'_>) -> Vec<ResolvedInput> {
    let input = |name, source| ResolvedInput {
        name,
        declared_source: reference.data.to_string(),
        source,
        workspace_path: None,
        matrix_dir: None,
        warning: None,
        arch: None,
    };
    let tree = ResolvedSource::Tree(reference.root);
    let Some(location) = reference.in_place else { return vec![input(slot.files_input(), tree)] };

    let mut inputs = vec![input(slot.manifest_input(), tree)];
    if let Some(path) = location.strip_prefix("mount:") {
        let mount = ResolvedSource::Mount {
            path: path.into(),
            digest: false,
            fingerprint: None,
            listing: None,
        };
        inputs.push(input(slot.files_input(), mount));
    }
    inputs
}

fn ambiguity_warning(baseline: &DriftBaseline, label: &str) -> String {
    format!(
        "{baseline} was made from several versions of the input, and drift was checked against {label}; \
         choose one with `against: dataset://NAME@VERSION`"
    )
}

/// Removes the `drift` checks of a run that reproduces a version. Its data has been accepted, and
/// may rightly differ from that of today's champion.
pub(crate) fn remove_drift_checks(pipeline: &mut Pipeline) {
    for stage in &mut pipeline.stages {
        let prepared = stage.preparation.iter_mut().map(|preparation| &mut preparation.input);
        for input in stage.inputs.values_mut().chain(prepared) {
            input.checks = input.checks.iter().filter_map(DataCheck::without_drift).collect();
        }
    }
}
