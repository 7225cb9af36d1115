//! Tests the stages after the training.

use runyard_pipeline::{
    ExampleColumns, ExampleId, ExampleLayout, Gate, Goal, PathPatterns, PatternDialect, Pipeline,
    StageKind,
};

use super::*;
use crate::repository::RepositoryFiles;
use crate::{EVALUATION_SCRIPT_NAME, GateMetric};

const SERVER: &str = "python serve.py --port $PORT";

fn options(serve: Option<&str>, test_data: &str, model: &str) -> ReleaseOptions {
    ReleaseOptions {
        serve: serve.map(str::to_owned),
        test_data: Some(TestData::at(test_data)),
        model_paths: strings(model),
        ..ReleaseOptions::default()
    }
}

/// Returns the pipeline, which must cause no warning before a run, or else the refusal.
fn release(
    run: &ObservedRun,
    options: &ReleaseOptions,
) -> Result<(GeneratedPipeline, Pipeline), String> {
    let mut files = Vec::from_iter(run.code_files.iter().map(String::as_str));
    files.extend(["serve.py", EVALUATION_SCRIPT_NAME, "runyard-requirements.txt"]);
    let repository =
        Repository { files: RepositoryFiles::from_paths(files.clone()), ..Default::default() };
    let (generated, _) = compose(run, options, &repository, "net")
        .map_err(|error| format!("{}; {}", error.problem, error.remedy))?;

    let text = &generated.text;
    let parsed = runyard_pipeline::parse("runyard.yaml", text).expect(text);
    assert!(parsed.warnings.is_empty(), "{text}{:?}", parsed.warnings);
    let warnings = runyard_pipeline::snapshot_warnings(&parsed.pipeline, &[], &files);
    assert!(warnings.is_empty(), "{text}{warnings:?}");
    Ok((generated, parsed.pipeline))
}

fn gate_of(pipeline: &Pipeline) -> &Gate {
    let stage = pipeline.stage("gate").expect("a gate");
    let StageKind::Gate(gate) = &stage.kind else { panic!("{stage:?}") };
    gate
}

#[test]
fn server_and_test_data_give_the_whole_pipeline() {
    let mut run = observed("test.csv m.pkl docs/README_de.md", "m.pkl scaler.pkl loss.png");
    run.submission.stage.insert("env".into(), json!({ "MODE": "offline" }));
    run.submission.stage.insert("resources".into(), json!({ "gpu": 1 }));
    run.submission.python.as_mut().expect("has one").source_dirs = strings("src");

    let (generated, pipeline) =
        release(&run, &options(Some(SERVER), "test.csv", "")).expect("fits");
    assert!(generated.gaps.is_empty() && pipeline.triggers.push.is_some());
    insta::assert_snapshot!(generated.text);
}

#[test]
fn evaluation_gets_the_time_limit_of_the_run() {
    let mut run = observed("test.csv", "out/m.pt");
    run.submission.stage.insert("timeout".into(), json!("2h"));
    let (_, pipeline) = release(&run, &options(Some(SERVER), "test.csv", "")).expect("fits");
    let has_limit = |name: &str| pipeline.stage(name).expect("exists").timeout.is_some();
    assert_eq!(["train", "eval", "serve"].map(has_limit), [true, true, false]);
}

#[test]
fn server_and_evaluation_get_one_gpu_of_the_trainings_kind_unless_served_on_the_cpu() {
    let mut run = observed("test.csv", "out/m.pt");
    let on_gpu = options(Some(SERVER), "test.csv", "");
    let on_cpu = ReleaseOptions { serves_on_cpu: true, ..on_gpu.clone() };
    let gpus_and_turns = |pipeline: &Pipeline| {
        let [eval, serve] = ["eval", "serve"].map(|name| pipeline.stage(name).expect("exists"));
        let range = serve.deploy().expect("deploys").options.autoscale;
        let stays_loaded = range.is_some_and(|it| it.min == 0 && it.stays_loaded());
        (eval.resources.gpu.count, serve.resources.gpu.count, stays_loaded)
    };
    assert_eq!(gpus_and_turns(&release(&run, &on_gpu).expect("fits").1), (0, 0, false));

    for (trained, served) in [
        (json!(4), json!(1)),
        (json!("H100:2"), json!("H100:1")),
        (json!("24GB"), json!("24GB")),
        (json!("0.5"), json!("0.5")),
    ] {
        run.submission.stage.insert("resources".into(), json!({ "gpu": trained }));
        assert_eq!(server::gpu_like_training(&run), Some(served));

        let (generated, pipeline) = release(&run, &on_gpu).expect("fits");
        assert_eq!(gpus_and_turns(&pipeline), (1, 1, true));
        assert!(["`checkpoint:`", "`gpu: 0.5`"].iter().all(|it| generated.notes[0].contains(it)));
        assert_eq!(gpus_and_turns(&release(&run, &on_cpu).expect("fits").1), (0, 0, false));
    }
}

