//! Tests of importing `dvc.yaml`.

use std::process::Command;

use crate::tests::{commands, pipeline, repository_with, written};

const PIPELINE: &str = "
artifacts:
  forest: { path: model.pkl, type: model }
stages:
  prepare:
    desc: Splits the posts.
    cmd: python src/prepare.py data/posts.xml
    deps: [data/posts.xml, src/prepare.py]
    params: [prepare.split]
    outs: [data/prepared]
  train:
    cmd: python src/train.py data/prepared --trees ${train.trees} --split ${prepare.split}
    deps: [data/prepared/train.tsv, src/train.py]
    outs: [model.pkl]
  evaluate:
    cmd:
    - python src/evaluate.py model.pkl
    - cd reports && cat scores.json
    deps: [model.pkl, data, src/evaluate.py]
    metrics:
    - reports/scores.json: { cache: false }
    plots:
    - reports/roc.csv: { x: fpr, y: tpr }
";

#[test]
fn dvc_pipeline_is_imported_stage_by_stage() {
    let dir = repository_with(&[
        ("dvc.yaml", PIPELINE),
        ("params.yaml", "prepare: { split: 0.20 }\ntrain: { trees: 50 }\n"),
        ("data/posts.xml.dvc", "outs:\n- md5: 0a\n  path: posts.xml\n"),
        ("src/requirements.txt", "scikit-learn\n"),
        ("src/prepare.py", ""),
        ("src/train.py", "import features\n"),
        ("src/features.py", ""),
        ("src/evaluate.py", ""),
    ]);
    insta::assert_snapshot!(written(dir.path()).text);
}

/// Returns the command of the only stage, `a`, and the generated text.
fn command(stage: &str, params: &str) -> (String, String) {
    let file = format!("stages:\n  a:\n    {}\n", stage.replace('\n', "\n    "));
    let (found, text) = commands(&[("dvc.yaml", &file), ("params.yaml", params)], &["a"]);
    (found.concat(), text)
}

#[test]
fn variable_is_a_parameter_only_if_setting_it_takes_effect() {
    assert_eq!(command("cmd: run ${t.lr}", "t: { lr: 1 }").0, "run \"$RUNYARD_PARAM_T_LR\"");
    for (stage, expected) in [
        ("cmd: run ${t.lr}\nparams: [t]", "run 1e-05"),
        ("cmd: run ${t.lr}\nparams: [params.yaml: ]", "run 1e-05"),
        ("cmd: run ${t.lr}\ndeps: [params.yaml]", "run 1e-05"),
        ("cmd: run ${t.lr} params.yaml", "run 1e-05 params.yaml"),
        ("cmd: run ${t.lr}\nouts: ['m-${t.lr}.pt']", "run 1e-05"),
        ("cmd: run ${out}\nouts: [m.pt]", "run m.pt"),
        ("cmd: run ${words}", "run -a -b"),
    ] {
        let (found, text) = command(stage, "t: { lr: 0.00001 }\nout: m.pt\nwords: -a -b");
        assert_eq!(found, expected, "{text}");
        assert!(
            text.contains("is copied from params.yaml") && !text.contains("\nparams:"),
            "{text}"
        );
    }
}

#[test]
fn parameters_expand_inside_any_quotes() {
    let run = command("cmd: echo ${n}x \"${n}x\" '${n}x' \\${n}", "n: 1").0;
    let shell =
        Command::new("sh").args(["-c", &run]).env("RUNYARD_PARAM_N", "7").env("n", "e").output();
    assert_eq!(String::from_utf8_lossy(&shell.expect("sh runs").stdout), "7x 7x 7x e\n", "{run}");
}

#[test]
fn map_is_unpacked_into_flags() {
    let params = "t: { y: 1, amp: true, off: false, name: a b, net: { sizes: [2, 3] } }";
    let expected = "run --y \"$RUNYARD_PARAM_T_Y\" --amp --name 'a b' --net.sizes 2 3";
    assert_eq!(command("cmd: run ${t}", params).0, expected);
}

#[test]
fn each_command_has_its_own_shell_and_a_failure_stops_the_stage() {
    let run = command("cmd: [cd /, 'test \"$PWD\" != / && echo a', false && true, echo b]", "").0;
    let shell = Command::new("sh").args(["-ec", &run]).output().expect("sh runs");
    assert_eq!((shell.status.success(), shell.stdout.as_slice()), (false, &b"a\n"[..]), "{run}");
}

