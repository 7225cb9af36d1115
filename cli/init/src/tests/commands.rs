//! Tests of pipelines that are generated from the user's own command.

use std::process::Command;

use runyard_pipeline::{Pipeline, params_env};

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

/// Runs the stage with its defaults and a stand-in for `python`, and returns that one's arguments.
pub(super) fn python_arguments(pipeline: &Pipeline) -> Vec<String> {
    let defaults = pipeline
        .params
        .iter()
        .filter_map(|(name, param)| Some((name.clone(), param.default.clone()?)));
    let script = format!("python() {{ printf '%s\\0' \"$@\"; }}\n{}", run_of(pipeline));
    let dir = tempfile::tempdir().expect("tempdir");
    let mut bash = Command::new("bash");
    let output = bash
        .args(["-ec", &script])
        .envs(params_env(&defaults.collect()))
        .current_dir(&dir)
        .output()
        .expect("bash");

    assert!(output.status.success(), "{script}\n{output:?}");
    String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(str::to_owned).collect()
}

fn param_names(pipeline: &Pipeline) -> Vec<&str> {
    let mut names: Vec<&str> = pipeline.params.keys().map(|name| name.as_str()).collect();
    names.sort_unstable();
    names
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
    let names = ["empty", "id", "lr", "model.net", "n", "on", "p", "q", "save_strategy", "text"];
    assert_eq!(param_names(&pipeline), names, "{text}");
    assert!(
        text.contains("A='x y' python") && text.contains("{ type: int, default: -1 }"),
        "{text}"
    );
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
        (format!("python t.py {known} # s3cr3t"), "SECRET"),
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
        assert!(!text.contains("secrets") && !text.contains("TODO"), "{text}");
    }
}

#[test]
fn first_run_and_last_value_get_the_parameters() {
    let command = "python t.py --n 1 --n 2 --out a --out b && python t.py --n 2 --test";
    let (pipeline, text) = generated(&[], command);
    let run =
        "python t.py --n 1 --n \"$RUNYARD_PARAM_N\" --out a --out b && python t.py --n 2 --test";
    assert_eq!(run_of(&pipeline), run, "{text}");
    assert!(text.contains("path: b,") && text.contains("only the first, `t.py`"), "{text}");
}

#[test]
fn launchers_stay_and_give_the_number_of_gpus() {
    for (command, run, gpus) in [
        (
            "torchrun --nproc_per_node=8 -m a.b -- --n=1",
            "torchrun --nproc_per_node=8 -m a.b -- --n=\"$N\"",
            8,
        ),
        (
            "accelerate launch --num_processes 2 t.py --n 1",
            "accelerate launch --num_processes 2 t.py --n \"$N\"",
            2,
        ),
        ("CUDA_VISIBLE_DEVICES=2,3 python -u t.py -n 1", "python -u t.py -n \"$N\"", 2),
        ("CUDA_VISIBLE_DEVICES= python t.py", "python t.py", 0),
        ("uv run --no-sync t.py --n 1", "python t.py --n \"$N\"", 1),
        ("uv run --extra gpu python t.py --n 1", "uv run --extra gpu python t.py --n \"$N\"", 1),
        (". .venv/bin/activate && .venv/bin/python t.py", "python t.py", 1),
        ("nohup python t.py > log 2>&1 & # go", "nohup python t.py > log 2>&1", 1),
        ("nvidia-smi; learn --n 1", "nvidia-smi; learn --n \"$N\"", 1),
        ("python -W ignore t.py --n 1", "python -W ignore t.py --n \"$N\"", 1),
        (
            "python -m torch.distributed.run --nproc_per_node 2 t.py",
            "python -m torch.distributed.run --nproc_per_node 2 t.py",
            2,
        ),
        ("make -j 2 train N=1", "make -j 2 train N=\"$N\"", 1),
        ("python t.py --n 1 | tee -a log", "python t.py --n \"$N\" | tee -a log", 1),
        ("fit --n 1", "python -c 'import sys; from t import main; sys.exit(main())' --n \"$N\"", 1),
    ] {
        let project = "[project]\ndependencies = ['torch']\n[project.scripts]\nfit = 't:main'\n";
        let files = [("pyproject.toml", project), ("uv.lock", ""), ("t.py", "")];
        let (pipeline, text) = generated(&files, command);
        assert_eq!(run_of(&pipeline), run.replace("$N", "$RUNYARD_PARAM_N"), "{text}");
        assert_eq!(pipeline.stages[0].resources.gpu.count, gpus, "{text}");
    }
}