#[test]
fn readme_example_has_few_keys_and_lines_but_every_protection() {
    fn add_keys(value: &Value, names: &mut BTreeSet<String>) {
        for (name, inner) in value.as_object().into_iter().flatten() {
            names.insert(name.clone());
            add_keys(inner, names);
        }
    }

    let mut run = observed("app.py data/val/cat/1.png data/val/dog/2.png", "models/net.pt");
    run.submission.stage.insert("resources".into(), json!({ "gpu": 1 }));
    run.submission.python.as_mut().expect("has one").requirements = strings("uvicorn==0.30");
    let options = options(Some("uvicorn app:app --host $HOST --port $PORT"), "data/val", "");
    let (GeneratedPipeline { text, gaps, .. }, pipeline) = release(&run, &options).expect("fits");

    let mut names = BTreeSet::new();
    add_keys(&serde_saphyr::from_str(&text).expect("is YAML"), &mut names);
    // These follow from the run's `--gpus`.
    for name in ["resources", "gpu", "replicas", "max", "target-concurrency", "scale-down-after"] {
        assert!(names.remove(name), "{name}");
    }
    let lines = text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
    assert!(names.len() <= 38 && lines.count() <= 34 && gaps.is_empty(), "{names:?}\n{text}");

    let gate = gate_of(&pipeline);
    assert!(gate.against.as_ref().is_some_and(|it| it.anchor.is_some()), "{gate:?}");
    assert!(
        pipeline.stage("serve").expect("a server").needs.iter().any(|it| it.as_str() == "gate")
    );
}

#[test]
fn check_names_its_metric_and_goal_only_where_they_are_not_implied() {
    for (name, goal, check) in [
        ("fit", Goal::Min, "fit: { max: 0.8,"),
        ("latency_ms", Goal::Min, "max: 0.8,"),
        ("mAP", Goal::Max, "map: { metric: mAP, min: 0.8,"),
        ("loss", Goal::Max, "loss: { goal: max, min: 0.8,"),
    ] {
        let mut options = options(Some(SERVER), "test.csv", "");
        options.scoring.metric = GateMetric::parse(name, Some(goal), &[].into()).expect("fits");
        let run = observed("test.csv", "m.pt");
        let text = compose(&run, &options, &Repository::default(), "net").expect("fits").0.text;
        let parsed = runyard_pipeline::parse("runyard.yaml", &text).expect(&text).pipeline;
        let gate = gate_of(&parsed);
        assert!(text.contains(check), "{text}");
        assert_eq!(
            parsed.stage(gate.results.as_str()).expect("exists").cache,
            name != "latency_ms"
        );
        assert!(gate.checks.values().all(|it| it.goal == goal && it.metric == name), "{gate:?}");
    }
}

#[test]
fn holdout_data_gives_a_second_test_that_the_gate_needs() {
    for serve in [Some(SERVER), None] {
        let holdout_data = Some(TestData::at("holdout.csv"));
        let options = ReleaseOptions { holdout_data, ..options(serve, "test.csv", "") };
        let (generated, pipeline) =
            release(&observed("test.csv holdout.csv", "m.pkl"), &options).expect("fits");

        let gate = pipeline.stage("gate").expect("a gate");
        let (_, holdout) = pipeline.holdouts_of(gate).next().expect(&generated.text);
        let evaluation = pipeline.stage(holdout.results.as_str()).expect("an evaluation");
        assert_eq!(evaluation.examples.as_ref().expect("has them").from, "holdout.csv");
        assert_eq!(evaluation.code_exclude.contains(&"test.csv".to_owned()), serve.is_none());
    }
}

