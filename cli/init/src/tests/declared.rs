//! Tests of what a project declares, and of the commands that `init` offers.

use super::commands::{generated, python_arguments, run_of};
use crate::tests::{pipeline, repository_with};

const MLPROJECT: &str = "conda_env: env/conda.yaml\nentry_points:\n  main:\n    parameters:\n      \
    ratio: { type: float, default: 0.1 }\n      epochs: { type: float, default: 10 }\n      \
    tag: { default: a b }\n      shuffle: { default: true }\n      unused: float\n    \
    command: python train.py {ratio} --epochs={epochs} 'x-{tag}' {shuffle} '{{}}'\n  \
    check: { command: python check.py }\n";

#[test]
fn mlproject_gives_the_command_its_defaults_and_the_environment() {
    let train = "ratio = float(sys.argv[1]) if len(sys.argv) > 1 else 0.5\nmlflow.sklearn.log_model(m, 'net')\n";
    let files = [
        ("MLproject", MLPROJECT),
        ("env/conda.yaml", ""),
        ("requirements.txt", ""),
        ("train.py", train),
    ];
    let (parsed, text) = pipeline(&files);
    assert_eq!(
        python_arguments(&parsed),
        ["train.py", "0.1", "--epochs=10", "x-a b", "True", "{}"],
        "{text}"
    );
    assert!(
        text.contains("python: env/conda.yaml") && text.contains("logged-model: net"),
        "{text}"
    );
    assert!(!text.contains("TODO"), "{text}");

    let (parsed, text) = generated(&files, "mlflow run . -e check -P n=007");
    assert_eq!(python_arguments(&parsed), ["check.py", "--n", "007"], "{text}");
    let text = pipeline(&[("MLproject", "entry_points: ["), ("train.py", train)]).1;
    assert!(text.contains("cannot read MLproject") && text.contains("  train:"), "{text}");
}

#[test]
fn mlproject_defaults_that_mlflow_would_change_are_gaps() {
    for (declaration, expected, is_gap) in [
        ("type: path, default: 's3://b/a.csv'", "MLflow downloads `x`", true),
        ("default: yes", "as YAML 1.1", true),
        ("default: 010", "as YAML 1.1", true),
        ("default: 1:30", "as YAML 1.1", true),
        ("default: [1,2]", "is a list or a map", true),
        ("type: uri, default: 's3://b/a.csv'", "default: \"s3://b/a.csv\"", false),
        ("default: 'yes'", "default: \"yes\"", false),
        ("default: '010'", "default: \"010\"", false),
        ("type: float, default: 1e-3", "default: \"1e-3\"", false),
        ("type: float, default: 1.0e-3", "default: 0.001", false),
    ] {
        let project = format!(
            "entry_points:\n  main:\n    parameters: {{ max: {{ default: no }}, x: {{ {declaration} }} }}\n    \
             command: python t.py {{x}} --out out\n"
        );
        let text = pipeline(&[("MLproject", &project), ("requirements.txt", "")]).1;
        assert!(text.contains(expected) && text.contains("TODO") == is_gap, "{text}");
    }
}

#[test]
fn python_version_comes_from_python_env_or_the_version_file() {
    let project = ("MLproject", "python_env: env.yaml\n");
    let (train, requirements) = (("train.py", "fit()"), ("requirements.txt", ""));
    for (files, expected) in [
        (
            vec![project, ("env.yaml", "python: 3.10\ndependencies: [-r requirements.txt]\n")],
            "version: \"3.10\" }",
        ),
        (vec![project, ("env.yaml", "dependencies: [numpy, scipy]\n")], "(numpy, scipy)"),
        (vec![(".python-version", "\u{feff}# ours\r\n3.12.4\r\n3.9\r\n")], "version: \"3.12.4\" }"),
        (vec![(".python-version", "my-venv\n")], "python: requirements.txt\n"),
        (vec![(".python-version", "3.13t\n")], "asks for Python `3.13t`"),
        (vec![(".python-version", "pypy3.10\n")], "asks for Python `pypy3.10`"),
        (vec![(".python-version", "2.7.18\n")], "asks for Python `2.7.18`"),
    ] {
        let text = pipeline(&[&files[..], &[train, requirements]].concat()).1;
        assert!(text.contains(expected), "{expected}\n{text}");
    }
}

