use std::collections::BTreeMap;

use super::*;

const PIPELINE: &str = "version: 3
name: m
stages:
  train: { run: python train.py, outputs: { model: out } }
  eval:
    run: python predict.py && python score.py
    env: { PYTHONPATH: lib }
    evaluates: { model: train.model }
    inputs: { data: 'file:data' }
    test: { inputs: [data], files: [score.py] }
  gate:
    gate:
      results: eval
      against: m@champion
      checks: { a: { metric: correct, margin: 1pt } }
      promote: { model: train.model, to: m@champion }
  serve: { needs: gate, deploy: { name: d, model: m@champion, run: python serve.py } }
  other:
    needs: gate
    code: [metrics.py]
    inputs: { upstream: 'model://m@champion' }
    deploy: { name: e, model: base@1, run: x }
";

const FILES: [(&str, &str); 10] = [
    ("score.py", "import metrics, features, codec, data.load\nopen('rows.csv')"),
    ("metrics.py", "import text"),
    ("train.py", "import features"),
    ("serve.py", "import codec"),
    ("lib/text.py", ""),
    ("features.py", ""),
    ("codec.py", ""),
    ("predict.py", ""),
    ("data/load.py", ""),
    ("rows.csv", ""),
];

#[test]
fn helper_is_an_import_that_neither_test_training_nor_server_claims() {
    let (files, paths) = (BTreeMap::from(FILES), FILES.map(|(path, _)| path));
    let read = |path: &str| files.get(path).map(|text| (*text).to_owned());

    for (old, new, expected) in [
        ("", "", "lib/text.py metrics.py"),
        ("[score.py]", "[score.py, metrics.py, lib]", ""),
        ("train: {", "train: { code: [lib],", "metrics.py"),
        ("train: {", "train: { code: ['**'], code-exclude: [lib],", "lib/text.py"),
        ("model: m@champion, run", "model: base@1, run", "codec.py lib/text.py"),
        ("test: { inputs: [data], files: [score.py] }", "server: serve", ""),
    ] {
        let pipeline = crate::parse("f", &PIPELINE.replace(old, new)).expect("parses").pipeline;
        let helpers =
            test_helpers(&pipeline, pipeline.stage("eval").expect("a stage"), &paths, &read);
        assert_eq!(Vec::from_iter(helpers).join(" "), expected, "{new}");
        assert_eq!(test_helper_warnings(&pipeline, &paths, &read).is_empty(), expected.is_empty());
    }
}
