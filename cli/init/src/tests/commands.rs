//! Tests of pipelines that are generated from the user's own command.

use std::process::Command;

use runyard_pipeline::Pipeline;

use crate::tests::{checked, git_init, repository_with};
use crate::{command_from_arguments, generate_from_command};

/// Forty hexadecimal digits, like a key of W&B or a commit hash.
const HEX: &str = "0123456789abcdef0123456789abcdef01234567";

/// Returns the pipeline, and its text with the notes and gaps.
pub(super) fn generated(files: &[(&str, &str)], command: &str) -> (Pipeline, String) {
    let dir = repository_with(files);
    git_init(dir.path());
    let generated = generate_from_command(dir.path(), "t", command).expect(command);
    let parsed = runyard_pipeline::parse("runyard.yaml", &generated.text).expect("it was checked");
    (parsed.pipeline, checked(generated).text)
}

pub(super) fn run_of(pipeline: &Pipeline) -> &str {
    pipeline.stage("train").and_then(|stage| stage.command()).expect("a training")
}

/// Runs the stage with a stand-in for `python`, and returns that one's arguments.
fn python_arguments(pipeline: &Pipeline) -> Vec<String> {
    let script = format!("python() {{ printf '%s\\0' \"$@\"; }}\n{}", run_of(pipeline));
    let dir = tempfile::tempdir().expect("tempdir");
    let mut bash = Command::new("bash");
    let output = bash.args(["-ec", &script]).current_dir(&dir).output().expect("bash");

    assert!(output.status.success(), "{script}\n{output:?}");
    String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(str::to_owned).collect()
}

#[test]
fn command_becomes_a_plain_stage_that_points_to_from_run() {
    let train = "p.add_argument('--lr', default=0.1)\ntorch.save(net, 'out/net.pt')\n";
    let files = [("train.py", train), ("eval.py", train), ("requirements.txt", "torch\n")];
    insta::assert_snapshot!(generated(&files, "python train.py --lr 3e-4 | tee log").1);
}

#[test]
fn python_version_comes_from_the_version_file() {
    for (version, expected) in [
        ("\u{feff}# ours\r\n3.12.4\r\n3.9\r\n", "version: \"3.12.4\" }"),
        ("my-venv\n", "python: requirements.txt\n"),
        ("3.13t\n", "asks for Python `3.13t`"),
        ("pypy3.10\n", "asks for Python `pypy3.10`"),
        ("2.7.18\n", "asks for Python `2.7.18`"),
    ] {
        let text =
            generated(&[(".python-version", version), ("requirements.txt", "")], "python t.py").1;
        assert!(text.contains(expected), "{expected}\n{text}");
    }
}

#[test]
fn program_gets_the_same_arguments_as_before() {
    let arguments = [
        "finetune.py",
        "a b",
        "--lr",
        "3e-4",
        "--id=007",
        "--n",
        "2",
        "--p",
        "0.10",
        "--q",
        "0.5",
        "--on",
        "no",
        "--text",
        "it's \"$HOME\" `x` *\n# y: z\\",
        "--empty",
        "",
        "--fast",
        "--sizes",
        "1",
        "2",
        "--n",
        "-1",
        "+model/net=é ü",
        "--save_strategy",
        "steps",
        "--big",
        "1e400",
        "--",
        "-",
    ]
    .map(str::to_owned);
    let command = [&["A=x y".to_owned(), "python".to_owned()], &arguments[..]].concat();
    let (pipeline, text) = generated(&[("finetune.py", "")], &command_from_arguments(&command));

    assert_eq!(python_arguments(&pipeline), arguments, "{text}");
    assert!(pipeline.params.is_empty() && text.contains("A='x y' python"), "{text}");
}

