//! Tests the expansion of `seeds:`, and what cannot be combined with it.

use runyard_pipeline::{Pipeline, Selection, Stage, changed_gates};
use runyard_types::StageName;

use crate::common::{accepted, clean, codes, name, only, with_stages, with_task};

const CHAIN: &str = "  prepare: { run: x, outputs: { data: out } }
  train: { run: x, seeds: 2, inputs: { data: prepare.data }, outputs: { model: { path: out, register: raw } } }
  export: { run: x, inputs: { model: train.model }, outputs: { model: out } }
  eval: { run: x, evaluates: { model: export.model } }
  gate: { gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } }, promote: { model: export.model, to: m@champion } } }
  report: { run: x, inputs: { model: train.model } }
";

fn chain(from: &str, to: &str) -> String {
    assert!(CHAIN.contains(from), "{from}");
    with_stages(&CHAIN.replace(from, to))
}

fn joined<'a>(names: impl IntoIterator<Item = &'a StageName>) -> String {
    Vec::from_iter(names.into_iter().map(StageName::as_str)).join(" ")
}

fn stage<'a>(pipeline: &'a Pipeline, name: &str) -> &'a Stage {
    pipeline.stage(name).expect("a stage")
}

#[test]
fn stages_up_to_the_evaluation_follow_each_seed_and_others_get_the_first() {
    let pipeline = clean(&with_stages(CHAIN));
    let describe = |stage: &Stage| format!("{}({})", stage.name, joined(&stage.needs));
    let expected = [
        "prepare()",
        "train(prepare)",
        "train-seed2(prepare)",
        "export(train)",
        "export-seed2(train-seed2)",
        "eval(export)",
        "eval-seed2(export-seed2)",
        "gate(eval eval-seed2 export export-seed2)",
        "report(train train-seed2)",
    ];
    assert_eq!(Vec::from_iter(pipeline.stages.iter().map(describe)), expected);

    let model = name("model");
    let sources = ["export-seed2", "eval-seed2", "report"]
        .map(|consumer| stage(&pipeline, consumer).inputs[&model].source.to_string());
    assert_eq!(sources, ["train-seed2.model", "export-seed2.model", "train.model"]);

    let seeds = ["train", "train-seed2", "eval-seed2"].map(|it| stage(&pipeline, it).seed);
    assert_eq!(seeds, [Some(1), Some(2), None]);
    let registers = |it| stage(&pipeline, it).outputs[&model].register.is_some();
    assert_eq!(["train", "train-seed2"].map(registers), [true, false]);
}

#[test]
fn a_seed_is_the_same_stage_whatever_the_number_of_seeds() {
    let [one, two, ten] =
        [1, 2, 10].map(|count| clean(&chain("seeds: 2", &format!("seeds: {count}"))));
    assert_eq!((one.stages.len(), ten.stages.len()), (6, 33));
    assert_eq!(stage(&one, "train"), stage(&ten, "train"));
    assert_eq!(stage(&two, "eval-seed2"), stage(&ten, "eval-seed2"));
    assert_eq!(joined(&changed_gates(&one, &two)), "gate");

    let json = clean(&with_task("")).to_canonical_json();
    assert!(!json.contains("seed") && !json.contains("sibling"), "{json}");
}

#[test]
fn expressions_of_a_sibling_read_its_own_seed() {
    let keys = r#"eval: { if: "(train.metrics['a\"b'] > 0) && prepare.values.k == ''",
          env: { A: "é ${{ train.values.k }}-${{ stages['export'].values.k }}" },"#;
    let pipeline = clean(&chain("eval: {", keys));
    let sibling = stage(&pipeline, "eval-seed2");
    assert_eq!(
        sibling.condition.as_deref(),
        Some(r#"(stages["train-seed2"].metrics["a\"b"] > 0) && prepare.values.k == ''"#)
    );
    assert_eq!(
        sibling.env["A"],
        r#"é ${{ stages["train-seed2"].values["k"] }}-${{ stages["export-seed2"].values["k"] }}"#
    );
}

#[test]
fn selecting_a_stage_selects_its_seeds_and_a_gate_borrows_them_all() {
    let pipeline = clean(&with_stages(CHAIN));
    let select = |name: &str| {
        let selection = Selection { only: vec![name.to_owned()], ..Selection::default() };
        pipeline.select(&selection).expect("a stage")
    };
    assert_eq!(joined(&select("train")), "train train-seed2");
    assert_eq!(joined(&select("train-seed2")), "train-seed2");
    assert_eq!(joined(&pipeline.lenders(&select("report"))), "prepare train");
    assert_eq!(
        joined(&pipeline.lenders(&select("gate"))),
        "eval eval-seed2 export export-seed2 prepare train train-seed2"
    );
}

#[test]
fn two_trainings_pair_their_seeds_and_must_have_equally_many() {
    let paired = clean(&chain("export: {", "export: { seeds: 2,"));
    let sibling = stage(&paired, "export-seed2");
    assert_eq!((sibling.seed, joined(&sibling.needs).as_str()), (Some(2), "train-seed2"));

    for count in [1, 3] {
        let error = only(&chain("export: {", &format!("export: {{ seeds: {count},")));
        assert!(error.contains("cannot pair the seeds of `train` (2)"), "{error}");
    }
}

#[test]
fn what_cannot_run_for_each_seed_is_refused() {
    const TUNE: &str =
        "tune: { metric: { name: m, goal: min }, trials: 2, parameters: { x: [1, 2] } }";
    for keys in [TUNE, "matrix: { axes: { a: [1] } }", "exclusive: true", "results: rows.csv"] {
        assert!(
            codes(&with_task(&format!("seeds: 2\n{keys}"))).contains(&"RY0112".into()),
            "{keys}"
        );
    }
    for count in ["0", "11", "[1, 2]"] {
        assert_eq!(codes(&with_task(&format!("seeds: {count}"))).len(), 1, "{count}");
    }

    let shards =
        format!("eval: {{ matrix: {{ axes: {{ a: {0:?}, b: {0:?} }} }},", Vec::from_iter(0..40));
    let long_name = "r".repeat(58);
    for (source, expected) in [
        (chain("export: {", "export: { exclusive: true,"), "cannot run for each seed of `train`"),
        (chain("report:", "eval-seed2:"), "is the name of a seed of `eval`"),
        (chain("report: {", &format!("{long_name}: {{ seeds: 2,")), "too long for the suffix"),
        (chain("eval: {", &shards).replace("seeds: 2", "seeds: 7"), "the limit is 10000"),
    ] {
        let error = only(&source);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn gate_that_would_judge_one_seed_gets_a_warning() {
    let parsed = accepted(&chain(
        "export: { run: x, inputs: { model: train.model }",
        "export: { run: x, needs: train",
    ));
    let [warning] = parsed.warnings.as_slice() else { panic!("{:?}", parsed.warnings) };
    assert!(warning.message.contains("judges only one model"), "{warning:?}");
}
