//! Tests that `init` reports a gap instead of guessing, and of `code:`.

use super::commands::{generated, run_of};
use crate::tests::{commands, pipeline};

const SAVE: &str = "import joblib\njoblib.dump(model, 'out/model.joblib')\n";
const EVAL: &str =
    "m = joblib.load('out/model.joblib')\nframe[['id', 'correct']].to_csv('rows.csv')\n";

#[test]
fn null_in_a_config_file_is_not_a_path() {
    let train =
        "@hydra.main(config_path='conf', config_name='train')\ndef main(cfg): ...\nmain()\n";
    for value in ["null", "None", "False", "0.5", "."] {
        let config = format!("ckpt_path: {value}\n");
        let (parsed, text) = pipeline(&[("train.py", train), ("conf/train.yaml", &config)]);
        assert!(parsed.stage("train").is_some_and(|stage| stage.outputs.is_empty()), "{text}");
        assert!(text.contains("train: cannot determine where train.py writes"), "{text}");
    }
}

#[test]
fn python_config_file_is_not_a_script() {
    let settings = "import time\nbatch = 8\nname = 'run-' + str(time.time())\n";
    for (path, text) in
        [("config/eval.py", settings), ("eval_big.py", settings), ("eval.py", "n = 1\n")]
    {
        let text = pipeline(&[("train.py", SAVE), (path, text)]).1;
        assert!(!text.contains("eval:"), "{text}");
    }
}

#[test]
fn equally_likely_scripts_and_collections_of_projects_are_gaps() {
    let (parsed, text) = pipeline(&[("a/train.py", SAVE), ("b/train.py", SAVE)]);
    assert!(parsed.stage("train").is_none() && text.contains("(a/train.py, b/train.py)"), "{text}");
    let lists = ["a/requirements.txt", "b/requirements.txt", "c/requirements.txt"];
    let (parsed, text) =
        pipeline(&[("a/train.py", SAVE), (lists[0], ""), (lists[1], ""), (lists[2], "")]);
    assert!(parsed.stage("train").is_none() && text.contains("holds 3 projects"), "{text}");
}

#[test]
fn options_that_a_value_cannot_set_are_not_parameters() {
    let train = "p.add_argument('--amp', type=bool, default=False)\np.add_argument('--n', default=8)\n\
                 p.add_argument('--load', type=str, default=False)\n\
                 p.add_argument('data', nargs='?', default='images', help='path to the data')\n\
                 p.add_argument('--save-model', action='store_true')\ntorch.save(net, 'out/net.pt')\n";
    let (found, text) = commands(&[("train.py", train)], &["train"]);
    assert_eq!(found, ["mkdir -p out && python3 train.py --save-model"], "{text}");
    assert!(text.contains("`images` does not exist"), "{text}");
}

#[test]
fn data_at_a_joined_path_is_an_input_or_a_gap() {
    let train =
        ("train.py", "D = os.path.join('data', 'web')\nnp.memmap(os.path.join(D, 'a.bin'))\n");
    let text = pipeline(&[train]).1;
    assert!(
        text.contains("`data/web/a.bin` does not exist") && text.contains("# triggers"),
        "{text}"
    );
    let data = [(".gitignore", "*.bin\n"), ("data/web/a.bin", "1"), ("data/web/notes", "")];
    let text = pipeline(&[&[train], &data[..]].concat()).1;
    assert!(text.contains("from: \"file:data/web/a.bin\""), "{text}");
}

#[test]
fn directory_with_code_is_never_an_output() {
    for (save, source, output) in [
        ("torch.save(net, './src/models/net.pt')", "src/models/net.py", Some("src/models/net.pt")),
        ("torch.save(net, 'models/net.pt')", "models/kernel.cu", Some("models/net.pt")),
        ("a = TrainingArguments('./models/')", "models/net.py", None),
        ("net.save_pretrained('./')", "net.py", None),
    ] {
        let (parsed, text) = pipeline(&[("train.py", save), (source, "")]);
        let outputs = &parsed.stage("train").expect("a training").outputs;
        assert_eq!(outputs.values().next().map(|output| output.path.as_str()), output, "{text}");
        assert_eq!(text.contains("which also holds code"), output.is_none(), "{text}");
    }
}

#[test]
fn key_in_the_default_of_a_detected_script_is_a_gap() {
    let text =
        pipeline(&[("train.py", "p.add_argument('--wandb', default='a1B2c3D4e5F6g7H8i9')\n")]).1;
    assert!(text.contains("looks like a key (`a1B2…`)"), "{text}");
}

#[test]
fn server_is_commented_out_with_its_gate() {
    let serve = "p.add_argument('--workers', type=int, default=2)\nrun(env['PORT'], env['RUNYARD_MODEL'])\n";
    let eval = "json.dump(scores, open('metrics.json', 'w'))\n";
    let (parsed, text) = pipeline(&[("train.py", SAVE), ("eval.py", eval), ("serve.py", serve)]);
    assert!(parsed.stage("serve").is_none() && parsed.params.is_empty(), "{text}");
}