#[test]
fn without_a_server_the_evaluation_loads_the_model_and_has_a_test() {
    let mut run = observed("data/t[1].csv", "out/m.pt");
    run.submission.stage.insert("resources".into(), json!({ "gpu": 1 }));
    let mut options = options(None, "data/t[1].csv", "");
    options.scoring.metric =
        GateMetric::parse("mae", None, &[("1.5".into(), 1)].into()).expect("fits");
    options.scoring.margin = "0.1".into();
    let layout = ExampleLayout::Rows(ExampleColumns {
        id: ExampleId::Hash(vec!["a: b".into(), "1".into()]),
        label: Some("it's $x".into()),
        cluster: Some("no".into()),
        files: [("a: b".into(), String::new())].into(),
        filter: [("fold".into(), "1".into())].into(),
    });
    options.test_data.as_mut().expect("is set").examples.layout = layout.clone();

    let (generated, pipeline) = release(&run, &options).expect("fits");
    let eval = pipeline.stage("eval").expect("exists");
    assert_eq!((pipeline.stages.len(), eval.resources.gpu.count), (3, 1));
    let files = Vec::from_iter(&eval.test.as_ref().expect("is set").files);
    let files = PathPatterns::lenient(PatternDialect::Code, &files);
    assert!(files.matches("data/t[1].csv") && files.matches(EVALUATION_SCRIPT_NAME));
    let examples = eval.examples.as_ref().expect("is set");
    assert_eq!((&examples.layout, examples.in_flight), (&layout, 1));
    for line in ["    model-dir: out ", "mae: { max: 0.8, margin: 0.1 }", "  # serve:"] {
        assert!(generated.text.contains(line), "{line}: {}", generated.text);
    }
}

#[test]
fn commented_stages_are_valid_once_uncommented() {
    let text = generate(&observed("", "out/m.pt")).0.text;
    let (training, comments) = text.split_once("  # eval:").expect("has the comments");
    let stages = comments.replace("\n  # Promotes", "\n  ## Promotes").replace("\n  # ", "\n  ");
    let text = format!("{training}  eval:{stages}");
    let parsed = runyard_pipeline::parse("runyard.yaml", &text).expect(&text);
    assert!(parsed.pipeline.stages.len() == 4 && text.contains("model-dir: out "), "{text}");
}

#[test]
fn model_is_the_only_candidate_or_named() {
    for (code, written, flag, expected) in [
        ("", "out/w.json loss.png", "", Ok(("out", "out"))),
        ("", "a.json b.json", "", Ok(("\"{a.json,b.json}*\"", "\".\""))),
        ("m/x.py", "m/clf.pkl logs/a.txt", "", Ok(("m/clf.pkl", "m"))),
        ("runs/x.py", "runs/2026-01-05/m.pt", "", Ok(("\"runs/[0-9]*\"", "runs"))),
        ("", "a/m.pt b/m.pt", "./b/m.pt", Ok(("b/m.pt", "b"))),
        ("a/m.pt", "a/m.pt b/s.pkl", "a b", Ok(("\"{a,b}*\"", "\".\""))),
        ("", "m.pkl big.csv", "m.pkl", Ok(("m.pkl", "\".\""))),
        ("", "a/m.pt b/m.pt", "", Err("`a`, `b`; name it with --model")),
        ("", "a/w.json b/w.json", "", Err("--model")),
        ("", "a/m.pt", "c", Err("such as `a`")),
        ("", "loss.png", "", Err("left no model")),
    ] {
        let run = observed(&format!("test.csv {code}"), written);
        match (release(&run, &options(Some(SERVER), "test.csv", flag)), expected) {
            (Ok((GeneratedPipeline { text, .. }, _)), Ok((path, dir))) => {
                assert!(text.contains(&format!(" model: {{ path: {path}, type")), "{text}");
                assert!(text.contains(&format!("model-dir: {dir} ")), "{text}");
            }
            (Err(refusal), Err(part)) => assert!(refusal.contains(part), "{refusal}"),
            (found, _) => panic!("{written}: {:?}", found.map(|it| it.0.text)),
        }
    }
}

#[test]
fn declared_output_or_logged_model_can_be_the_model() {
    let options = options(Some(SERVER), "test.csv", "");
    let mut run = observed("test.csv", "");
    run.logged_models = strings("clf");
    let text = release(&run, &options).expect("fits").0.text;
    assert!(text.contains("model: { logged-model: clf }") && !text.contains("model-dir"), "{text}");

    run.logged_models.clear();
    run.submission.stage.insert("outputs".into(), json!({ "best": { "path": "./m/best.pt" } }));
    run.file_outputs = strings("./m/best.pt");
    let text = release(&run, &options).expect("fits").0.text;
    assert!(text.contains("model: train.best") && text.contains("model-dir: m "), "{text}");
}

