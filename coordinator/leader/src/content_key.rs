//! Computes the components of a task's cache key, and of an evaluation key.
//!
//! A cache key has only a few files. [`changed_files`](crate::changed_files) judges the others by what the
//! task has read.

mod code_files;
mod server;
mod stage_code;

use std::borrow::Cow;
use std::collections::BTreeMap;

use runyard_pipeline::git_requirements::without_credentials;
use runyard_pipeline::{FanOut, RemoteSource, Source, Stage};
use runyard_state::entity::{ResolvedInput, ResolvedSource, Run, Task};
use runyard_types::FrozenText::{FileSource, InputSource, ParameterSource};
use runyard_types::{Digest, ImageRef};
use serde::{Deserialize, Serialize};

pub(crate) use self::code_files::is_pipeline_file;
pub use self::code_files::{
    code_files_in_listing, fixed_files_only, list_snapshot_files, planned_code_files,
    stage_code_files, test_file_patterns,
};
pub use self::server::{files_named_by_server, server_values};
pub use self::stage_code::StageCode;
use crate::stage_spec;
use crate::stored_pipelines::{self, CHECKPOINT_PATH_COMPONENT};

/// Increment this when a change to how stages run affects their outputs.
const KEY_VERSION: u32 = 1;

/// Name prefixes of the components for a code file and for all files in a directory.
const FILE_PREFIX: &str = FileSource.as_str();
const DIRECTORY_PREFIX: &str = "files in ";
/// Maximum number of files listed individually to explain a cache miss. Even compressed, this many
/// take up most of the size limit of a cache entry in the blob store.
const FILES_MAX: usize = 15_000;
/// Name of the component that holds `nodes` and `launch`, separated by a space.
const NODES_COMPONENT: &str = "the number of nodes";

/// All components of a cache key, by human-readable name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheKeyInputs(pub BTreeMap<String, String>);

impl CacheKeyInputs {
    pub fn key(&self) -> Digest {
        Digest::of(&runyard_types::encode(&(KEY_VERSION, &self.0)))
    }

    /// Returns the fingerprint that these components record for a mount input.
    pub fn mount_fingerprint(&self, input: &ResolvedInput) -> Option<Digest> {
        let ResolvedSource::Mount { path, digest: by_content, .. } = &input.source else {
            return None;
        };
        let component = self.0.get(&format!("{InputSource}{}", input.name))?;
        let fingerprint = component.strip_prefix(&mount_value_prefix(
            path,
            *by_content,
            &input.workspace_path,
        ))?;
        Digest::parse(fingerprint).ok()
    }

    /// Returns the components in the form that is stored to explain later cache misses. If a stage's
    /// `task_count` tasks would together list over `FILES_MAX` files, those are aggregated by directory.
    pub fn into_stored_form(self, task_count: u32) -> Self {
        let files = self.0.keys().filter(|name| name.starts_with(FILE_PREFIX)).count();
        if files * task_count as usize > FILES_MAX { self.aggregate_by_directory() } else { self }
    }

    /// Returns the components with files aggregated by directory, at most two levels deep.
    fn aggregate_by_directory(&self) -> Self {
        let mut components = BTreeMap::new();
        let mut folders = BTreeMap::<&str, String>::new();
        for (name, value) in &self.0 {
            let path = name.strip_prefix(FILE_PREFIX).unwrap_or_default();
            match path.match_indices('/').take(2).last() {
                Some((end, _)) => {
                    let files = folders.entry(&path[..end]).or_default();
                    files.extend([path, "\n", value, "\n"]);
                }
                None => drop(components.insert(name.clone(), value.clone())),
            }
        }

        let folders = folders.into_iter().map(|(folder, files)| {
            (format!("{DIRECTORY_PREFIX}{folder}"), Digest::of(files.as_bytes()).to_string())
        });
        components.extend(folders);
        Self(components)
    }

