//! Tests each validation rule of the pipeline file with valid and invalid files.

use crate::common::{accepted, clean, codes, name, only, refused, task, with_stages, with_task};
use runyard_pipeline::{
    Args, Checkpoint, Collect, Idle, ModelAt, Notice, ParamValue, Priority, PythonSource, RetryOn,
    SecretName, Source, WhenIdle, expand_matrix,
};
use runyard_types::{Arch, ByteSize, CpuMilli, DurationMs, GpuRequest, Launch};

#[test]
fn the_top_level_needs_version_name_and_stages() {
    assert_eq!(codes("{}"), ["RY0107", "RY0107", "RY0107"]);
    assert_eq!(codes(""), ["RY0106"]);
    assert_eq!(codes("[1]"), ["RY0106"]);
    assert_eq!(
        only("version: 4\nname: t\nstages: { a: { run: x } }\n"),
        "1:10 RY0108 `version: 4` is not supported; write `version: 3`"
    );
    assert_eq!(only("version: 3\nname: t\nstages: {}\n"), "3:1 RY0209 the pipeline has no stages");
    assert_eq!(
        only("version: 3\nname: T\nstages: { a: { run: x } }\n").split(' ').next(),
        Some("2:7")
    );
    assert!(only("a: [1\nb: 2\n").contains("RY0101 invalid YAML"));
}

#[test]
fn unknown_keys_are_errors_with_suggestion_unless_x_prefixed() {
    let source = "version: 3\nname: t\nx-note: { a: [1] }\nstages:\n  a: { run: x, x-b: 1, ouputs: {} }\nstage: {}\n";
    let found = refused(source);
    let told: Vec<_> = found.iter().map(|d| (d.message.as_str(), d.help.as_deref())).collect();
    assert_eq!(
        told,
        [
            ("a stage does not accept the key `ouputs`", Some("did you mean `outputs`?")),
            ("the file does not accept the key `stage`", Some("did you mean `stages`?")),
        ]
    );
}

#[test]
fn all_diagnostics_are_reported_at_once_in_file_order() {
    let source = "version: 3\nname: t\nparams: { p: { type: number } }\nstages:\n  a: { run: x, needs: b, timeout: 5 }\n  c: { run: x, if: 'params.q > 1', outputs: { o: ../o } }\n";
    assert_eq!(codes(source), ["RY0501", "RY0113", "RY0201", "RY0110", "RY0302", "RY0111"]);
}

#[test]
fn gpu_request_takes_whole_devices_in_four_notations() {
    let gpu = |text: &str| task(&format!("resources: {{ gpu: {text} }}")).resources.gpu;
    assert_eq!(gpu("2"), GpuRequest { count: 2, ..GpuRequest::default() });
    assert_eq!(gpu("H100:4").models, ["H100"]);
    assert_eq!(gpu("H100:4").count, 4);
    assert_eq!(gpu("A100").count, 1);
    assert_eq!(gpu("24GB:2").memory.min, Some(ByteSize(24_000_000_000)));
    assert_eq!(gpu("24GB:2").count, 2);
    let map = gpu("{ any: [H100, A100], count: 4, memory: 80GB.. }");
    assert_eq!((map.models.len(), map.count), (2, 4));
    assert_eq!((map.memory.min, map.memory.max), (Some(ByteSize(80_000_000_000)), None));
    assert_eq!(gpu("{ memory: 24GB..48GiB }").memory.max, Some(ByteSize(48 << 30)));
    let rest = task("resources: { cpu: 0.5, memory: 1.5GiB }").resources;
    assert_eq!((rest.cpu, rest.memory), (CpuMilli(500), ByteSize(1_610_612_736)));
    for (text, code) in [
        ("{ any: [H100], nvlink: true }", "RY0909"),
        ("{ any: ['a/b'] }", "RY0110"),
        ("{ memory: 80GB..40GB }", "RY0113"),
        ("{ memory: '..' }", "RY0110"),
        ("'x:y'", "RY0110"),
        ("[1]", "RY0106"),
    ] {
        assert_eq!(codes(&with_task(&format!("resources: {{ gpu: {text} }}"))), [code], "{text}");
    }
}

