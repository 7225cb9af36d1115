//! Tests of pipelines that are generated from a W&B sweep file.

use runyard_pipeline::{Stage, convert_wandb_sweep, parse};

use crate::generate_from_wandb;
use crate::tests::{git_init, repository_with};

const SWEEP: &str = "program: src/fit.py\nmethod: random\nrun_cap: 8\n\
    metric: { name: loss, goal: minimize }\nparameters:\n  lr: { min: 0.1, max: 0.5 }\n";

/// Returns the generated stage and the gaps.
fn generated(sweep: &str, files: &[(&str, &str)]) -> (Stage, String) {
    let dir = repository_with(files);
    git_init(dir.path());
    let sweep = convert_wandb_sweep("sweep.yaml", sweep).expect("a valid sweep");
    let generated = generate_from_wandb(dir.path(), "t", &sweep);
    let parsed = parse("runyard.yaml", &generated.text);
    let mut parsed = parsed.unwrap_or_else(|found| panic!("{}\n{found:?}", generated.text));
    assert!(parsed.pipeline.triggers.is_empty());
    let stage = parsed.pipeline.stages.remove(0);
    assert!(sweep.run.is_empty() || stage.run == Some(sweep.run.join(" ")), "{}", generated.text);
    (stage, generated.gaps.iter().map(|gap| format!("{}\n", gap.message)).collect())
}

#[test]
fn sweep_gets_the_environment_and_gaps_for_what_its_file_does_not_say() {
    let (stage, gaps) = generated(SWEEP, &[("src/fit.py", ""), ("requirements.txt", "torch\n")]);
    assert_eq!(stage.tune.expect("a sweep").trials, 8);
    assert!(stage.python.is_some() && !gaps.contains("src/fit.py"), "{gaps}");
    for part in ["`wandb.log`", "`wandb.config`", "`inputs:`", "gpu: 1"] {
        assert!(gaps.contains(part), "{part}\n{gaps}");
    }
}

#[test]
fn missing_program_is_a_gap() {
    assert!(generated(SWEEP, &[]).1.contains("src/fit.py is not in the code snapshot"));
    let (stage, gaps) = generated(&SWEEP.replace("program: src/fit.py\n", ""), &[]);
    assert!(gaps.contains("no `program` or `command`"), "{gaps}");
    assert!(stage.run.expect("a command").ends_with("exit 1"));
}

#[test]
fn long_and_unusual_commands_survive_as_yaml() {
    let more: String = (0..6).map(|n| format!("  p{n}: {{ value: a }}\n")).collect();
    for command in
        ["[x, '${args}', '# y: z']", "[x, '${args_json_file}']", "[x, \"a\\nb\", '${args}']"]
    {
        generated(&format!("command: {command}\n{SWEEP}{more}"), &[]);
    }
}