    /// Returns the components that the shards of `input` have in common.
    pub fn without_shard(mut self, input: &str) -> Self {
        self.0.remove(&format!("{InputSource}{input}"));
        self.0.remove(&format!("matrix axis {}", runyard_pipeline::Matrix::SHARD_AXIS));
        self
    }

    /// Returns the components as before 0.7.0, when a gang's output came by default from its first worker.
    pub fn without_merged_outputs(mut self) -> Self {
        for (_, value) in self.0.iter_mut().filter(|(name, _)| name.starts_with("output ")) {
            if let Some(rest) = value.strip_suffix(" Merged") {
                *value = format!("{rest} First");
            }
        }
        self
    }

    /// Describes each component that differs from `before`.
    pub fn describe_changes_since(&self, before: &Self) -> Vec<String> {
        let mut names = self.0.keys().chain(before.0.keys());
        let is_aggregated = names.any(|name| name.starts_with(DIRECTORY_PREFIX));
        let [current, before] = [self, before].map(|it| {
            if is_aggregated { Cow::Owned(it.aggregate_by_directory()) } else { Cow::Borrowed(it) }
        });

        let names: std::collections::BTreeSet<&String> =
            current.0.keys().chain(before.0.keys()).collect();
        names
            .into_iter()
            .filter(|name| current.0.get(*name) != before.0.get(*name))
            .map(|name| match (before.0.get(name), current.0.get(name)) {
                (Some(old), Some(new))
                    if ParameterSource.is_in(name)
                        || name.starts_with("variable server.RUNYARD_PARAM_") =>
                {
                    format!("{name} ({old} → {new})")
                }
                (Some(old), Some(new)) if name == NODES_COMPONENT => {
                    describe_gang_change(old, new).to_owned()
                }
                (Some(old), Some(_)) if old.ends_with(UNKNOWN_FINGERPRINT) => {
                    format!("{name} (previous contents unknown)")
                }
                (Some(_), Some(_)) => name.clone(),
                (None, _) => format!("{name} (new)"),
                // A file also leaves the key when `code:` or `code-exclude:` changes.
                (_, None) if FileSource.is_in(name) => format!("{name} (deleted or excluded)"),
                (_, None) => format!("{name} (gone)"),
            })
            .collect()
    }
}

/// Names the part that differs between two values of [`NODES_COMPONENT`].
fn describe_gang_change(old: &str, new: &str) -> &'static str {
    let (old_nodes, old_launch) = old.split_once(' ').unwrap_or_default();
    let (new_nodes, new_launch) = new.split_once(' ').unwrap_or_default();
    match (old_nodes == new_nodes, old_launch == new_launch) {
        (_, true) => NODES_COMPONENT,
        (true, false) => "`launch`",
        (false, false) => "the number of nodes and `launch`",
    }
}

/// Name of the component that holds the container image.
const IMAGE_COMPONENT: &str = "the image";

/// Returns the container images recorded in a task's cache key components.
pub fn images(components: &CacheKeyInputs) -> impl Iterator<Item = ImageRef> {
    let names = [IMAGE_COMPONENT.to_owned(), server::component(IMAGE_COMPONENT)];
    names.into_iter().filter_map(move |name| ImageRef::parse(components.0.get(&name)?).ok())
}

/// Returns the name of the component that holds the commit of the git requirement `URL@REF`.
fn git_component(requirement: &str) -> String {
    format!("the commit of {}", without_credentials(requirement))
}

/// Returns the commit of a git requirement that a task's cache key components record.
pub fn git_commit<'a>(components: &'a CacheKeyInputs, requirement: &str) -> Option<&'a String> {
    let name = git_component(requirement);
    components.0.get(&name).or_else(|| components.0.get(&server::component(&name)))
}

/// Placeholder for a mount's fingerprint when it could not be determined.
const UNKNOWN_FINGERPRINT: &str = "something unknown";