#[test]
fn test_data_outside_the_snapshot_is_an_input() {
    let run = observed("art/test.csv art/m.pkl", "art/m.pkl art/s.pkl art/test.csv");
    let mut ignored = options(None, "data/test.csv", "");
    ignored.test_data.as_mut().expect("is set").ignored_paths = strings("data/test.csv");
    let (ignored, pipeline) = release(&run, &ignored).expect("fits");
    assert!(ignored.text.contains("test: { inputs: [test], ") && pipeline.triggers.push.is_none());

    let (written, pipeline) =
        release(&run, &options(Some(SERVER), "art/test.csv", "")).expect("fits");
    for line in [
        "test: { from: train.test, at: art/test.csv }",
        "test: art/test.csv",
        "\"art/{m.pkl,s.pkl}*\"",
    ] {
        assert!(written.text.contains(line), "{line}: {}", written.text);
    }
    assert!(
        matches!(&written.gaps[..], [gap] if !gap.is_blocking && gap.message.contains("by ID"))
    );
    assert!(pipeline.triggers.push.is_some());
    assert!(
        release(&run, &options(None, "art/test.csv", "")).is_err_and(|it| it.contains("--serve"))
    );
}

#[test]
fn test_folders_that_the_training_wrote_are_outputs_and_a_dataset_is_an_input() {
    let run = observed("", "m.pt d/train/1.png d/val/1.png d/masks/1.png");
    let mut options = options(Some(SERVER), "d/val", "m.pt");
    options.scoring.metric = GateMetric::parse("dice", Some(Goal::Max), &[].into()).expect("fits");
    let data = options.test_data.as_mut().expect("is set");
    data.examples.layout = ExampleLayout::Files { label_folder: Some("d/masks".into()) };
    data.paths.push("d/masks".into());
    let text = release(&run, &options).expect("fits").0.text;
    for line in ["test: d/val", "at: d/masks }", "label-folder: d/masks", "dice: { min: 0.8"] {
        assert!(text.contains(line), "{line}: {text}");
    }
    assert!(!text.contains("d/train"), "{text}");

    let dataset = Some("dataset://pets".into());
    options.test_data =
        Some(TestData { dataset, paths: Vec::new(), ..TestData::at("inputs/test/val") });
    let (generated, pipeline) = release(&observed("", "m.pt"), &options).expect("fits");
    assert!(
        generated.text.contains("test: \"dataset://pets\"") && pipeline.triggers.push.is_some()
    );
}

#[test]
fn training_keeps_the_archive_from_which_it_unpacks_the_test() {
    let run = observed("data/all.zip", "data/train/1.png data/val/1.png out/m.pt");
    let (generated, pipeline) = release(&run, &options(Some(SERVER), "data", "")).expect("fits");
    let outputs = &pipeline.stages[0].outputs;
    assert_eq!((outputs["test"].path.as_str(), outputs.len()), ("data/{train}", 2));
    assert!(outputs["test"].takes_folder && generated.gaps.len() == 1, "{:?}", generated.gaps);
}

#[test]
fn host_data_and_hub_models_become_inputs() {
    let mut run = observed("test.csv", "out/adapter.safetensors");
    let (fingerprint, commit) = (runyard_types::Digest::of(b"x"), "a".repeat(40));
    run.reads.host = [("/data/a.csv".into(), Some(fingerprint)), ("/data/log".into(), None)].into();
    run.reads.hub_models.insert("google/t5".into(), commit.clone());
    run.reads.hub_extensions = ["json", "safetensors"].map(String::from).into();

    let command = "source /opt/env/bin/activate; A=1 /opt/env/bin/python train.py --out /nas/bin/m";
    run.submission.stage.insert("run".into(), json!(command));

    let (generated, pipeline) =
        release(&run, &options(Some(SERVER), "test.csv", "")).expect("fits");
    let warns_of = |path: &str| generated.text.contains(&format!("`{path}"));
    assert!(warns_of("/nas/bin/m") && !warns_of("/opt/env"), "{}", generated.text);
    assert_eq!(crate::random_text::possible_keys(&generated.text).next(), None);
    let sources = |stage: &str| {
        let inputs = pipeline.stage(stage).expect("exists").inputs.values();
        Vec::from_iter(inputs.map(|input| input.source.to_string()))
    };
    let base = format!("hf://google/t5@{commit}");
    assert_eq!(sources("train"), ["mount:/data/a.csv", base.as_str()]);
    assert_eq!(sources("serve"), [base]);

    let input = pipeline.stage("serve").and_then(|it| it.inputs.values().next()).expect("exists");
    let mut files = vec!["spiece.model", "1/model.safetensors", "tf_model.h5", "onnx/model.onnx"];
    files.retain(|file| runyard_pipeline::include_matches(&input.include, file));
    assert_eq!(files, ["spiece.model", "1/model.safetensors"]);

    let filter = runyard_pipeline::IncludeFilter::new(&input.include).expect("is valid");
    assert!(filter.matches("model.safetensors"));
    assert_eq!(filter.require_matches(input, "a repository with one format"), Ok(None));
}

