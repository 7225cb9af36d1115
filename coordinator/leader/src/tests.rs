//! Tests what a pipeline's keys, and the stored file versions 1 and 2, mean to the leader.

use std::collections::BTreeMap;

use runyard_proto::agent as wire;
use runyard_proto::v1::CodeFile;
use runyard_scheduler::{PassOptions, schedule};
use runyard_state::Command;
use runyard_state::entity::{ResolvedInput, ResumePoint, Run};
use runyard_test_state::{StateFixture, task};
use runyard_types::{Digest, NodeName, ProjectName, encode};

use crate::LeaderSoftState;
use crate::content_key::{CacheKeyInputs, code_files_in_listing, components};
use crate::deploy::deployment_commands;
use crate::desired_set::desired_set;
use crate::release::{CodeSnapshots, NoSnapshots, SnapshotReader, mentions_registry};
use crate::scheduling::demands::ready_demands;
use crate::scheduling::placement::cluster_snapshot;

/// The keys that a version 1 stage can have, but release 0.1.0 lacks.
const NEW_KEYS: [&str; 4] = [
    "conda: environment.yml",
    "python: poetry.lock",
    "python: { requirements: r.txt, no-build-isolation: [x] }",
    "outputs: { out: { path: out, exclude: ['*.tmp'] } }",
];

fn file(version: u32, keys: &str) -> String {
    format!("version: {version}\nname: p\nstages:\n  a: {{ run: train, {keys} }}\n")
}

/// Returns a finalized cluster with the nodes `n1` and `n2` and the run `p-1` of `text`.
fn submitted(text: &str) -> StateFixture {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.node("n2", &[]);
    env.submit(text);
    env
}

fn node(name: &str) -> NodeName {
    name.parse().expect("a name")
}

fn first_spec(set: &wire::DesiredSet) -> wire::WorkerSpec {
    set.workers[0].spec.clone().expect("a spec")
}

fn git_input(commit: &str) -> ResolvedInput {
    ResolvedInput::git("https://h/x@main".into(), commit.into())
}

fn key_inputs(text: &str, inputs: &[ResolvedInput]) -> CacheKeyInputs {
    let env = submitted(text);
    let run = env.state.runs.values().next().expect("a run");
    let (task, none) = (&env.state.tasks[&task("p-1/a")], BTreeMap::new());
    components(run, &run.pipeline.stages[0], task, inputs, &none, &none)
}

#[test]
fn version_1_cache_key_is_that_of_release_0_1_0() {
    let keys = "python: r.txt, outputs: { out: out }, checkpoint: saved";
    let released = [
        ("output out", "out files First"),
        ("the Python environment", "r.txt   "),
        ("the command", "train"),
        ("the number of devices", "0"),
        ("the number of nodes", "1 None"),
    ];
    let released = Digest::of(&encode(&(1_u32, BTreeMap::from(released))));
    assert_eq!(key_inputs(&file(1, keys), &[]).key(), released);
}

#[test]
fn version_shell_excludes_build_options_and_commits_change_the_cache_key() {
    let changes = |before: String, now: String| {
        key_inputs(&now, &[]).describe_changes_since(&key_inputs(&before, &[]))
    };
    assert_eq!(changes(file(1, ""), file(2, "")), ["the pipeline file's version (new)"]);
    assert_eq!(changes(file(2, "shell: sh"), file(2, "shell: zsh")), ["the shell"]);
    let plain = [file(1, "python: r.txt"), file(1, "outputs: { out: out }")];
    for (before, keys) in plain.into_iter().zip(&NEW_KEYS[2..]) {
        assert_eq!(changes(before, file(1, keys)).len(), 1, "{keys}");
    }
    let at = |commit| key_inputs(&file(2, "python: r.txt"), &[git_input(commit)]);
    assert_eq!(at("b").describe_changes_since(&at("a")), ["the commit of https://h/x@main"]);
}

#[test]
fn symlinks_change_the_cache_key() {
    let [plain, linked] = [false, true].map(|uses_symlinks| {
        file(3, &format!("inputs: {{ d: {{ from: 'dataset://d', symlinks: {uses_symlinks} }} }}"))
    });
    let stages = [plain, linked].map(|text| runyard_test_state::pipeline(&text).stages.remove(0));

    let env = submitted(&file(3, ""));
    let run = env.state.runs.values().next().expect("a run");
    let (task, none) = (&env.state.tasks[&task("p-1/a")], BTreeMap::new());
    let [before, now] = stages.map(|stage| components(run, &stage, task, &[], &none, &none));
    assert_eq!(now.describe_changes_since(&before), ["`symlinks` of input d (new)"]);
}

#[test]
fn gpus_of_a_server_are_no_part_of_the_gang_that_saves_a_checkpoint() {
    let text = file(3, "resources: { gpu: 2 }, server: { run: serve, resources: { gpu: 1 } }");
    let pipeline = runyard_test_state::pipeline(&text);
    let settings = ResumePoint::gang_settings(&pipeline.stages[0]);
    assert_eq!(settings, [("nodes", 1), ("GPUs per node", 2)]);
}