/// Returns a mount component's value up to, but not including, the fingerprint.
fn mount_value_prefix(path: &str, by_content: bool, workspace_path: &Option<String>) -> String {
    let method = if by_content { "by its content" } else { "by its listing" };
    format!("mount:{path} at {workspace_path:?} {method}: ")
}

/// Collects a task's cache key components: command, variables, parameters, matrix values, inputs,
/// code, environment and outputs.
pub fn components(
    run: &Run,
    stage: &Stage,
    task: &Task,
    inputs: &[ResolvedInput],
    env: &BTreeMap<String, String>,
    code: &BTreeMap<String, String>,
) -> CacheKeyInputs {
    // No `..`: a new key must become a component, or be ignored for one of these reasons.
    #[rustfmt::skip]
    let Stage {
        uses_entrypoint, examples, shell, tune, secrets, outputs, results, checkpoint, nodes,
        launch, resources, allowed, timeout,
        // These count through the arguments, or through the functions below that get the whole stage.
        run: _, inputs: _, server: _, matrix: _, seed: _, code: _, code_exclude: _, model_places: _,
        python: _, image: _, commit_image: _, env: _, args: _, if_false: _, quotes_commas: _,
        chosen_by: _, imported_files: _, test: _,
        // These decide whether, when and where a task runs, or how it is judged, but not what it makes.
        needs_single_run: _,
        name: _, kind: _, needs: _, condition: _, evaluates: _, overlap: _, network: _, sibling: _,
        retry: _, cache: _, reruns_if_empty: _, from_run: _, lost_after: _, lease: _,
        idle: _, hang: _, approval: _, priority: _, preparation: _, shell_host: _, tracks_mlflow: _,
    } = stage;

    let mut components = BTreeMap::new();
    components.insert("the command".to_owned(), stage_spec::command(run, stage, task));
    // Features newer than release 0.1.0 add a component only where used, so old keys stay valid.
    if *uses_entrypoint {
        components.insert("`entrypoint`".to_owned(), true.to_string());
    }
    if let Some(examples) = examples {
        components.insert("`examples`".to_owned(), serde_json::json!(examples).to_string());
        let runner = runyard_examples::runner_digest().to_string();
        components.insert("Runyard's runner of `examples`".to_owned(), runner);
    }
    // A time-boxed stage's result is what it reaches until it is asked to stop.
    if allowed.contains(&runyard_pipeline::Risk::Timeout)
        && let Some(timeout) = timeout
    {
        let grace_ms = checkpoint.as_ref().map_or(0, |rule| rule.grace.0);
        let working_ms = timeout.0 - grace_ms.min(timeout.0 / 2);
        components.insert("the time until its `timeout`".to_owned(), format!("{working_ms}ms"));
    }
    if let Some(shell) = shell {
        components.insert("the shell".to_owned(), shell.clone());
    }

    for (name, value) in stage_spec::task_params(run, stage, task) {
        components.insert(format!("{ParameterSource}{name}"), value);
    }
    for (name, value) in stage_spec::seed_variables(run, stage, task) {
        components.insert(format!("variable {name}"), value);
    }
    // The result of any other trial may lack this metric's summary, or have rungs in another unit.
    if let Some(tune) = tune.as_ref().filter(|tune| tune.needs_whole_curve()) {
        let unit = if tune.counts_reports() { " by reports" } else { "" };
        components.insert("the sweep's metric".to_owned(), format!("{:?}{unit}", tune.metric.name));
    }
    for (axis, value) in stage_spec::matrix_values(task) {
        components.insert(format!("matrix axis {axis}"), value.to_owned());
    }
    for (name, value) in env {
        components.insert(format!("variable {name}"), value.clone());
    }
    // Only the secret's name counts. A new value is equivalent to the old one, or the stage would
    // have failed.
    for name in secrets {
        components.insert(format!("secret {name}"), "given".to_owned());
    }

    components.extend(server::settings(stage));
    components.extend(stage.model_dir().map(|dir| ("`model-dir`".to_owned(), dir.to_owned())));

    for input in inputs {
        let qualified = |name: &str| {
            if stage.is_server_input(&input.name) {
                server::component(name)
            } else {
                name.to_owned()
            }
        };
        let content = match &input.source {
            ResolvedSource::Image(image) => {
                components.insert(qualified(IMAGE_COMPONENT), image.to_string());
                continue;
            }
            ResolvedSource::Git { requirement, commit } => {
                components.insert(qualified(&git_component(requirement)), commit.clone());
                continue;
            }
            ResolvedSource::Tree(root) => {
                let root = stage_spec::shard_of(stage, task, &input.name).unwrap_or(*root);
                format!("{root} at {:?}", input.workspace_path)
            }
            ResolvedSource::Mount { path, digest: by_content, fingerprint, .. } => {
                let fingerprint = fingerprint
                    .map_or_else(|| UNKNOWN_FINGERPRINT.to_owned(), |digest| digest.to_string());
                mount_value_prefix(path, *by_content, &input.workspace_path) + &fingerprint
            }
        };

        // The outputs of a matrix form a single input, with one part per task.
        let parts = components.entry(format!("{InputSource}{}", input.name)).or_default();
        if !parts.is_empty() {
            parts.push('\n');
        }
        parts.push_str(&content);
    }

    for (name, input) in &stage.inputs {
        if !input.include.is_empty() && stage.fan_out() != FanOut::Shards(name.as_str()) {
            components.insert(format!("`include` of input {name}"), format!("{:?}", input.include));
        }
        if input.uses_symlinks {
            components.insert(format!("`symlinks` of input {name}"), true.to_string());
        }
        // The stage can load these files by the repository's name and the revision.
        if matches!(input.source, Source::Remote(RemoteSource::HuggingFace { .. })) {
            components.insert(format!("the repository of input {name}"), input.source.to_string());
        }
    }

    for (path, digest) in code {
        components.insert(format!("{FILE_PREFIX}{path}"), digest.clone());
    }
    if let Some(python) = stage_spec::python_environment(stage) {
        let text = format!(
            "{} {} {} {}",
            python.requirements_path, python.version, python.index, python.venv
        );
        components.insert("the Python environment".to_owned(), text);
        if !python.no_build_isolation.is_empty() {
            components
                .insert("`no-build-isolation`".to_owned(), python.no_build_isolation.join(" "));
        }
    }

    for (name, output) in outputs {
        components.insert(
            format!("output {name}"),
            format!("{} {} {:?}", output.path, output.kind, output.from),
        );
        if !output.exclude.is_empty() {
            components
                .insert(format!("`exclude` of output {name}"), format!("{:?}", output.exclude));
        }
        if output.takes_folder {
            components.insert(format!("`with-folder` of output {name}"), true.to_string());
        }
    }
    if let Some(results) = results {
        components.insert("the results' files".to_owned(), format!("{:?}", results.files));
    }
    // The stage starts without the snapshot's files at this path.
    if let Some(checkpoint) = checkpoint {
        components.insert(CHECKPOINT_PATH_COMPONENT.to_owned(), checkpoint.path.clone());
    }

    components.insert(NODES_COMPONENT.to_owned(), format!("{nodes} {launch:?}"));
    // Only the count matters: results are assumed to be the same on any kind of device.
    let devices = resources.gpu.count;
    components.insert("the number of devices".to_owned(), devices.to_string());
    stored_pipelines::adapt_cache_key(run, task, &mut components);
    CacheKeyInputs(components)
}

