use runyard_pipeline::Stage;

use super::*;

mod release;

fn strings<T: FromIterator<String>>(words: &str) -> T {
    words.split_whitespace().map(str::to_owned).collect()
}

/// Returns a run in a virtual environment that started with `code` and wrote `written`.
fn observed(code: &str, written: &str) -> ObservedRun {
    let mut run = ObservedRun {
        name: "net-1".into(),
        code_files: strings(&format!("train.py {code}")),
        written_files: strings(written),
        ..ObservedRun::default()
    };
    let dirs =
        run.code_files.iter().flat_map(|it| it.match_indices('/').map(|(end, _)| &it[..end]));
    run.code_dirs = dirs.map(str::to_owned).collect();
    run.submission.stage.insert("run".into(), json!("python train.py --name exp7"));
    run.submission.python = Some(ObservedPython { version: "3.10".into(), ..Default::default() });
    run
}

/// Returns the pipeline, its parsed stage, and the text of the environment file.
fn generate(run: &ObservedRun) -> (GeneratedPipeline, Stage, String) {
    let (pipeline, file) = compose(run, &ReleaseOptions::default(), &Repository::default(), "net")
        .expect("is generated");
    let parsed = runyard_pipeline::parse("runyard.yaml", &pipeline.text).expect(&pipeline.text);
    (pipeline, parsed.pipeline.stages[0].clone(), file.unwrap_or_default().1)
}

#[test]
fn outputs_cover_the_next_runs_files_and_no_code() {
    for (code, written, expected, gaps) in [
        (
            "",
            "net.h5 loss.png",
            "loss: loss.png|model: { path: net.h5, type: model, with-folder: true }",
            0,
        ),
        ("", "data/raw/a.pt out/2026/b.pth", "model: { path: out, type: model }", 0),
        (
            "nets/cnn.py",
            "nets/best.pt",
            "model: { path: nets/best.pt, type: model, with-folder: true }",
            0,
        ),
        ("out/.gitkeep", "out/a out/b", "out: out", 0),
        ("", "exp7/log", "exp7: exp7", 0),
        ("", "run_Jan05_a3f/log", "run: \"run_*\"", 0),
        ("", "20260105-1200/log", "files: \"[0-9]*\"", 0),
        (
            "base.pt",
            "12.pt 9.pt",
            "model: { path: \"[0-9]*.pt\", type: model, with-folder: true }",
            0,
        ),
        ("step1.txt", "step2.txt", "step2: step2.txt", 0),
        ("runs/2025-01/log", "runs/2026-02/log", "runs: \"runs/[0-9]*-[0-9]*\"", 1),
        ("o/2025-01/.hydra/a", "o/2026-02/log", "o: \"o/[0-9]*-[0-9]*\"", 0),
        (
            "",
            "m/checkpoint-1/a.pt m/checkpoint-2/a.pt m/s.pkl",
            "model: { path: m, type: model }",
            0,
        ),
        (
            "",
            "m/checkpoint-1/a.pt m/checkpoint-1/optimizer.pt m/a.pt",
            "model: { path: m, exclude: [\"checkpoint-[0-9]*\"], type: model }",
            0,
        ),
        ("", "m/checkpoint-1/a.pt m/checkpoint-1-all/a.pt", "model: { path: m, type: model }", 0),
        (
            "m/x.py",
            "m/epoch_1.pt m/epoch_2.pt m/best.pt",
            "model: { path: m/best.pt, type: model, with-folder: true }",
            0,
        ),
        ("conf.yaml", "conf.yaml a[b]", "a-b: \"a?b?\"", 0),
        ("", "", "", 1),
        (
            "",
            "m.pkl a,b.json x.log",
            "model: { path: \"{a?b.json,m.pkl}*\", type: model, with-folder: true }|x: x.log",
            0,
        ),
        (
            "m.pkl",
            "m.pkl s.pkl",
            "model: { path: \"{m.pkl,s.pkl}*\", type: model, with-folder: true }",
            0,
        ),
        (
            "m.pkl m.pkl.md",
            "m.pkl s.pkl",
            "model: { path: \"{m.pkl,s.pkl}\", type: model, with-folder: true }",
            0,
        ),
        (
            "a/x.py",
            "a/m.pkl a/v.txt",
            "model: { path: \"a/{m.pkl,v.txt}*\", type: model, with-folder: true }",
            0,
        ),
        ("a/m.pkl a/s.pkl", "a/m.pkl a/s.pkl", "model: { path: a, type: model }", 0),
        (
            "m/net.py m/words.txt",
            "m/w.pt m/tokens/a.json",
            "model: { path: \"m/{tokens,w.pt}*\", type: model, with-folder: true }",
            0,
        ),
        ("img.tgz", "flowers/1.jpg unz/a.csv out/m.pt", "model: { path: out, type: model }", 0),
        ("raw/pets.zip", "raw/pets/1.png out/m.pt", "model: { path: out, type: model }", 0),
        ("", "downloaded/1.png loss.png out/m.pt", "model: { path: out, type: model }", 0),
        ("", "mlruns/0/a out/m.pt", "mlruns: mlruns|model: { path: out, type: model }", 0),
        ("", "m/a.pkl m/data/b.pth", "model: { path: m, type: model }", 0),
        (
            "",
            "m.pt mlflow.db mlruns/0/m.pkl",
            "mlflow: mlflow.db|mlruns: { path: mlruns, type: model }|\
             model: { path: m.pt, type: model, with-folder: true }",
            0,
        ),
        ("", "a/m.pt b/m.pt", "a: { path: a, type: model }|b: { path: b, type: model }", 0),
    ] {
        let (pipeline, ..) = generate(&observed(code, written));
        let lines = pipeline.text.lines().skip_while(|line| *line != "    outputs:").skip(1);
        let lines = lines.take_while(|line| !line.is_empty());
        let lines = Vec::from_iter(BTreeSet::from_iter(lines.map(str::trim)));
        assert_eq!((lines.join("|").as_str(), pipeline.gaps.len()), (expected, gaps), "{written}");
    }
}