#[test]
fn kedro_catalog_gives_the_data_and_the_model() {
    let catalog = "raw: { filepath: data/01_raw/a.csv }\ntable: { filepath: data/02_primary/b.csv }\n\
                   regressor: { filepath: data/06_models/r.pickle }\n";
    let nodes = "Pipeline([Node(clean, 'raw', 'table'), Node(func=fit, inputs=['table'], outputs='regressor')])";
    let (parsed, text) = pipeline(&[
        ("pyproject.toml", "[project]\nname = 'x'\n[tool.kedro]\n"),
        ("conf/base/catalog.yml", catalog),
        ("src/x/pipeline.py", nodes),
        (".gitignore", "data/\n"),
        ("data/01_raw/a.csv", "1\n"),
        ("data/02_primary/b.csv", "1\n"),
    ]);
    assert_eq!(run_of(&parsed), "mkdir -p data/06_models && kedro run", "{text}");
    assert!(text.contains("file:data/01_raw") && text.contains("path: data/06_models,"), "{text}");
    assert!(!text.contains("file:data/02_primary"), "{text}");
}

#[test]
fn sbatch_script_gives_the_resources_and_the_command() {
    let script = "#!/bin/bash\r\n#SBATCH --gres=gpu:a100:2 -c8 # it's big\r\n#SBATCH --mem 32G\r\n##SBATCH -N 9\r\n\
                  #SBATCH -t 1-12:30\r\n\r\nmodule load cuda\r\n#SBATCH --mem=1G\r\nconda activate ml\r\n\
                  cd $SLURM_SUBMIT_DIR\r\nSEED=4\r\nsrun -u --cpu-bind none python train.py \\\r\n  --lr 3e-4 --seed $SEED\r\necho done\r\n";
    let (parsed, text) = pipeline(&[("train.py", "fit()"), ("job.sbatch", script)]);
    let run = "SEED=4\npython train.py \\\n  --lr \"$RUNYARD_PARAM_LR\" --seed $SEED\necho done";
    assert_eq!(run_of(&parsed), run, "{text}");
    assert!(
        text.contains("{ gpu: 2, cpu: 8, memory: 32GiB }") && text.contains("timeout: 36h30m"),
        "{text}"
    );
}

#[test]
fn slurm_totals_are_divided_among_nodes_and_differences_are_gaps() {
    let script = "#!/bin/sh\n#SBATCH -N 1 --ntasks=8 --gpus=8 --cpus-per-task=3 --mem-per-cpu=100 --array=0-3\n\
                  srun python t.py $1 $SLURM_ARRAY_TASK_ID\n";
    let text = generated(&[("job.sh", script)], "sbatch --nodes=2 job.sh 'a b'").1;
    let parts = [
        "nodes: 2",
        "gpu: 4, cpu: 12, memory: 1200MiB",
        "launch: per-gpu",
        "set -- 'a b'",
        "`matrix:`",
        "not have $SLURM_ARRAY_TASK_ID",
    ];
    for part in parts {
        assert!(text.contains(part), "{part}\n{text}");
    }

    let text = pipeline(&[("job.sh", "#!/bin/sh\n#SBATCH --mem={{size}}\npython t.py\n")]).1;
    assert!(text.contains("cannot read Slurm's `--mem={{size}}`"), "{text}");
}

#[test]
fn options_of_a_step_and_missing_arguments_of_a_batch_script_are_gaps() {
    let script = "#!/bin/sh\nsrun --chdir=sub --export=ALL,A=1 --container-image=i python t.py $1 ${2} \"$@\"\n";
    let text = generated(&[("job.sh", script)], "sbatch job.sh").1;
    for part in ["`--chdir` was", "`--export` was", "`--container-image` was", "for $1, $2, $@:"] {
        assert!(text.contains(part), "{part}\n{text}");
    }

    let text = generated(&[("job.sh", script)], "sbatch job.sh a").1;
    assert!(text.contains("no arguments for $2:"), "{text}");
}

#[test]
fn finetune_script_and_only_notebook_are_detected() {
    assert_eq!(run_of(&pipeline(&[("finetune.py", "fit()")]).0), "python3 finetune.py");
    let (parsed, text) = pipeline(&[("nb/My model.ipynb", "{}")]);
    assert!(
        run_of(&parsed).starts_with("papermill 'nb/My model.ipynb' executed.ipynb --cwd"),
        "{text}"
    );
    assert!(
        text.contains("notebook: executed.ipynb") && text.contains("add `papermill`"),
        "{text}"
    );
}

#[test]
fn readme_commands_and_ambiguous_scripts_are_offered() {
    let readme = "See `ppo.py`.\n```\n$ python ppo.py \\\n   --env 'a b' # fast\npython gone.py\npython run ppo.py\n```\n";
    let files =
        [("README.md", readme), ("ppo.py", "go()"), ("a_train.py", "go()"), ("b_train.py", "go()")];
    let offered = crate::candidates(repository_with(&files).path()).expect("no DVC");
    assert_eq!(offered.automatic, None);
    assert_eq!(
        offered.others,
        ["python ppo.py --env 'a b'", "python3 a_train.py", "python3 b_train.py"]
    );

    let text = pipeline(&files).1;
    assert!(
        text.contains("training is missing") && text.contains("-- python ppo.py --env"),
        "{text}"
    );
}