#[cfg(test)]
mod tests {
    use runyard_test_state::{StateFixture, task};

    use super::*;

    /// Returns the components of a task with these inputs, all named `data`.
    fn with(sources: Vec<ResolvedSource>) -> CacheKeyInputs {
        let mut env = StateFixture::new();
        env.submit("version: 3\nname: read\nstages: { a: { run: 'true' } }\n");
        let task = &env.state.tasks[&task("read-1/a")];
        let run = env.state.run(&task.key.project, task.key.run().expect("a run's"));
        let run = run.expect("it is there");
        let input = |(at, source)| ResolvedInput {
            name: "data".into(),
            declared_source: "many.rows".into(),
            source,
            workspace_path: Some(format!("data/n={at}")),
            matrix_dir: None,
            warning: None,
            arch: None,
        };
        let inputs: Vec<_> = sources.into_iter().enumerate().map(input).collect();
        let none = BTreeMap::new();
        components(run, &run.pipeline.stages[0], task, &inputs, &none, &none)
    }

    #[test]
    fn cache_key_covers_every_input_part_and_their_order() {
        let parts = |texts: [&str; 2]| {
            with(texts.map(|text| ResolvedSource::Tree(Digest::of(text.as_bytes()))).to_vec())
        };
        let before = parts(["a", "b"]);
        assert_eq!(before.key(), parts(["a", "b"]).key());
        for now in [parts(["x", "b"]), parts(["a", "x"]), parts(["b", "a"])] {
            assert_eq!(now.describe_changes_since(&before), ["input data"]);
        }
    }

