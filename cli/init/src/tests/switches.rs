//! Tests of the parameters that are generated for switches.

use std::collections::BTreeMap;

use runyard_pipeline::{command_line, parse};

use crate::tests::{repository_with, written};

/// Returns the command of `train` if all booleans are false, and the generated text with its notes.
fn command_with_false(files: &[(&str, &str)]) -> (String, String) {
    let dir = repository_with(files);
    let text = written(dir.path()).text;
    let pipeline = parse("", &crate::generate(dir.path(), "t").text).expect("parses").pipeline;
    let params: BTreeMap<_, _> =
        pipeline.params.keys().map(|name| (name.clone(), "false".to_owned())).collect();
    (command_line(&pipeline, pipeline.stage("train").expect("a stage"), &params), text)
}

const ARGPARSE: &str = "import argparse\np = argparse.ArgumentParser()\n\
    p.add_argument('--n-steps', type=int, default=5)\n\
    p.add_argument('--anneal-lr', action=argparse.BooleanOptionalAction, default=True)\n\
    p.add_argument('--out', default='out')\n";

#[test]
fn switch_that_is_on_by_default_becomes_a_parameter_that_can_turn_it_off() {
    let typer = "import typer\ndef main(n_steps: int = 5, anneal_lr: bool = True): ...\n\
                 typer.run(main)\n";
    let tyro = "import tyro\n@dataclass\nclass Args:\n    n_steps: int = 5\n    \"\"\"doc\"\"\"\n    \
                anneal_lr: bool = True\n    optimizer: Optimizer\nprint(tyro.cli(Args))\n";
    for script in [ARGPARSE, typer, tyro] {
        let (command, text) = command_with_false(&[("train.py", script)]);
        let arguments = " --no-anneal-lr --n-steps \"$RUNYARD_PARAM_N_STEPS\"";
        assert!(command.ends_with(arguments), "{command}\n{text}");
        assert!(
            command.matches("--n-steps").count() == 1 && !text.contains("does not set"),
            "{text}"
        );
    }
}

#[test]
fn switch_stays_a_note_if_args_would_pass_the_parameter_of_another_script() {
    let eval = "import argparse\np = argparse.ArgumentParser()\np.add_argument('--model')\n\
                p.add_argument('--threshold', type=float, default=0.5)\n";
    let (command, text) = command_with_false(&[("train.py", ARGPARSE), ("eval.py", eval)]);
    assert!(!command.contains("threshold") && text.contains("does not set: --anneal-lr"), "{text}");
}