#[test]
fn command_variables_and_warm_up_file_of_a_server_can_mention_the_registry() {
    struct WarmUpFile;

    impl CodeSnapshots for WarmUpFile {
        fn listing(&self, _: &ProjectName, _: Digest) -> Option<Vec<CodeFile>> {
            Some(vec![CodeFile { path: "w.jsonl".into(), ..CodeFile::default() }])
        }

        fn reader<'a>(&'a self, _: &'a ProjectName, _: Digest) -> SnapshotReader<'a> {
            Box::new(|_| Some(r#"{"model": "models:/m@live"}"#.to_owned()))
        }
    }

    for (keys, expected) in [
        ("run: serve", false),
        ("run: 'serve models:/m@live'", true),
        ("run: serve, env: { MODEL: 'models:/m@live' }", true),
        ("run: serve, ready: { warm-up: w.jsonl }", true),
    ] {
        let env = submitted(&file(3, &format!("server: {{ {keys} }}")));
        let mut run = Run::clone(env.state.runs.values().next().expect("a run"));
        run.code_root = Some(Digest::of(b"code"));
        let is_mentioned = mentions_registry(&WarmUpFile, &run, &run.pipeline.stages[0]);
        assert_eq!(is_mentioned, expected, "{keys}");
    }
}

#[test]
fn conda_and_poetry_files_count_as_code_despite_code_patterns() {
    let paths = ["environment.yml", "poetry.lock", "pyproject.toml", "other.py"];
    let listing = paths.map(|path| CodeFile { path: path.into(), ..CodeFile::default() });
    for (keys, path) in NEW_KEYS.iter().zip(&paths[..2]) {
        let text = file(2, &format!("code: [train.py], {keys}"));
        let pipeline = runyard_test_state::pipeline(&text);
        let files = code_files_in_listing(&listing, &pipeline.stages[0], pipeline.version);
        assert_eq!(files.keys().collect::<Vec<_>>(), [*path, "pyproject.toml"]);
    }
}

#[test]
fn excluded_files_do_not_count_as_code_but_requirements_do() {
    let paths = ["README.md", "docs/README.md", "requirements.txt", "train.py"];
    let listing = paths.map(|path| CodeFile { path: path.into(), ..CodeFile::default() });
    let text = file(3, "python: requirements.txt, code-exclude: ['*.md', '*.txt']");
    let pipeline = runyard_test_state::pipeline(&text);
    let files = code_files_in_listing(&listing, &pipeline.stages[0], pipeline.version);
    assert_eq!(files.keys().collect::<Vec<_>>(), ["requirements.txt", "train.py"]);
}

#[test]
fn outdated_agent_keeps_its_workers_and_gets_no_task() {
    let mut env = submitted(&file(3, "resources: { cpu: 0.1 }"));
    env.queue("p-1/a", Vec::new());
    env.place("p-1/a", &["n1"]);
    env.submit(&file(3, "resources: { cpu: 0.1 }"));
    env.queue("p-2/a", Vec::new());
    let workers = desired_set(&env.state, 1, 1, &node("n1"));
    let mut plan = |version| {
        env.set_agent_version("n1", version);
        env.set_agent_version("n2", version);
        assert_eq!(desired_set(&env.state, 1, 1, &node("n1")), workers, "{version}");
        let queue = ready_demands(&env.state, env.state.clock.elapsed, usize::MAX).demands;
        schedule(&cluster_snapshot(&env.state), &queue, &PassOptions::default())
    };

    for version in ["0.1.0", "0.5.9"] {
        let reason = plan(version).waiting[0].reasons[0].reason.to_string();
        let expected = format!("{version}, and the minimum is 0.6.0; run `runyard nodes upgrade`");
        assert!(reason.contains(&expected), "{reason}");
    }
    for version in ["0.6.0", "0.10.0+next"] {
        assert_eq!(plan(version).placements.len(), 1, "{version}");
    }
}

#[test]
fn every_rank_gets_the_version_shell_fresh_paths_and_commits() {
    let keys = "nodes: 2, launch: torchrun, python: r.txt, outputs: { out: out }";
    let second_rank = |text: String, inputs| {
        let mut env = submitted(&text);
        env.queue("p-1/a", inputs);
        env.place("p-1/a", &["n1", "n2"]);
        first_spec(&desired_set(&env.state, 1, 1, &node("n2")))
    };
    let new = second_rank(file(2, &format!("{keys}, shell: zsh")), vec![git_input("c0ffee")]);
    assert_eq!((new.pipeline_version, &*new.shell, &*new.command), (2, "zsh", "train"));
    assert_eq!((&new.fresh_paths[..], new.inputs.len()), (&["out".to_owned()][..], 0));
    assert_eq!(new.python.expect("Python").git_commits["https://h/x@main"], "c0ffee");
    assert!(new.argv.len() == 4 && new.argv[2].ends_with("--no_python \"$@\"\n"), "{:?}", new.argv);

    let old = second_rank(file(1, keys), Vec::new());
    assert_eq!((old.pipeline_version, old.fresh_paths.len(), &*old.argv[4]), (1, 0, "train"));
    assert!(old.argv[2].ends_with("--no_python /bin/sh -c \"$1\"\n"), "{:?}", old.argv);
}

#[test]
fn workers_keep_symbolic_links() {
    let mut env = submitted(&file(3, ""));
    env.queue("p-1/a", Vec::new());
    env.place("p-1/a", &["n1"]);
    assert!(first_spec(&desired_set(&env.state, 1, 1, &node("n1"))).keep_links);
}

#[test]
fn replicas_get_the_version_shell_and_commits_of_their_deploy_stage() {
    let mut env = submitted(
        "version: 2\nname: p\nstages:\n  a:\n    shell: zsh\n    python: r.txt\n    deploy: { name: digits, model: digits@1, run: serve }\n",
    );
    env.model();
    let begin = runyard_state::Resolution::Begin { inputs: vec![git_input("c0ffee")] };
    let items = vec![(task("p-1/a"), begin)];
    env.ok(Command::ResolveTasks(runyard_state::ResolveTasks { items }));
    let (live, now) = (LeaderSoftState::new(), env.state.clock.elapsed);
    let (mut commands, _) =
        deployment_commands(&live, &env.state, now, &|_, _, _| Ok(String::new()), &NoSnapshots);
    env.ok(commands.remove(0));
    env.place("digits@1/replica[0]", &["n1"]);
    let spec = first_spec(&desired_set(&env.state, 1, 1, &node("n1")));
    assert_eq!((spec.pipeline_version, &*spec.shell), (2, "zsh"));
    assert_eq!(spec.python.expect("Python").git_commits["https://h/x@main"], "c0ffee");
}

#[test]
fn uv_settings_count_as_code_from_version_2() {
    let listing = [CodeFile { path: "uv.toml".into(), ..CodeFile::default() }];
    for (version, count) in [(1, 0), (2, 1)] {
        let text = file(version, "code: [train.py], python: pyproject.toml");
        let pipeline = runyard_test_state::pipeline(&text);
        let files = code_files_in_listing(&listing, &pipeline.stages[0], pipeline.version);
        assert_eq!(files.len(), count);
    }
}

#[test]
fn entrypoint_changes_the_cache_key() {
    let key = |keys| key_inputs(&file(3, keys), &[]);
    let (plain, with_key) = ("image: i", "image: i, entrypoint: true");
    assert_eq!(key(plain), key("image: i, entrypoint: false"));
    assert_eq!(key(with_key).describe_changes_since(&key(plain)), ["`entrypoint` (new)"]);
}

#[test]
fn examples_and_their_runner_are_in_the_cache_key() {
    let text = |keys| file(3, &format!("evaluates: {{ m: 'file:m' }}, {keys}"));
    let [eight, nine] =
        ["examples: { from: v, in-flight: 8 }", "examples: { from: v, in-flight: 9 }"].map(text);
    let key = |text: &str| key_inputs(text, &[]);
    assert_eq!(key(&nine).describe_changes_since(&key(&eight)), ["`examples`"]);
    let runner = runyard_examples::runner_digest().to_string();
    assert!(key(&eight).0.values().any(|value| *value == runner));
}

#[test]
fn examples_avoid_an_older_agent_which_cannot_parse_their_job() {
    let mut env = submitted(&file(3, "evaluates: { m: 'file:m' }, examples: { from: v }"));
    env.queue("p-1/a", Vec::new());
    env.set_agent_version("n1", "0.6.0");
    env.set_agent_version("n2", "0.7.0");
    let queue = ready_demands(&env.state, env.state.clock.elapsed, usize::MAX).demands;
    assert_eq!(queue[0].avoid, [(node("n1"), None)].into());

    env.place("p-1/a", &["n2"]);
    let spec = first_spec(&desired_set(&env.state, 1, 1, &node("n2")));
    let job: serde_json::Value = serde_json::from_str(&spec.examples).expect("is JSON");
    assert!(job.get("runner").is_none(), "release 0.6.0 requires this key");
    assert_eq!(job["task_count"], 1);
}

#[test]
fn stage_that_keeps_mlflows_local_store_gets_no_mlflow_address() {
    for (version, outputs, is_served) in [
        (3, "mlruns: model", true),
        (3, "runs: old-mlruns", true),
        (3, "runs: ./mlruns/", false),
        (3, "model: out, runs: mlruns/0", false),
        (3, "db: src/mlflow.db", false),
        (3, "runs: mlruns, model: { logged-model: forest }", true),
        (1, "model: out", false),
    ] {
        let mut env = submitted(&file(version, &format!("outputs: {{ {outputs} }}")));
        env.queue("p-1/a", Vec::new());
        env.place("p-1/a", &["n1"]);
        let spec = first_spec(&desired_set(&env.state, 1, 1, &node("n1")));
        assert_eq!(spec.serves_mlflow, is_served, "{outputs}");
    }
}
