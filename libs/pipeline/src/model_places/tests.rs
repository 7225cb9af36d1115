use super::*;

fn at(path: &str) -> Placement {
    Placement { path: path.into(), ..Placement::default() }
}

/// Returns the destinations, and the files that are left.
fn place(placement: &Placement, snapshot: &[&str], model: &[&str]) -> (String, String) {
    let placed = placement.place(&snapshot.iter().copied().collect(), model).expect("no clash");
    let destinations = Vec::from_iter(placed.files.into_iter().map(|(_, destination)| destination));
    (destinations.join(" "), placed.left.join(" "))
}

#[test]
fn model_replaces_committed_files_for_every_form_of_output_path() {
    for (path, committed, file) in [
        ("models", "models/a.pkl", "a.pkl"),
        ("models", "models/models", "models"),
        ("models/a.pkl", "models/a.pkl", "a.pkl"),
        ("a.pkl", "a.pkl", "a.pkl"),
        ("{a.pkl,b.pkl}", "a.pkl", "a.pkl"),
        ("runs/*/best.pt", "runs/7/best.pt", "7/best.pt"),
        ("runs/[v2]", "runs/[v2]/a.pt", "a.pt"),
    ] {
        let found = place(&at(path), &[committed, "app.py"], &[file]);
        assert_eq!(found, (committed.to_owned(), String::new()), "{path}");
    }
}

#[test]
fn only_a_declared_place_adds_files() {
    let (snapshot, model) = (["m/a", "m/old", "m/.gitkeep", "m/README.md", "m/net.py"], ["a", "b"]);
    assert_eq!(place(&at("m"), &snapshot, &model), ("m/a".into(), "m/old".into()));

    let declared = |path| Placement { is_declared: true, ..at(path) };
    assert_eq!(place(&declared("m"), &snapshot, &model), ("m/a m/b".into(), String::new()));
    assert_eq!(place(&declared(""), &snapshot, &model).0, "a b");
}

#[test]
fn test_files_inputs_and_source_code_are_never_replaced() {
    let files = ["cases.json", "data/test.csv", "net.py", "weights"];
    let snapshot = ["m/cases.json", "m/data/test.csv", "m/net.py", "m/weights"];
    for is_declared in [false, true] {
        let placement = Placement {
            path: "m".into(),
            is_declared,
            kept_patterns: vec!["*.json".into()],
            kept_paths: vec!["m/data".into()],
        };
        let (placed, left) = place(&placement, &snapshot, &files);
        assert_eq!(placed, "m/weights");
        assert_eq!(left, if is_declared { "" } else { "m/net.py" });
    }
}

#[test]
fn clash_of_a_file_and_a_directory_is_an_error() {
    let declared = |path| Placement { is_declared: true, ..at(path) };
    let error = declared("a.pkl").place(&["a.pkl"].into(), &["a.pkl"]).expect_err("a file");
    assert!(error.contains("`a.pkl/a.pkl`"), "{error}");
    let error = declared("").place(&["src/a.py"].into(), &["src"]).expect_err("a directory");
    assert!(error.contains("is a directory"), "{error}");
}

const PIPELINE: &str = "version: 3
name: p
stages:
  train: { run: x, outputs: { model: { path: models, type: model }, plots: plots } }
  eval: { run: x, evaluates: { m: train.model }, inputs: { p: train.plots, old: 'model://p@1' }, results: r.csv }
  asks: { run: x, evaluates: { m: train.model }, server: serve, results: r.csv }
  both: { run: x, evaluates: { a: train.model, b: 'model://p@1' }, results: r.csv }
  gate: { gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } }, promote: { model: train.model, to: p@live } } }
  serve: { needs: gate, model-dir: ., deploy: { name: p, model: p@live, run: x } }
  chat: { needs: gate, inputs: { adapter: 'model://p@live' }, deploy: { name: c, model: base@1, run: x } }
";