    #[test]
    fn cache_key_depends_on_mount_fingerprint() {
        let mount = |digest, found: Option<&str>| {
            let found = found.map(|text| Digest::of(text.as_bytes()));
            with(vec![ResolvedSource::Mount {
                path: "/data".into(),
                digest,
                fingerprint: found,
                listing: None,
            }])
        };
        let before = mount(false, Some("x"));
        assert_eq!(before.key(), mount(false, Some("x")).key());
        for now in [mount(false, Some("y")), mount(true, Some("x")), mount(false, None)] {
            assert_eq!(now.describe_changes_since(&before), ["input data"]);
        }
        let unknown = "input data (previous contents unknown)";
        assert_eq!(before.describe_changes_since(&mount(false, None)), [unknown]);

        let input = |digest| ResolvedInput {
            name: "data".into(),
            declared_source: "mount:/data".into(),
            source: ResolvedSource::Mount {
                path: "/data".into(),
                digest,
                fingerprint: None,
                listing: None,
            },
            workspace_path: Some("data/n=0".into()),
            matrix_dir: None,
            warning: None,
            arch: None,
        };
        assert_eq!(before.mount_fingerprint(&input(false)), Some(Digest::of(b"x")));
        assert_eq!(before.mount_fingerprint(&input(true)), None, "it counts by something else now");
        assert_eq!(mount(false, None).mount_fingerprint(&input(false)), None);
    }

    #[test]
    fn cache_miss_tells_a_new_launcher_from_a_new_number_of_nodes() {
        let gang = |value: &str| CacheKeyInputs([(NODES_COMPONENT.into(), value.into())].into());
        for (value, change) in [
            ("2 Torchrun", "`launch`"),
            ("3 PerGpu", "the number of nodes"),
            ("3 Mpi", "the number of nodes and `launch`"),
        ] {
            assert_eq!(gang(value).describe_changes_since(&gang("2 PerGpu")), [change]);
        }
    }

    #[test]
    fn cache_miss_lists_changed_inputs() {
        let form = |pairs: &[(&str, &str)]| {
            CacheKeyInputs(pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect())
        };
        let before = form(&[("parameter lr", "0.1"), ("file train.py", "a"), ("input data", "x")]);
        let after = form(&[
            ("parameter lr", "0.2"),
            ("file train.py", "b"),
            ("input data", "x"),
            ("file new.py", "n"),
        ]);
        assert_ne!(before.key(), after.key());
        assert_eq!(
            after.describe_changes_since(&before),
            ["file new.py (new)", "file train.py", "parameter lr (0.1 → 0.2)"]
        );

        let name = "variable server.RUNYARD_PARAM_K";
        let changes = form(&[(name, "2")]).describe_changes_since(&form(&[(name, "1")]));
        assert_eq!(changes, [format!("{name} (1 → 2)")]);
    }
}