#[test]
fn unpacked_data_is_no_part_of_the_model_but_a_base_model_is() {
    for (code, own, unpacked, path, excluded) in [
        ("", "m/a.pt", "m/pets.zip m/pets/1.png m/pets/2.png", "m", "/pets /pets.zip"),
        ("m/net.py", "m/a.pt", "m/pets/1.png", "m/a.pt", "/pets"),
        ("", "a.pt", "rows.csv pets/1.png", "a.pt", "/rows.csv"),
        ("", "m/a.pt", "m/base/b.safetensors m/base/config.json", "m", ""),
    ] {
        let mut run = observed(code, &format!("{own} {unpacked}"));
        run.unpacked = vec![strings(unpacked)];
        let (_, stage, _) = generate(&run);
        let model = &stage.outputs["model"];
        assert_eq!((stage.outputs.len(), model.path.as_str()), (1, path), "{unpacked}");
        assert_eq!(model.exclude.join(" "), excluded);
    }
}

#[test]
fn only_guesses_from_file_names_are_unconfirmed() {
    for (written, guesses) in [("loss.png", 0), ("net.pt", 1), ("net-7.pt", 2)] {
        let text = generate(&observed("", written)).0.text;
        assert_eq!(text.matches("# Unconfirmed").count(), guesses, "{text}");
    }
}

#[test]
fn overwritten_model_is_no_gap_and_its_directory_is_restored() {
    let (pipeline, stage, _) = generate(&observed("saved/m.pt", "saved/m.pt"));
    assert_eq!(stage.run.as_deref(), Some("mkdir -p -- saved\npython train.py --name exp7"));
    assert!(pipeline.gaps.is_empty());
    assert!(pipeline.notes.iter().any(|note| note.contains("without `saved/m.pt`")));
}

#[test]
fn rewritten_model_card_belongs_to_the_model_and_another_readme_does_not() {
    let (pipeline, stage, _) = generate(&observed("m/README.md", "m/a.safetensors m/README.md"));
    assert_eq!(stage.outputs["model"].path, "m");
    assert!(!pipeline.notes.concat().contains("rewrote"), "{:?}", pipeline.notes);

    let (pipeline, stage, _) = generate(&observed("README.md", "a.safetensors README.md"));
    assert_eq!(stage.outputs["model"].path, "a.safetensors");
    assert!(pipeline.notes.concat().contains("rewrote `README.md`"), "{:?}", pipeline.notes);
}

#[test]
fn packages_from_beneath_a_virtual_environment_are_one_short_note() {
    let mut run = observed("", "m.pt");
    run.submission.python.as_mut().expect("has one").inherited_packages = strings("a b c d e");
    let pipeline = generate(&run).0;
    assert!(pipeline.gaps.is_empty());
    assert!(pipeline.notes.concat().contains("`c` and 2 more from the conda or system Python"));
}

#[test]
fn committed_model_in_a_declared_output_is_no_gap() {
    for (code, gaps) in [("out/m.pt", 0), ("out/m.pt out/words.txt", 1)] {
        let mut run = observed(code, "");
        run.submission.stage.insert("outputs".into(), json!({ "model": { "path": "out" } }));
        assert_eq!(generate(&run).0.gaps.len(), gaps, "{code}");
    }
}