#[test]
fn paths_on_the_command_line_become_inputs_outputs_or_gaps() {
    let files = [
        ("t.py", ""),
        (".gitignore", "corpus/\ntuned/\nbase.pt\n"),
        ("corpus/a.jsonl", "{}"),
        ("tuned/config.json", "{}"),
        ("base.pt", "1"),
        ("lib/net.py", ""),
    ];
    let command = "python t.py --data corpus/a.jsonl --output_dir ./tuned/ --init base.pt --more /mnt/x --run $RUN";
    let (pipeline, text) = generated(&files, command);
    assert_eq!(param_names(&pipeline), ["data", "init", "more"], "{text}");
    for part in [
        "file:corpus",
        "path: tuned,",
        "`base.pt` is not in",
        "`/mnt/x` is outside",
        "not have $RUN",
    ] {
        assert!(text.contains(part), "{part}\n{text}");
    }
    assert!(!text.contains("file:tuned"), "{text}");

    for folder in ["lib", "./lib/", "."] {
        let (pipeline, text) = generated(&files, &format!("python t.py --out {folder}"));
        assert!(
            pipeline.stages[0].outputs.is_empty() && text.contains("also holds code"),
            "{text}"
        );
    }
}

#[test]
fn unusable_commands_are_refused_with_a_remedy() {
    let dir = repository_with(&[]);
    for command in
        ["", "A=1", "python 'x", "sbatch", "sbatch gone.sh", "srun -n 1", "mlflow run .", "uv run"]
    {
        let refused = generate_from_command(dir.path(), "t", command);
        assert!(refused.is_err_and(|reason| reason.contains(": ")), "{command}");
    }
}

#[test]
fn commands_that_may_not_do_what_was_meant_have_a_gap() {
    for (command, gap) in [
        ("CUDA_VISIBLE_DEVICES=0 python a.py & CUDA_VISIBLE_DEVICES=1 python b.py", "same GPUs"),
        ("python a.py '&&' python b.py", "gets `&&` as an argument"),
        ("cd ~/work && python a.py", "`cd ~/work` was left out"),
        ("python train.py ../data/*.csv", "`../data` is outside"),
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

#[test]
fn data_that_any_program_of_the_command_reads_becomes_an_input() {
    let files = [
        ("train.py", ""),
        ("score.py", ""),
        ("report.py", "import glob\nprint(glob.glob('holdout/*.csv'))"),
        (".gitignore", "data/\nholdout/\nscores/\n"),
        ("data/a.csv", "x"),
        ("holdout/a.csv", "x"),
        ("scores/a.csv", "x"),
    ];
    for rest in [
        "&& python score.py --data holdout --out scores",
        "&& python score.py --test=holdout; mkdir -p scores",
        "&& python score.py holdout/a.csv -o scores/a.csv --logdir scores",
        "&& python score.py --held-out holdout",
        "&& python score.py holdout --out scores && python score.py ./scores/",
        "&& python score.py --out holdout && python score.py holdout/*.csv holdout/a.csv",
        "&& python report.py",
        "holdout/*.csv",
    ] {
        let (pipeline, text) = generated(&files, &format!("python train.py --data data {rest}"));

        let inputs = pipeline.stage("train").expect("a training").inputs.values();
        let sources = Vec::from_iter(inputs.map(|input| input.source.to_string()));
        assert_eq!(sources, ["file:data", "file:holdout"], "{text}");
    }
}

#[test]
fn absolute_paths_of_shell_tools_are_no_gap() {
    let command = "df -h /tmp; cat /etc/os-release; python train.py | sed -n '/loss/p'";
    let text = generated(&[("train.py", "")], command).1;

    assert!(!text.contains("outside the stage's directory"), "{text}");
}

#[test]
fn absolute_path_of_a_second_script_is_a_gap() {
    let files = [("train.py", ""), ("score.py", "")];
    let text = generated(&files, "python train.py && python score.py /srv/holdout").1;

    assert!(text.contains("`/srv/holdout` is outside"), "{text}");
}
