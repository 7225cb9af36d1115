//! A stage's `server:`.

use runyard_pipeline::changed_gates;
use runyard_types::{ByteSize, CpuMilli};

use crate::common::{accepted, clean, only, refused, rendered};

const FILE: &str = "version: 3
name: t
stages:
  train: { run: x, outputs: { model: out, original: full } }
  index: { run: x, outputs: { files: out } }
  eval:
    run: x $RUNYARD_SERVER_URL
    evaluates: { model: train.model }
    server: production
    resources: { memory: 1GiB }
  gate:
    gate:
      results: eval
      against: m@champion
      checks: { a: { metric: correct, min: 0.5, margin: 1pt } }
      promote: { model: train.model, to: m@champion }
  production:
    needs: gate
    inputs: { adapter: 'model://m@champion', index: index.files }
    resources: { gpu: 2, memory: 2GiB }
    deploy: { name: d, model: base@1, run: serve }
";

#[test]
fn evaluation_gets_the_inputs_and_gpus_of_its_server_but_not_its_needs() {
    let pipeline = clean(FILE);
    let stage = pipeline.stage("eval").expect("a stage");
    let inputs = stage.inputs.iter().map(|(name, input)| format!("{name}={}", input.source));
    assert_eq!(
        Vec::from_iter(inputs),
        ["model=train.model", "server=model://base@1", "server.index=index.files"]
    );
    assert_eq!(Vec::from_iter(stage.needs.iter().map(|it| it.as_str())), ["index", "train"]);

    let joint = &stage.resources;
    assert_eq!((joint.gpu.count, joint.cpu, joint.memory), (2, CpuMilli(1_000), ByteSize(3 << 30)));
    assert_eq!((stage.client().inputs.len(), stage.client().resources.gpu.count), (1, 0));
}

#[test]
fn baseline_stage_replaces_the_alias_of_its_candidate() {
    let file = FILE.replace("against: m@champion", "against: { results: original }")
        + "  original: { run: x, evaluates: { model: train.original }, server: production }\n";
    let pipeline = accepted(&file).pipeline;
    let [original, candidate] =
        ["original", "eval"].map(|name| Some(&pipeline.stage(name)?.server.as_ref()?.aliases));
    assert!(original.is_some() && original == candidate);
}

#[test]
fn unusable_server_is_refused() {
    for (old, new, expected) in [
        ("model://m@champion", "model://m@1", "`production` uses no alias"),
        ("server: production", "server: train", "runs no HTTP or gRPC server"),
        ("run: serve", "run: serve, protocol: none", "runs no HTTP or gRPC server"),
        ("server: production", "server: d", "unknown stage `d`"),
        ("memory: 1GiB", "gpu: 1", "gets the server's GPUs"),
        ("resources: { memory: 1GiB }", "test: { files: [a] }", "both `server` and `test`"),
        ("resources: { memory: 1GiB }", "inputs: { server: index.files }", "is reserved"),
        ("index: { run", "index: { needs: gate, run", "dependency cycle"),
    ] {
        let message = only(&FILE.replace(old, new));
        assert!(message.contains(expected), "{new}: {message}");
    }
}

#[test]
fn dropping_the_server_changes_the_gate_but_editing_it_does_not() {
    let file = FILE.replace(", index: index.files", "").replace(" $RUNYARD_SERVER_URL", "");
    let changed = |old: &str, new: &str| {
        changed_gates(&accepted(&file.replace(old, new)).pipeline, &clean(&file)).len()
    };
    assert_eq!([changed("server: production", ""), changed("base@1", "base@2")], [1, 0]);
}

const INLINE: &str = "version: 3
name: t
params: { size: 1 }
stages:
  make: { run: x, outputs: { files: out } }
  work:
    run: x $RUNYARD_SERVER_URL
    inputs: { model: 'model://m@1', data: 'dataset://d' }
    image: trainer:1
    env: { A: a }
    resources: { gpu: 'H100:2', memory: 1GiB }
    server:
      run: serve $RUNYARD_INPUT_MODEL $RUNYARD_PARAM_SIZE
      env: { B: '${{ make.values.b }}' }
      resources: { gpu: 1, memory: 2GiB }
";

#[test]
fn inline_server_adds_its_resources_and_inherits_the_rest() {
    let pipeline = clean(INLINE);
    let stage = pipeline.stage("work").expect("a stage");
    let (joint, server) = (&stage.resources, stage.inline_server().expect("a server"));
    assert_eq!((joint.gpu.count, joint.gpu.models.len(), joint.memory), (3, 1, ByteSize(3 << 30)));
    assert_eq!((&server.image, server.env.len()), (&stage.image, 2));
    assert_eq!(stage.needs.iter().map(|it| it.as_str()).collect::<Vec<_>>(), ["make"]);
    assert!(stage.deployed_server().is_none());
}

#[test]
fn mistakes_in_an_inline_server_are_named() {
    for (old, new, message) in [
        ("gpu: 1,", "gpu: 0.5,", "must each have whole ones"),
        ("gpu: 1,", "gpu: 'A10:1',", "ask for different GPU models"),
        ("    server:", "    nodes: 2\n    server:", "both `server` and `nodes`"),
        ("      run: serve", "      inputs: [model, dat]\n      run: serve", "no input `dat`"),
        ("      run: serve", "      secrets: [KEY]\n      run: serve", "`KEY` is not declared"),
        (
            "gpu: 1, memory: 2GiB }",
            "gpu: '${{ params.size }}' }\n    matrix: { axes: { size: [1, 2] } }",
            "cannot vary between tasks",
        ),
        ("make.values", "mak.values", "unknown stage `mak`"),
        ("data: 'dataset", "server: 'dataset", "is reserved for the server"),
    ] {
        let diagnostic = only(&INLINE.replace(old, new));
        assert!(diagnostic.contains(message), "{diagnostic}");
    }
}

#[test]
fn variable_that_an_inline_server_lacks_is_an_error() {
    for (old, new, variable) in [
        ("      run: serve", "      inputs: [data]\n      run: serve", "RUNYARD_INPUT_MODEL"),
        ("$RUNYARD_INPUT_MODEL", "$RUNYARD_MODEL", "RUNYARD_MODEL"),
    ] {
        let error = only(&INLINE.replace(old, new));
        assert!(error.contains(&format!("`${variable}` will not be set in the server of `work`")));
    }
}

#[test]
fn secret_and_variable_of_an_inline_server_cannot_share_a_name() {
    let file = INLINE.replace("      run: serve", "      secrets: [B]\n      run: serve")
        + "secrets: [B]\n";
    assert!(only(&file).contains("`B` is both a secret and a variable"));
    let variable = refused(&file)[0].labels[1].span.clone();
    assert!(file[variable].contains("make.values.b"));
}

#[test]
fn server_that_is_neither_name_nor_map_gets_both_remedies() {
    let file = FILE.replace("server: production", "server: python serve.py");
    assert!(rendered(&file, &refused(&file)).contains("`server: { run: COMMAND }`"));
}