#[test]
fn loops_vars_and_working_directories_are_expanded() {
    let file = "
vars: [more.toml, { tool: fit }]
stages:
  fit:
    foreach: ${sizes}
    do: { wdir: work, vars: [{ own: 3 }], cmd: 'go ${key} ${item.n} ${own}', outs: ['../${tool}/${key}.pt'] }
  test:
    matrix: { size: [S, L], drop: [0.5] }
    cmd: go ${key}
    deps: ['fit/${item.size}.pt']
";
    let files = [("dvc.yaml", file), ("more.toml", "[sizes]\nS.n = 1\nL.n = 2\n"), ("work/go", "")];
    let (found, text) = commands(&files, &["fit-s", "test-l-0_5"]);
    assert_eq!(found, ["mkdir -p fit\ncd work\ngo S 1 3\n", "go L-0.5"], "{text}");
    assert!(
        text.contains("l: { from: fit-l.l, at: fit/L.pt }") && !text.contains("TODO"),
        "{text}"
    );
}

#[test]
fn untranslatable_parts_are_gaps_in_a_valid_file() {
    let deep = format!("stages: {}{}", "[".repeat(10_000), "]".repeat(10_000));
    let aliases: String =
        (1..12).map(|n| format!("- &a{n} [{}]\n", format!("*a{},", n - 1).repeat(9))).collect();
    let bomb = format!("vars:\n- &a0 [x]\n{aliases}");
    let axes: String = (0..40).map(|n| format!("a{n}: [1, 2], ")).collect();
    let grid = format!("stages: {{ a: {{ cmd: x, matrix: {{ {axes} }} }} }}");
    for (file, gap) in [
        ("stages: { a: { cmd: 'x ${no}' } }", "`${no}` is not defined"),
        ("vars: [n: 1, n: 2]\nstages: { a: { cmd: 'x ${n}' } }", "defined twice"),
        ("vars: [n: null]\nstages: { a: { cmd: x, outs: ['${n}'] } }", "is null"),
        ("vars: [p.py]\nstages: { a: { cmd: x } }", "Python files"),
        ("stages: { a: { cmd: x, out: [m] } }", "`out` is not a key"),
        ("stages: { a: { cmd: x, wdir: .. } }", "outside the repository"),
        ("stages: { a: { cmd: x, deps: ['s3://b/k'] } }", "`s3://b/k` is outside"),
        ("stages: { a: { cmd: x, outs: [/tmp/m] } }", "not collected"),
        ("stages: { a: { cmd: x, deps: [gone.csv] } }", "`gone.csv` does not exist"),
        ("stages: { a: { cmd: x, frozen: true } }", "frozen"),
        ("stages: { a: { cmd: x, outs: [m: { persist: true }] } }", "between runs"),
        (
            "stages: { a: { cmd: x, deps: [q], outs: [p] }, b: { cmd: x, deps: [p], outs: [q] } }",
            "commented out",
        ),
        (
            "stages: { a: { cmd: 'x \\${{ y }}', outs: [p] }, b: { cmd: x, deps: [p] } }",
            "b: the stage is commented",
        ),
        ("stages: [", "cannot read dvc.yaml"),
        (&deep, "cannot read dvc.yaml"),
        (&bomb, "cannot read dvc.yaml"),
        (&"#".repeat(2 << 20), "1 MiB"),
        (&grid, "more than 200 stages"),
    ] {
        let text = pipeline(&[("dvc.yaml", file)]).1;
        assert!(text.contains(gap), "{gap}\n{text}");
    }
}

#[test]
fn dvc_file_without_stages_is_not_imported() {
    let dir = repository_with(&[("dvc.yaml", "metrics: [m.json]\n"), ("train.py", "fit()\n")]);
    assert!(crate::generate_from_dvc(dir.path(), "t").is_none());
}

#[test]
fn dvc_stage_whose_output_holds_code_is_commented_out() {
    let stages = "stages: { fit: { cmd: python models/fit.py, outs: [models] } }";
    let (parsed, text) = pipeline(&[("dvc.yaml", stages), ("models/fit.py", "")]);
    assert!(parsed.stage("fit").is_none() && text.contains("holds models/fit.py"), "{text}");
}