fn places(name: &str, paths: &[&str]) -> Vec<(String, String)> {
    let pipeline = crate::parse("runyard.yaml", PIPELINE).expect("parses").pipeline;
    let mut stage = pipeline.stage(name).expect("a stage").clone();
    // The second call must add nothing.
    add_model_places(&pipeline, &mut stage, paths, &|_| None);
    add_model_places(&pipeline, &mut stage, paths, &|_| None);

    let places = stage.model_places.into_iter();
    places.map(|it| (it.input.map(|it| it.to_string()).unwrap_or_default(), it.path)).collect()
}

#[test]
fn stages_get_places_only_for_models_with_committed_files() {
    let pair = |input: &str, path: &str| (input.to_owned(), path.to_owned());
    let paths = ["models/a", "plots/a"];
    assert_eq!(places("eval", &paths), [pair("m", "models")]);
    assert_eq!(places("serve", &paths), [pair("", ""), pair("", "models")]);
    assert_eq!(places("chat", &paths), [pair("adapter", "models")]);
    for name in ["train", "asks", "both"] {
        assert_eq!(places(name, &paths), [], "{name}");
    }
    assert_eq!(places("eval", &["models/.gitkeep", "models/README.md", "models2/a"]), []);
}

#[test]
fn path_of_two_evaluated_models_is_reported() {
    let pipeline = crate::parse("runyard.yaml", PIPELINE).expect("parses").pipeline;
    let contested = |name| {
        let mut stage = pipeline.stage(name).expect("a stage").clone();
        Vec::from_iter(add_model_places(&pipeline, &mut stage, &["models/a"], &|_| None))
    };
    assert_eq!(contested("both"), ["models"]);
    assert_eq!(contested("eval"), [""; 0]);
}

#[test]
fn model_of_another_pipeline_goes_where_its_training_wrote_it() {
    let text =
        "version: 3\nname: p\nstages: { serve: { deploy: { name: p, model: p@live, run: x } } }";
    let pipeline = crate::parse("runyard.yaml", text).expect("parses").pipeline;
    let mut stage = pipeline.stages[0].clone();
    add_model_places(&pipeline, &mut stage, &["models/a"], &|_| Some("models".into()));
    assert_eq!(
        stage.model_places,
        [ModelPlace { input: None, path: "models".into(), is_declared: false }]
    );
}

#[test]
fn copy_of_a_model_is_found_only_outside_its_places() {
    let places = [ModelPlace { input: None, path: "models".into(), is_declared: false }];
    let copy = |files: &[&'static str]| {
        committed_copy(&places, &files.iter().copied().collect(), &["m.pkl", "README.md"])
    };
    assert_eq!(copy(&["models/m.pkl", "README.md"]), None);
    assert_eq!(copy(&["models/m.pkl", "web/m.pkl"]), Some("web/m.pkl"));
}

#[test]
fn model_dir_needs_one_model_and_a_path_in_the_working_directory() {
    for (old, new, expected) in [
        ("train: { run: x,", "train: { run: x, model-dir: m,", "`evaluates` or `deploy`"),
        ("both: { run: x,", "both: { run: x, model-dir: m,", "exactly one stored model"),
        ("model-dir: .,", "model-dir: ../m,", "escapes"),
        ("train: { run: x,", "train: { run: x, code-exclude: ['!a'],", "does not support `!`"),
    ] {
        let errors = crate::parse("runyard.yaml", &PIPELINE.replace(old, new)).expect_err(new);
        assert!(errors.iter().any(|it| it.message.contains(expected)), "{errors:?}");
    }
}

#[test]
fn default_exclusion_does_not_apply_to_a_stage_that_lists_its_code() {
    let text = "version: 3\nname: p\ndefaults: { code-exclude: [e.py] }\nstages: { a: { run: x }, b: { run: x, code: [e.py] } }";
    let stages = crate::parse("runyard.yaml", text).expect("parses").pipeline.stages;
    assert_eq!((stages[0].code_exclude.len(), stages[1].code_exclude.len()), (1, 0));
}