#[test]
fn datasets_of_ignored_data_keep_the_triggers_on() {
    let run = observed("data/train/1.png data/val/1.png", "out/m.pt");
    let files = RepositoryFiles::from_paths(run.code_files.iter().map(String::as_str));
    let repository = Repository { files, git_ignored: strings("data/"), ..Default::default() };
    let mut options = options(Some(SERVER), "data/val", "");
    let text =
        |options: &ReleaseOptions| compose(&run, options, &repository, "net").expect("fits").0.text;
    assert!(text(&options).contains("# triggers:"));

    options.datasets = propose_datasets(&run, &options, &repository, "net");
    let text = text(&options);
    for line in [
        "\ntriggers:",
        "inputs: { train: { from: \"dataset://net-data-train\", at: data/train, local: data/train } }",
        "test: { from: \"dataset://net-data-val\", at: data/val, local: data/val }",
    ] {
        assert!(text.contains(line), "{line}: {text}");
    }
}

#[test]
fn server_command_needs_its_port_and_its_package() {
    let mut run = observed("test.csv", "m.pkl");
    run.submission.python.as_mut().expect("has one").requirements =
        strings("flask==3 gunicorn==23");
    for (command, expected) in [
        ("flask --app app run --host $HOST --port $PORT", Ok(0)),
        ("cd src && A=1 exec gunicorn -b \"$HOST:${PORT}\" app:app", Ok(0)),
        ("python serve.py", Ok(0)),
        ("uvicorn app:app --port $PORT", Ok(1)),
        ("python -m uvicorn app:app --port $PORT", Ok(1)),
        ("no-such-server $PORT", Ok(1)),
        ("python serve.py --api-key sk-abcdefghijklmnopqrstuvwxyz123456", Ok(1)),
        ("uvicorn app:app --host  --port ", Err(())),
        ("uvicorn app:app --host my-pc --port= --reload", Err(())),
        ("gunicorn -b 0.0.0.0: app:app", Err(())),
        ("flask run -p", Err(())),
        (" ", Err(())),
    ] {
        let found = release(&run, &options(Some(command), "test.csv", ""));
        let blockers = found.map(|it| it.0.gaps.iter().filter(|gap| gap.is_blocking).count());
        assert_eq!(blockers.map_err(drop), expected, "{command}");
    }
}

#[test]
fn copy_of_the_model_in_another_folder_is_named() {
    for (code, is_named) in [("test.csv api/m.pkl", true), ("test.csv models/m.pkl", false)] {
        let (generated, _) =
            release(&observed(code, "models/m.pkl"), &options(Some(SERVER), "test.csv", ""))
                .expect("fits");
        assert_eq!(
            generated.gaps.iter().any(|it| it.message.contains("`model-dir: api`")),
            is_named
        );
    }
}

#[test]
fn three_remarks_are_printed_and_the_file_has_the_others() {
    let mut run = observed("test.csv out/m.pt scores.txt", "out/m.pt scores.txt");
    run.submission.stage.insert("resources".into(), json!({ "gpu": 1 }));
    let dir = tempfile::tempdir().expect("tempdir");
    let options = options(Some("python serve.py"), "test.csv", "");
    let generated = crate::generate_from_run(dir.path(), "net", &run, &options).expect("fits");

    let (printed, unprinted) = generated.printed_remarks();
    assert!(printed.len() == 3 && printed[0].starts_with("train: training writes `scores.txt`"));
    assert_eq!((unprinted, generated.text.matches("\n# Note: ").count()), (2, 2));
    assert!(generated.gaps.iter().all(|gap| !gap.is_blocking));
}