#[test]
fn credentials_become_secrets() {
    let known = format!("hf_{}", "aB3".repeat(11));
    for (command, secret) in [
        ("WANDB_API_KEY=s3cr3t python t.py".to_owned(), "WANDB_API_KEY"),
        ("python t.py --hub_token s3cr3t".to_owned(), "HUB_TOKEN"),
        ("python t.py db.password=s3cr3t".to_owned(), "DB_PASSWORD"),
        ("python t.py --db=postgres://me:s3cr3t@host/db".to_owned(), "SECRET"),
        ("python t.py --url 'https://host/a?token=s3cr3t'".to_owned(), "URL"),
        ("bash -c 'python t.py --api-key s3cr3t'".to_owned(), "SECRET"),
        (format!("python t.py {known}"), "SECRET"),
        (
            format!("export WANDB_API_KEY=\"${{WANDB_API_KEY:-{HEX}}}\"; python t.py"),
            "WANDB_API_KEY",
        ),
        ("python t.py \"${DB_PASSWORD:-s3cr3t}\"".to_owned(), "DB_PASSWORD"),
        (format!("wandb login --relogin {HEX}; python t.py"), "RELOGIN"),
        (format!("echo {HEX} | wandb login; python t.py"), "SECRET"),
        ("docker login -u bob -p s3cr3t; python t.py".to_owned(), "SECRET"),
        ("export DB_PASS=s3cr3t; python t.py".to_owned(), "DB_PASS"),
        ("MYSQL_PWD=s3cr3t python t.py".to_owned(), "MYSQL_PWD"),
        ("python t.py --db-pass .s3cr3t".to_owned(), "DB_PASS"),
        ("python t.py --pwd s3cr3t".to_owned(), "SECRET"),
        ("curl -u bob:s3cr3t host; python t.py".to_owned(), "SECRET"),
        ("python t.py --db-pass 's3cr3t!'".to_owned(), "DB_PASS"),
        ("python t.py --credentials s3cr3tS3cr3tS3cr3t12".to_owned(), "CREDENTIALS"),
    ] {
        let (pipeline, text) = generated(&[], &command);
        assert!(["s3cr3t", &known, HEX].iter().all(|value| !text.contains(value)), "{text}");
        assert!(run_of(&pipeline).contains(&format!("\"${secret}\"")), "{text}");
        assert!(text.contains(&format!("\nsecrets: [{secret}]")), "{text}");
    }
}

#[test]
fn ordinary_commands_have_no_secret_and_no_gap_of_their_own() {
    let files = [("t.py", "torch.save(net, 'out/net.pt')"), ("requirements.txt", "")];
    for rest in [
        "--pad_token '<pad>' --max_tokens 5 --text_key body --use_auth_token True",
        "--num_token 512 --sort_key ValidationAccuracyMean --second_pass full --credentials c.json",
        "--net AutoModelForSequenceClassification --seed 12345678901234567 --pw 3 --pwd .",
        "; bash -c \"python t.py --lr=0.1 --max_token=5\"",
        "; bash -c 'python t.py --token $RUNYARD_X'",
        &format!("--revision {HEX} --image base@sha256:{HEX}{}", &HEX[..24]),
        "${1:-a} 2>&1 |& cat && echo CUDA_VISIBLE_DEVICES=$CUDA_VISIBLE_DEVICES &>log",
    ] {
        let text = generated(&files, &format!("python t.py {rest}")).1;
        assert!(!text.contains("secrets") && text.matches("TODO").count() == 1, "{text}");
    }
}

#[test]
fn unusable_commands_are_refused_with_a_remedy() {
    let dir = repository_with(&[]);
    for command in ["", "A=1", "python 'x", "sbatch", "sbatch gone.sh", "srun -n 1"] {
        let refused = generate_from_command(dir.path(), "t", command);
        assert!(refused.is_err_and(|reason| reason.contains(": ")), "{command}");
    }
}

#[test]
fn commands_that_may_not_do_what_was_meant_have_a_gap() {
    for (command, gap) in [
        ("CUDA_VISIBLE_DEVICES=0 python a.py", "sets `CUDA_VISIBLE_DEVICES`"),
        ("python a.py --run $RUN", "not have $RUN"),
        ("cd ~/work && srun python a.py", "`cd ~/work` was left out"),
        ("python a.py & wait", "runs in the background"),
        (
            "for i in 0 1; do CUDA_VISIBLE_DEVICES=$i python a.py; done",
            "sets `CUDA_VISIBLE_DEVICES`",
        ),
        ("bash -c 'CUDA_VISIBLE_DEVICES=3 python a.py'", "sets `CUDA_VISIBLE_DEVICES`"),
        ("cat >.netrc <<E\npassword hunter2\nE\npython a.py", "here-document seems to hold"),
        (&format!("wandb login <<< {HEX}; python a.py"), "looks like a key (`0123…`)"),
        (&format!("python a.py --wandb {HEX}"), "looks like a key (`0123…`)"),
    ] {
        let text = generated(&[], command).1;
        assert!(text.contains(gap), "{text}");
    }
}
