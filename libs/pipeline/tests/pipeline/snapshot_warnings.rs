//! Tests the warnings about failures that would otherwise surface after a stage has run.

use runyard_pipeline::snapshot_warnings;

use crate::common::clean;

const FILES: &[&str] = &["requirements.txt", "src/models/train.py", "train.py"];

/// Returns the warnings about a stage with these keys. None of them is a diagnostic, which
/// `validate --strict` would count.
fn warnings(keys: &str) -> Vec<String> {
    let pipeline = clean(&format!("version: 3\nname: t\nstages:\n  a: {{ {keys} }}\n"));
    snapshot_warnings(&pipeline, &[], FILES)
}

#[test]
fn failures_that_the_file_and_the_snapshot_determine_are_named() {
    for (keys, expected) in [
        ("run: python trian.py", "runs `trian.py`, which is not in the code snapshot"),
        ("run: x, python: ignored.txt", "`ignored.txt` for its Python environment"),
        (
            "deploy: { name: d, model: m@live, run: x, ready: { warm-up: w.jsonl } }",
            "`w.jsonl` for its warm-up requests",
        ),
        (
            "run: python -m src.models.train, outputs: { m: src/models }",
            "starts without `src/models/train.py`",
        ),
        ("run: python train.py, outputs: { m: 'train*' }", "starts without `train.py`"),
        ("run: x, outputs: { m: 'out/${{ git.commit }}' }", "has a variable"),
        ("run: python train.py, outputs: { m: 'train.p[y]' }", "can pass for its output"),
        ("run: x, results: $OUT/rows.csv", "has a variable"),
        ("run: x, outputs: { m: 'out/[*.pt' }", "not a valid pattern"),
        ("run: x, checkpoint: 'out/checkpoint-*'", "is not a pattern"),
        (
            "run: x, inputs: { d: { from: 'mount:/d', at: d } }, outputs: { m: 'd/*.pt' }",
            "inside the read-only mount `d`",
        ),
    ] {
        let found = warnings(keys);
        assert!(matches!(&found[..], [only] if only.contains(expected)), "{keys}: {found:?}");
    }
}

#[test]
fn stages_that_work_get_no_warning() {
    for keys in [
        "run: python train.py, python: requirements.txt, outputs: { m: '*.pt', n: 'out[1', o: 'a$' }",
        "run: python src/models",
        "run: python -m installed.tool",
        "run: python lib/a.py, inputs: { code: { from: 'file:x', at: lib } }",
        "run: python inputs/code/a.py, inputs: { code: 'file:x' }",
        "run: python / 2, shell: python",
        "run: x, inputs: { d: { from: 'file:d', at: d } }, outputs: { m: 'd/*.pt' }",
    ] {
        assert_eq!(warnings(keys), [""; 0], "{keys}");
    }
}