#[test]
fn stage_host_constraints_and_tolerations_are_parsed() {
    let constraints = |text: &str| task(text).resources.constraints.map(|constraints| *constraints);
    assert_eq!(constraints("resources: { gpu: 1 }"), None);
    let built = "resources: { gpu: { cuda: 12.4, driver: 535.., compute-capability: 7.0..9.0 }, arch: arm64, labels: { disk: [nvme, ssd], rack: 7 } }";
    let built = constraints(&format!("{built}\ntolerations: [team=vision, spot]")).expect("some");
    assert_eq!(built.cuda.to_string(), "12.4 or newer");
    assert_eq!(built.driver.to_string(), "535 or newer");
    assert_eq!(built.compute_capability.to_string(), "7.0 to 9.0");
    assert_eq!(built.arch, Some(Arch::Aarch64));
    assert_eq!(built.tolerations.len(), 2);
    let labels = format!("{:?}", built.labels);
    assert_eq!(labels, r#"{"disk": {"nvme", "ssd"}, "rack": {"7"}}"#);
    for (text, code) in [
        ("resources: { gpu: { cuda: new } }", "RY0110"),
        ("resources: { gpu: { compute-capability: 9.0..8.0 } }", "RY0110"),
        ("resources: { arch: x86 }", "RY0113"),
        ("resources: { labels: nvme }", "RY0106"),
        ("resources: { labels: { disk: [] } }", "RY0113"),
        ("resources: { labels: { disk: { is: nvme } } }", "RY0106"),
        ("tolerations: 'team:NoSchedule'", "RY0110"),
        ("tolerations: {}", "RY0106"),
    ] {
        assert_eq!(codes(&with_task(text)), [code], "{text}");
    }
}

#[test]
fn input_sources_are_parsed() {
    let stage = |from: &str| task(&format!("inputs: {{ i: {from} }}")).inputs[&name("i")].clone();
    assert_eq!(stage("'file:./data/x.csv'").source, Source::File("data/x.csv".into()));
    let mount = stage("{ from: 'mount:/mnt/nas/', at: d/, digest: false }");
    assert_eq!(mount.source, Source::Mount { path: "/mnt/nas".into(), digest: false });
    let read = stage("{ from: 'mount:/mnt/nas', digest: true }");
    assert_eq!(read.source, Source::Mount { path: "/mnt/nas".into(), digest: true });
    assert_eq!(mount.at.as_deref(), Some("d"));
    let model = |text: &str| match stage(text).source {
        Source::Model(model) => model.at,
        other => panic!("{other:?}"),
    };
    assert_eq!(model("'model://churn@12'"), ModelAt::Version(12));
    assert!(matches!(model("'model://churn@champion'"), ModelAt::Alias(_)));
    for (from, code) in [
        ("gs://b/k", "RY0907"),
        ("az://b/k", "RY0907"),
        ("sweep.best.model", "RY0201"),
        ("file:/etc/passwd", "RY0111"),
        ("file:../x", "RY0111"),
        ("mount:data", "RY0111"),
        ("mount:/a/../b", "RY0111"),
        ("model://churn", "RY0114"),
        ("model://churn@0", "RY0114"),
        ("model://Churn@1", "RY0109"),
        ("data.csv", "RY0201"),
        ("data", "RY0114"),
    ] {
        let found = refused(&with_task(&format!("inputs: {{ i: {{ from: {from} }} }}")));
        assert_eq!(found[0].code.as_str(), code, "{from}: {found:?}");
    }
    assert_eq!(codes(&with_task("inputs: { i: { from: 'file:x', digest: true } }")), ["RY0112"]);
    assert_eq!(codes(&with_task("inputs: { i: { from: 'file:x', at: /x } }")), ["RY0111"]);
}

#[test]
fn both_forms_of_a_reference_name_an_output() {
    let pipeline = clean(&with_stages(
        "  b: { run: x, inputs: { i: a.o, j: a.outputs.p.q } }\n  a: { run: x, outputs: { o: o, p.q: { path: p/, type: model, from: all } } }\n",
    ));
    assert_eq!(pipeline.stages[0].name.as_str(), "a", "needs stand first");
    assert_eq!(pipeline.stages[0].outputs[&name("p.q")].from, Collect::All);
    assert_eq!(pipeline.stages[1].needs.len(), 1);
    let unknown = with_stages(
        "  a: { run: x, outputs: { model: o } }\n  b: { run: x, inputs: { i: a.modle } }\n",
    );
    assert_eq!(codes(&unknown), ["RY0203"]);
    assert_eq!(refused(&unknown)[0].help.as_deref(), Some("did you mean `model`?"));
}

#[test]
fn colliding_env_var_names_and_nested_paths_are_rejected() {
    assert_eq!(codes(&with_task("inputs: { a-b: 'file:x', a.b: 'file:y' }")), ["RY0204"]);
    assert_eq!(codes(&with_task("matrix: { axes: { a-b: [1], a_b: [1] } }")), ["RY0204"]);
    let params = "version: 3\nname: t\nparams: { a-b: 1, a_b: 2 }\nstages: { a: { run: 'x $RUNYARD_PARAM_A_B' } }\n";
    assert_eq!(codes(params), ["RY0204"]);
    assert_eq!(codes(&with_task("outputs: { a: out, b: ./out/ }")), ["RY0205"]);
    assert_eq!(codes(&with_task("outputs: { a: out, b: out/x, c: out-x }")), ["RY0205"]);
    assert_eq!(
        codes(&with_task(
            "inputs: { a: { from: 'file:x', at: d }, b: { from: 'file:y', at: d/e } }"
        )),
        ["RY0205"]
    );
    for path in ["/abs", "../up", "a/../b", ".", "''", "~/x"] {
        assert_eq!(codes(&with_task(&format!("outputs: {{ a: {path} }}"))), ["RY0111"], "{path}");
    }
}

#[test]
fn image_names_are_fully_qualified_and_override_default_python_env() {
    let image = |stage: &runyard_pipeline::Stage| stage.image.as_ref().map(ToString::to_string);
    let python = Some("docker.io/library/python:3.12".to_owned());
    assert_eq!(image(&task("image: python:3.12")), python);
    let of = |defaults: &str| {
        let text = format!(
            "version: 3\nname: t\ndefaults: {{ {defaults} }}\nstages:\n  a: {{ run: x }}\n  b: {{ run: x, image: python:3.12 }}\n  c: {{ run: x, python: r.txt }}\n"
        );
        let stages = clean(&text).stages;
        stages.iter().map(|one| (one.python.is_some(), image(one))).collect::<Vec<_>>()
    };
    assert_eq!(of("python: r.txt"), [(true, None), (false, python.clone()), (true, None)]);
    let busy = Some("ghcr.io/org/busy:latest".to_owned());
    assert_eq!(of("image: ghcr.io/org/busy"), [(false, busy), (false, python), (true, None)]);
}

#[test]
fn python_environments() {
    let python = |text: &str| task(&format!("python: {text}")).python.expect("an environment");
    assert_eq!(python("env/req.txt").source, PythonSource::Requirements("env/req.txt".into()));
    assert_eq!(python("pyproject.toml").source, PythonSource::Project("pyproject.toml".into()));
    assert_eq!(python("{ project: . }").source, PythonSource::Project("pyproject.toml".into()));
    assert_eq!(python("uv.lock").source, PythonSource::Lock("uv.lock".into()));
    assert_eq!(python("{ venv: /opt/venv }").source, PythonSource::Venv("/opt/venv".into()));
    let full = python("{ requirements: r.txt, version: 3.10, index: https://host/simple }");
    assert_eq!(full.version.as_deref(), Some("3.10"), "not 3.1");
    for (text, code) in [
        ("{ conda: base }", "RY0113"),
        ("Pipfile.lock", "RY0918"),
        ("{ lock: pylock.toml }", "RY0918"),
        ("{ version: 3.11 }", "RY0107"),
        ("{ requirements: a, lock: b }", "RY0112"),
        ("{ requirements: a, version: new }", "RY0110"),
        ("{ requirements: a, index: 'https://u:p@host/x' }", "RY0113"),
        ("{ requirements: a, index: host }", "RY0113"),
        ("../r.txt", "RY0111"),
        ("{ venv: ../v }", "RY0111"),
    ] {
        assert_eq!(codes(&with_task(&format!("python: {text}"))), [code], "{text}");
    }
    let secret =
        refused(&with_task("python: { requirements: a, index: 'https://u:hunter2@host/x' }"));
    assert!(!secret[0].message.contains("hunter2"));
}

#[test]
fn retry_timeout_and_other_task_options_are_parsed() {
    let both = [RetryOn::Error, RetryOn::Failure];
    let short = task("retry: 2").retry;
    assert_eq!((short.max, short.on.into_iter().collect::<Vec<_>>()), (2, both.to_vec()));
    let long = task("retry: { max: 5, on: error, backoff: 30s }").retry;
    assert_eq!((long.max, long.on.len(), long.backoff), (5, 1, DurationMs(30_000)));
    let default = task("").retry;
    assert!(!default.on.contains(&RetryOn::Failure), "failures are not retried unasked");
    let stage = task(
        "timeout: 1h30m\ncache: false\ncode: [a.py, 'src/**']\nargs: hydra\nlost-after: 5m\npriority: high\nnodes: 2\nnetwork: ib0\nresources: { gpu: 2 }\nlaunch: per-gpu\nenv: { A: 1, DEBUG: true, _x: 'a b' }",
    );
    assert_eq!(stage.timeout, Some(DurationMs(5_400_000)));
    assert!(!stage.cache);
    assert_eq!((stage.args, stage.priority, stage.nodes), (Some(Args::Hydra), Priority::High, 2));
    assert_eq!((stage.launch, stage.network.as_deref()), (Launch::PerGpu, Some("ib0")));
    assert_eq!(stage.env["DEBUG"], "true");
    for (lines, code) in [
        ("retry: { on: never }", "RY0113"),
        ("launch: per_gpu", "RY0113"),
        ("image: x@sha256:1", "RY0117"),
        ("image: --privileged", "RY0117"),
        ("image: [a]", "RY0106"),
        ("image: python\npython: requirements.txt", "RY0112"),
        ("checkpoint: /c", "RY0111"),
        ("checkpoint: { path: ../c }", "RY0111"),
        ("checkpoint: { keep: 0 }", "RY0113"),
        ("checkpoint: { signal: KILL }", "RY0113"),
        ("checkpoint: { grace: 2h }", "RY0113"),
        ("checkpoint: c\ninputs: { a: { from: 'file:x', at: c/a } }", "RY0205"),
        ("idle: stop", "RY0112"),
        ("resources: { gpu: 1 }\nidle: 30m", "RY0113"),
        ("resources: { gpu: 1 }\nidle: { after: 29s }", "RY0113"),
        ("resources: { gpu: 1 }\nidle: { below: 5 }", "RY0113"),
        ("resources: { gpu: 1 }\nidle: { below: 0% }", "RY0113"),
        ("lease: 5m", "RY0211"),
        ("exclusive: false\nlease: 5m", "RY0211"),
        ("exclusive: yes", "RY0106"),
        ("exclusive: true\nlease: 49s", "RY0211"),
        ("exclusive: true\nlost-after: 5m", "RY0211"),
        ("exclusive: true\nnodes: 2", "RY0211"),
        ("cache: yes", "RY0106"),
        ("code: ['a[']", "RY0115"),
        ("code: ['../x']", "RY0111"),
        ("env: { RUNYARD_RUN: x }", "RY0113"),
        ("env: { a-b: x }", "RY0109"),
        ("env: { A: [1] }", "RY0106"),
        ("priority: urgent", "RY0113"),
        ("args: [flags]", "RY0106"),
    ] {
        assert_eq!(codes(&with_task(lines)), [code], "{lines}");
    }
    assert_eq!(codes(&with_stages("  a: { needs: [] }\n")), ["RY0107"]);
    assert_eq!(codes(&with_stages("  a: { run: [x, y] }\n")), ["RY0106"]);
}

#[test]
fn checkpoints_have_a_folder_and_sensible_defaults() {
    assert_eq!(task("").checkpoint, None);
    let short = task("checkpoint: ckpt/").checkpoint.expect("written");
    assert_eq!((short.path.as_str(), short.keep, short.signal), ("ckpt", 3, Notice::Usr1));
    assert_eq!((short.grace, short.from), (DurationMs(300_000), Collect::All));
    let plain = task("checkpoint: {}").checkpoint.expect("written");
    assert_eq!(plain, Checkpoint::default());
    let all = "checkpoint: { path: a/b, keep: 5, signal: HUP, grace: 90s, from: first }";
    let all = task(all).checkpoint.expect("written");
    assert_eq!((all.path.as_str(), all.keep, all.signal), ("a/b", 5, Notice::Hup));
    assert_eq!((all.grace, all.from), (DurationMs(90_000), Collect::First));
    let gate = "  a: { run: x }\n  b: { checkpoint: c, gate: { results: a } }\n";
    assert!(codes(&with_stages(gate)).contains(&"RY0112".to_owned()));
}

#[test]
fn term_as_checkpoint_signal_gets_a_warning() {
    let parsed = crate::common::accepted(&with_task("checkpoint: { signal: TERM }"));
    let codes: Vec<String> = parsed.warnings.iter().map(|found| found.code.to_string()).collect();
    assert_eq!(codes, ["RY0525"]);
}

#[test]
fn idle_gpu_policy_is_parsed() {
    assert_eq!(task("").idle, None);
    let word = task("resources: { gpu: 1 }\nidle: stop").idle.expect("written");
    assert_eq!(word, Idle { then: WhenIdle::Stop, ..Idle::default() });
    let all = "resources: { gpu: 1 }\nidle: { after: 30m, below: 2.5%, then: allow }";
    let all = task(all).idle.expect("written");
    assert_eq!((all.after, all.below_permille), (DurationMs(1_800_000), 25));
    assert_eq!(all.then, WhenIdle::Allow);
    // An `idle` setting in `defaults` is not an error for a stage without devices.
    let text = "version: 3\nname: t\ndefaults: { idle: stop }\nstages:\n  a: { run: x }\n  b: { run: x, resources: { gpu: 1 } }\n";
    let stages = clean(text).stages;
    let rule =
        |name| stages.iter().find(|stage| stage.name.as_str() == name).expect("a stage").idle;
    assert_eq!((rule("a"), rule("b")), (None, Some(word)));
}

#[test]
fn exclusive_stages_have_a_lease_and_are_uncached_by_default() {
    let plain = task("");
    assert_eq!((plain.lease, plain.cache), (None, true));
    assert_eq!(task("exclusive: false").lease, None);
    let own = task("exclusive: true");
    assert_eq!((own.lease, own.cache), (Some(DurationMs(300_000)), false));
    let all = task("exclusive: true\nlease: 50s\ncache: true\nnodes: 1");
    assert_eq!((all.lease, all.cache), (Some(DurationMs(50_000)), true));
    // An exclusive stage does not inherit `cache` or `lost-after` from `defaults`.
    let text = "version: 3\nname: t\ndefaults: { cache: true, lost-after: 10m }\nstages:\n  a: { run: x, exclusive: true }\n";
    let stage = clean(text).stages.remove(0);
    assert_eq!((stage.cache, stage.lost_after), (false, None));
    let gate = "  a: { run: x }\n  b: { exclusive: true, gate: { results: a } }\n";
    assert!(codes(&with_stages(gate)).contains(&"RY0112".to_owned()), "a gate runs nowhere");
}

#[test]
fn secrets_are_declared_at_top_level_and_granted_per_stage() {
    let file = |top: &str, stage: &str| {
        format!("version: 3\nname: t\nsecrets: {top}\nstages:\n  a: {{ run: x, {stage} }}\n")
    };
    let pipeline = clean(&file("[HF_TOKEN, KEY]", "secrets: [KEY, HF_TOKEN]"));
    let given = pipeline.stages[0].secrets.iter().map(SecretName::as_str);
    assert_eq!(given.collect::<Vec<_>>(), ["HF_TOKEN", "KEY"]);
    assert!(task("").secrets.is_empty(), "who names none gets none");
    let unknown = refused(&file("[HF_TOKEN]", "secrets: [HF_TOKNE, HF_TOKEN]"));
    assert_eq!(unknown[0].help.as_deref(), Some("did you mean `HF_TOKEN`?"));
    assert_eq!((unknown[0].labels[0].line, unknown[0].labels[0].column), (5, 26));
    for (top, stage, code) in [
        ("[A]", "secrets: [B, A]", "RY0210"),
        ("A", "secrets: A, env: { A: x }", "RY0204"),
        ("[A, A]", "secrets: A", "RY0104"),
        ("[A, 'B=hunter22']", "secrets: A", "RY0109"),
        ("[A, RUNYARD_RUN]", "secrets: A", "RY0109"),
        ("{ A: hunter22 }", "cache: true", "RY0106"),
    ] {
        let found = refused(&file(top, stage));
        assert_eq!(codes(&file(top, stage)), [code], "{top} {stage}");
        assert!(!found[0].message.contains("hunter22"), "{}", found[0].message);
    }
    let idle = accepted(&file("[A]", "cache: true")).warnings;
    assert_eq!(idle.iter().map(|d| d.code.to_string()).collect::<Vec<_>>(), ["RY0506"]);
    let deploy = "version: 3\nname: t\nsecrets: A\nstages:\n  a: { run: x, secrets: A }\n  s: { secrets: A, deploy: { name: d, model: d@champion, run: x } }\n";
    let serving = &clean(deploy).stages[1];
    assert_eq!(serving.secrets.iter().map(SecretName::as_str).collect::<Vec<_>>(), ["A"]);

    // The coordinator knows which secrets the project lacks; the diagnostic points into the file.
    let missing = [SecretName::new("KEY").expect("a name")].into();
    let source = file("[HF_TOKEN, KEY]", "secrets: [KEY, HF_TOKEN]");
    let found = runyard_pipeline::missing_secrets("runyard.yaml", &source, &missing);
    let [one] = found.as_slice() else { panic!("{found:#?}") };
    assert_eq!((one.labels[0].line, one.labels[0].column), (3, 21));
    assert!(one.render(&source).contains("runyard secrets set KEY"));
}

#[test]
fn matrices_expand_by_sorted_axes() {
    let stage = task(
        "matrix: { axes: { suite: [clean, ood], seed: [0, 1] }, exclude: [{ suite: ood, seed: 0 }], fail-fast: true, max-parallel: 4 }",
    );
    let labels: Vec<_> =
        expand_matrix(&stage).expect("points").into_iter().map(|p| p.label).collect();
    assert_eq!(labels, ["seed=0,suite=clean", "seed=1,suite=clean", "seed=1,suite=ood"]);
    let matrix = stage.matrix.expect("a matrix");
    assert_eq!((matrix.fail_fast, matrix.max_parallel), (true, Some(4)));
    for (text, code) in [
        ("{ seed: [0, 1] }", "RY0107"),
        ("{ axes: {} }", "RY0113"),
        ("{ axes: { a: [] } }", "RY0113"),
        ("{ axes: { a: 1 } }", "RY0106"),
        ("{ axes: { a: [1, '1'] } }", "RY0113"),
        ("{ axes: { a: [1] }, exclude: [{ b: 1 }] }", "RY0113"),
        ("{ axes: { a: [1] }, exclude: [{ a: 2 }] }", "RY0113"),
        ("{ axes: { a: [1] }, exclude: [{ a: 1 }] }", "RY0113"),
        ("{ axes: { a: [1] }, exclude: [{}] }", "RY0113"),
        ("{ axes: { a: [1] }, max-parallel: 0 }", "RY0113"),
    ] {
        let found = codes(&with_task(&format!("matrix: {text}")));
        assert_eq!(found[0], code, "{text}");
    }
}

#[test]
fn defaults_fill_what_a_stage_leaves_out() {
    let source = "version: 3\nname: t\ndefaults: { timeout: 1h, env: { A: '1', B: '1' }, resources: { gpu: 1 }, retry: 0, python: r.txt }\nstages:\n  a: { run: x, env: { B: '2' }, timeout: 2h }\n  b: { run: x, resources: { cpu: 2 } }\n  s: { deploy: { name: d, model: m@c, run: y } }\n  e: { run: x, results: r }\n  g: { gate: { results: e, checks: { a: { metric: m, min: 1 } } } }\n";
    let pipeline = clean(source);
    let stage = |name: &str| pipeline.stage(name).expect("a stage");
    assert_eq!((stage("a").env["A"].as_str(), stage("a").env["B"].as_str()), ("1", "2"));
    assert_eq!(stage("a").timeout, Some(DurationMs(7_200_000)));
    assert_eq!(stage("b").timeout, Some(DurationMs(3_600_000)));
    assert_eq!(stage("b").resources.gpu.count, 0, "resources replace, they are not merged");
    assert_eq!(
        (stage("a").resources.cpu, stage("b").resources.cpu),
        (CpuMilli(1_000), CpuMilli(2_000))
    );
    let server = &stage("s").resources;
    assert_eq!((server.gpu.count, server.cpu), (1, CpuMilli(100)), "a server mostly waits");
    let told = clean(&source.replace("resources: { gpu: 1 }", "resources: { cpu: 1 }"));
    assert_eq!(told.stage("s").expect("a stage").resources.cpu, CpuMilli(1_000));
    assert_eq!(stage("b").retry.max, 0);
    assert_eq!(stage("s").timeout, None, "a server has no end");
    assert!(stage("s").python.is_some() && stage("g").python.is_none());
    let refused = source.replace("retry: 0", "run: x");
    assert_eq!(codes(&refused), ["RY0105"]);
}

#[test]
fn parameters_accept_short_and_long_declarations() {
    let file = |params: &str| {
        format!(
            "version: 3\nname: t\nparams: {{ p: {params} }}\nstages: {{ a: {{ run: x, args: flags }} }}\n"
        )
    };
    let default = |params: &str| clean(&file(params)).params[&name("p")].default.clone();
    assert_eq!(default("10"), Some(ParamValue::Int(10)));
    assert_eq!(default("1e-5"), Some(ParamValue::Float(1e-5)));
    assert_eq!(default("true"), Some(ParamValue::Bool(true)));
    assert_eq!(default("yes"), Some(ParamValue::String("yes".into())));
    assert_eq!(default("{ type: float, default: '1e-5' }"), Some(ParamValue::Float(1e-5)));
    assert_eq!(default("{ type: float, default: 1 }"), Some(ParamValue::Float(1.0)));
    assert_eq!(default("{ type: string, default: 010 }"), Some(ParamValue::String("010".into())));
    assert_eq!(default("{ type: int }"), None);
    for (params, code) in [
        ("{ type: int, default: 1.5 }", "RY0306"),
        ("{ type: float, default: .inf }", "RY0306"),
        ("{ type: int, default: 5, max: 4 }", "RY0306"),
        ("{ type: int, min: 5, max: 4 }", "RY0306"),
        ("{ type: string, min: 5 }", "RY0306"),
        ("{ type: string, default: a, choices: [b, c] }", "RY0306"),
        ("{ type: string, choices: [] }", "RY0306"),
        ("{ help: x }", "RY0107"),
        ("{ type: double }", "RY0113"),
        ("[1]", "RY0106"),
    ] {
        assert_eq!(codes(&file(params)), [code], "{params}");
    }
}

#[test]
fn expressions_in_the_file_are_checked_for_names_types_and_needs() {
    let pipeline = clean(&with_stages(
        "  b: { run: x, if: 'a.metrics[\"acc\"] > 0.5 && git.branch == \"main\"' }\n  a: { run: x }\n",
    ));
    assert_eq!(pipeline.stages[1].needs[0].as_str(), "a", "a condition implies a need");
    for (lines, code) in [
        ("if: git.brunch == 'x'", "RY0302"),
        ("if: params.lr > 1", "RY0302"),
        ("if: matrix.seed == '1'", "RY0302"),
        ("if: b.metrics.x > 1", "RY0201"),
        ("if: 1 + 1", "RY0303"),
        ("if: git.branch > 1", "RY0303"),
        ("if: git.branch = 1", "RY0301"),
        ("if: ${{ success() }}", "RY0304"),
        ("env: { A: '${{ matrix.seed }}' }", "RY0302"),
        ("env: { A: '${{ [1] }}' }", "RY0303"),
        ("env: { A: '${{ 1' }", "RY0301"),
    ] {
        assert_eq!(codes(&with_task(lines)), [code], "{lines}");
    }
    for (lines, help) in
        [("if: 1 + 1", "… > 0"), ("if: git.branch", "!= \"\""), ("if: git.branch > 1", "string(…)")]
    {
        let found = refused(&with_task(lines));
        let told = found[0].help.clone().unwrap_or_default();
        assert!(told.contains(help), "{lines}: {told}");
    }
    clean(&with_task("matrix: { axes: { seed: [1] } }\nenv: { A: 's${{ matrix.seed }}' }"));
    let place = only(&with_task("if: 1 > 0 && git.brunch == 'x'"));
    assert!(place.starts_with("6:18 "), "the place is inside the expression: {place}");
}

#[test]
fn warnings_do_not_reject_the_pipeline() {
    let warned = |source: &str| {
        let found = accepted(source).warnings;
        found.iter().map(|d| d.code.to_string()).collect::<Vec<_>>()
    };
    let file = |run: &str| {
        format!("version: 3\nname: t\nparams: {{ lr: 1 }}\nstages: {{ a: {{ run: '{run}' }} }}\n")
    };
    assert_eq!(warned(&file("x")), ["RY0501"]);
    assert_eq!(warned(&file("x --lr ${RUNYARD_PARAM_LR}")), [""; 0]);
    assert_eq!(warned(&file("x $RUNYARD_PARAM_LR ${RUNYARD_PARAM_L:-1}")), ["RY0503"]);
    let misspelled = file("x ${RUNYARD_PARAM_LR:-1} ${RUNYARD_PARAM_L}");
    assert_eq!(codes(&misspelled), ["RY0503"]);
    assert_eq!(warned(&format!("ignore-warnings: [RY0503]\n{misspelled}")), [""; 0]);
    assert_eq!(warned(&with_task("").replace("run: x", "run: torchrun t.py")), ["RY0502"]);
    assert_eq!(task("launch: torchrun").launch, Launch::Torchrun);
    let twice = with_task("launch: torchrun").replace("run: x", "run: torchrun t.py");
    assert_eq!(codes(&twice), ["RY0502"]);
    assert_eq!(
        codes(
            &with_task("inputs: { data: 'file:d' }")
                .replace("run: x", "run: x $RUNYARD_INPUT_DATE")
        ),
        ["RY0503"]
    );
}