#[test]
fn flags_carry_over_without_credentials_or_wrong_outputs() {
    let mut run = observed("", "names/model.pt");
    let stage = json!({
        "run": "python train.py --note 'a: #b' --data /mnt/x",
        "env": { "SEED": "007", "DB_PASSWORD": "swordfish" },
        "secrets": ["HF_TOKEN"],
        "resources": { "gpu": "H100:2" },
        "inputs": { "data": "dataset://digits" },
        "outputs": { "model": { "path": "out" } },
    });
    run.submission.stage = stage.as_object().expect("is a map").clone();
    run.metrics.insert("val\nacc".into(), 0.5);

    let (GeneratedPipeline { text, gaps, .. }, parsed, _) = generate(&run);
    assert_eq!(parsed.run.as_deref(), stage["run"].as_str());
    assert_eq!((parsed.resources.gpu.count, parsed.inputs.len(), parsed.secrets.len()), (2, 1, 2));
    assert_eq!((parsed.env["SEED"].as_str(), parsed.outputs.len(), gaps.len()), ("007", 1, 2));
    assert!(text.contains("model: { path: names") && text.contains("val?acc: 0.5"), "{text}");
    assert!(!text.contains("swordfish"), "{text}");
}

#[test]
fn local_versions_get_their_index_or_a_gap() {
    let mut run = observed("", "m.pt");
    let python = run.submission.python.as_mut().expect("has one");
    python.requirements = strings("torch==2.5.1+cpu torch-scatter==2.1+pt25");
    let (pipeline, _, file) = generate(&run);
    assert!(file.contains("https://download.pytorch.org/whl/cpu\ntorch==2.5.1+cpu\n"), "{file}");
    assert!(pipeline.gaps[0].message.contains("build of torch-scatter is not"));
    assert!(!pipeline.gaps[0].is_blocking);
    assert!(pipeline.text.contains("version: \"3.10\""));

    run.submission.python.as_mut().expect("has one").conda_packages = strings("c::python=3.10=h1");
    let file: Value = serde_saphyr::from_str(&generate(&run).2).expect("is YAML");
    assert_eq!(file["dependencies"][1]["pip"][1], "torch==2.5.1+cpu");
}

#[test]
fn named_model_is_exactly_that_path_and_other_checkpoints_are_no_outputs() {
    let trainer =
        "m/checkpoint-38/a.pt m/checkpoint-38/optimizer.pt m/checkpoint-76/a.pt m/best/a.pt";
    let hydra = "o/2026-01-04/12-00-00/ckpt/last.ckpt o/2026-01-04/12-00-00/train.log";
    for (code, written, flag, expected) in [
        ("", trainer, "m/best", "model=m/best"),
        ("m/notes.txt", trainer, "./m/best/", "model=m/best"),
        ("", trainer, "m/checkpoint-76", "best=m/best model=m/checkpoint-76"),
        ("", trainer, "m", "model=m"),
        ("", "m/a.pt m/log.txt", "m/a.pt", "log=m/log.txt model=m/a.pt"),
        ("m/net.py", "m/a.pt", "m", "model=m/a.pt"),
        ("", hydra, "o/2026-01-04/12-00-00/ckpt", "model=o/*/*/ckpt"),
        ("", hydra, "o/*/*/ckpt/last.ckpt", "model=o/*/*/ckpt/last.ckpt"),
    ] {
        let options = ReleaseOptions { model_paths: strings(flag), ..ReleaseOptions::default() };
        let (pipeline, _) =
            compose(&observed(code, written), &options, &Repository::default(), "net")
                .expect("is generated");
        let parsed = runyard_pipeline::parse("runyard.yaml", &pipeline.text).expect(&pipeline.text);
        let outputs = parsed.pipeline.stages[0].outputs.iter();
        let outputs = Vec::from_iter(outputs.map(|(name, it)| format!("{name}={}", it.path)));
        assert_eq!((outputs.join(" ").as_str(), pipeline.gaps.len()), (expected, 0), "{flag}");
    }
}

#[test]
fn training_names_a_complete_run_and_the_packages_that_it_had() {
    let mut run = observed("", "m.pt");
    let (_, stage, packages) = generate(&run);
    let list = runyard_types::Digest::of(packages.as_bytes());
    let key = stage.from_run.expect("is set");
    assert_eq!(key.run.to_string(), "net-1");
    assert_eq!(
        key.packages,
        Some(runyard_pipeline::FromRun::packages_digest(&run.uid, Some("3.10"), list))
    );

    run.gaps.push("net-1 did not succeed".into());
    assert_eq!(generate(&run).1.from_run, None);
}

#[test]
fn files_of_a_written_test_folder_get_no_output_of_their_own() {
    let run = observed("", "split/val/cat/1.png split/train/cat/2.png m.pt");
    let chosen = paths::choose(&run, &["split/val"], &[], &mut Job::default());
    assert_eq!(chosen, ["split/train", "m.pt"]);
}