fn code_of_train(train: &str, more: &[(&str, &str)]) -> Vec<String> {
    let train = format!("{train}\n{SAVE}");
    let files =
        [&[("train.py", train.as_str()), ("eval.py", EVAL), ("README.md", "")], more].concat();
    pipeline(&files).0.stage("train").expect("a training").code.clone()
}

#[test]
fn code_lists_everything_except_the_scripts_of_other_stages() {
    let more = [("conf/a.yaml", ""), ("lib/net.py", ""), ("vocab.txt", "")];
    assert_eq!(code_of_train("", &more), ["conf/**", "lib/**", "train.py", "vocab.txt"]);
    assert_eq!(code_of_train("open('README.md')", &[]), ["README.md", "train.py"]);
}

#[test]
fn code_lists_symlinks_because_their_targets_can_change() {
    let files = [("train.py", SAVE), ("eval.py", EVAL), ("conf/a.yaml", "")];
    let dir = crate::tests::repository_with(&files);
    std::os::unix::fs::symlink("conf/a.yaml", dir.path().join("config.yaml")).expect("links");
    let text = crate::tests::written(dir.path()).text;
    let code = text.lines().find(|line| line.trim_start().starts_with("code:"));
    assert!(code.is_some_and(|line| line.contains("config.yaml")), "{text}");
}

#[test]
fn code_is_omitted_if_training_may_use_the_other_scripts() {
    for train in [
        "from eval import score",
        "from . import (\n  a,\n  eval,\n)",
        "import importlib",
        "os.system(command)",
        "run('eval.py')",
    ] {
        assert_eq!(code_of_train(train, &[]), [""; 0], "{train}");
    }
    assert_eq!(code_of_train("import lib", &[("lib.py", "import eval\n")]), [""; 0]);
}

#[test]
fn inferred_output_is_unconfirmed_but_no_gap() {
    let train = "a = TrainingArguments('run')\ntrainer.train()\ntrainer.save_state()\n";
    let text = generated(&[("train.py", train), ("requirements.txt", "")], "python train.py").1;
    assert!(text.contains("# Unconfirmed:\n    outputs: { model: { path: run,"), "{text}");
    assert_eq!(text.matches("--from-run RUN").count(), 2, "in the file and the notes: {text}");
    assert!(!text.contains("TODO"), "{text}");
}

#[test]
fn overridden_default_picture_format_and_path_of_a_module_are_no_output() {
    for train in [
        "p.add_argument('--work-dir', '-o', default='out')",
        "picture.save(name, 'JPEG')",
        "import export",
    ] {
        let files = [("train.py", train), ("export.py", SAVE)];
        let (parsed, text) = generated(&files, "python train.py -o names");
        assert!(parsed.stages[0].outputs.is_empty() && text.contains("--from-run"), "{text}");
    }
}

#[test]
fn working_command_gets_no_evaluation_and_no_gaps_for_data() {
    let train = format!("{SAVE}p.add_argument('--data_path', default='a.csv')\nM4 = '../m4'\n");
    let files =
        [("train.py", train.as_str()), ("utils/evaluation.py", EVAL), ("requirements.txt", "")];
    let (parsed, text) = generated(&files, "python train.py");
    assert!(parsed.stages.len() == 1 && !text.contains("TODO"), "{text}");
}

#[test]
fn uv_run_stays_and_installs_the_only_environment() {
    let project = "[project]\ndependencies = []\n[project.scripts]\ndemo = 'demo:main'\n";
    let files = [("pyproject.toml", project), ("uv.lock", ""), ("src/demo/__init__.py", "")];
    let (parsed, text) = generated(&files, "uv run demo");
    assert!(run_of(&parsed) == "uv run demo" && !text.contains("python:"), "{text}");
    assert!(generated(&files, "uv run demo && python a.py").1.contains("python: uv.lock"));
}

#[test]
fn dvc_stage_whose_output_holds_code_is_commented_out() {
    let stages = "stages: { fit: { cmd: python models/fit.py, outs: [models] } }";
    let (parsed, text) = pipeline(&[("dvc.yaml", stages), ("models/fit.py", "")]);
    assert!(parsed.stage("fit").is_none() && text.contains("holds models/fit.py"), "{text}");
}

#[test]
fn old_model_is_removed_first_unless_training_starts_from_it() {
    let saves = "import joblib\njoblib.dump(m, 'model.pkl')\n";
    assert!(pipeline(&[("train.py", saves)]).1.contains("run: rm -f model.pkl && "));

    let text = pipeline(&[("train.py", saves), ("model.pkl", "old")]).1;
    assert!(text.contains("if training starts from `model.pkl`, delete `rm -f"), "{text}");

    let text = pipeline(&[("train.py", &format!("{saves}m = joblib.load('model.pkl')\n"))]).1;
    assert!(text.contains("mv model.pkl") && !text.contains("rm -f"), "{text}");
}

#[test]
fn model_of_a_named_command_is_not_moved() {
    let (parsed, text) = generated(&[("t.py", "joblib.dump(m, 'm.pkl')")], "python t.py");
    assert!(run_of(&parsed) == "python t.py" && text.contains("path: m.pkl,"), "{text}");
}
