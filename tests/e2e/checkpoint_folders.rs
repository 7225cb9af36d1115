//! Tests resuming from checkpoints that are written in place, with a stand-in for the write
//! patterns of Hugging Face Trainer, Lightning, Accelerate and `torch.save`.

use std::time::Duration;

use runyard_harness::{Cluster, StageBarrier, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// The first attempt saves steps 1 and 2, waits for the test, and dies while it saves step 3. The
/// second prints what it finds and completes step 3. The third prints what it finds.
///
/// A snapshot may be taken between a save and the removal of the previous one. What it finds would
/// then vary, so it removes the previous save before it closes the last file.
const TRAIN: &str = r#"import os, shutil, sys, time
kind, rank = sys.argv[1], int(os.environ.get("NODE_RANK", 0))
attempt = int(os.environ["RUNYARD_ATTEMPT"].rsplit(".", 1)[1])
hold = os.path.abspath("hold/go")
os.chdir(os.environ["RUNYARD_CHECKPOINT_DIR"])

def write(path, step, dies=False, rotate=lambda: None):
    os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
    with open(path, "w") as file:
        file.write(str(step))
        file.flush()
        time.sleep(0.1)
        if dies:
            os._exit(1)
        rotate()
        time.sleep(0.3)
        file.write(" ")

def relink(step):
    for old in [f"version_0/epoch={step - 1}.ckpt", "version_0/last.ckpt"]:
        if os.path.lexists(old):
            os.remove(old)
    os.symlink(f"epoch={step}.ckpt", "version_0/last.ckpt")

def save(step, dies=False):
    print(f"step {step} begins at {int(time.time() * 1000)}", flush=True)
    if kind == "trainer" and rank > 0:
        write(f"checkpoint-{step}/rng_state_1.pth", step)
    elif kind == "trainer":
        write(f"checkpoint-{step}/model.safetensors", step)
        write(f"checkpoint-{step}/training_args.bin", step, dies)
        rotate = lambda: shutil.rmtree(f"checkpoint-{step - 1}", ignore_errors=True)
        write(f"checkpoint-{step}/trainer_state.json", step, rotate=rotate)
    elif kind == "lightning" and rank == 0:
        write(f"version_0/epoch={step}.ckpt", step, dies, lambda: relink(step))
    elif kind == "accelerate":
        write("state/model.safetensors", step)
        write("state/optimizer.bin", step, dies)
        write("state/random_states_0.pkl", step)
    elif kind == "torch":
        write("last.pt", step, dies)

if attempt == 1:
    os.makedirs("runs")
    log = open("runs/events.out.tfevents.1", "w")
    for step in (1, 2):
        save(step)
        print("loss", file=log, flush=True)
        time.sleep(2)
    while not os.path.exists(hold):
        time.sleep(0.1)
    if rank > 0:
        time.sleep(600)
    save(3, dies=True)
paths = [os.path.join(at, name)[2:] for at, _, names in os.walk(".") for name in names]
show = lambda path: f"{path}->{os.readlink(path)}" if os.path.islink(path) else f"{path}={open(path).read().strip()}"
assert all(os.path.getmtime(path) < time.time() - 1 for path in paths if attempt == 2)
print("finds", *[show(path) for path in sorted(paths) if not path.startswith("runs/")], flush=True)
if attempt == 2 and os.environ.get("AGAIN"):
    save(3)
    time.sleep(3)
    sys.exit(1)
"#;

/// Writes a project with one stage for each of `stages`: its name, pattern and further keys.
fn submit(cluster: &Cluster, stages: &[(&str, &str, &str)]) -> (String, StageBarrier) {
    let (folder, hold) = (cluster.folder("train"), cluster.hold());
    let mut pipeline = "version: 3\nname: train\nstages:\n".to_owned();
    for (name, kind, more) in stages {
        pipeline += &format!(
            "  {name}:\n    run: python3 -S train.py {kind}\n    checkpoint: out/\n    \
             resources: {{ cpu: 0.1 }}\n    outputs: {{ model: out }}\n    \
             retry: {{ max: 2, on: failure, backoff: 100ms }}\n    \
             inputs: {{ hold: {{ from: \"mount:HOLD\", at: hold }} }}\n    {more}\n"
        );
    }
    write_files(&folder, &[("runyard.yaml", &hold.named_in(&pipeline)), ("train.py", TRAIN)]);
    (cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned(), hold)
}

fn task<'a>(run: &'a Value, name: &str) -> &'a Value {
    let stages = run["stages"].as_array().expect("stages");
    &stages.iter().find(|stage| stage["name"] == name).expect("a stage")["tasks"][0]
}

#[test]
fn stages_resume_from_checkpoints_written_in_place() {
    let cluster = Cluster::builder(BINARY).start();
    let stages = [
        ("trainer", "trainer", "env: { AGAIN: 1 }"),
        ("shared", "trainer", "nodes: 2"),
        ("unshared", "lightning", "nodes: 2"),
        ("lightning", "lightning", ""),
        ("accelerate", "accelerate", ""),
        ("torch", "torch", ""),
    ];
    // The agent's `tracker` tests cover the patterns of the last three.
    let stages = &stages[..runyard_testkit::case_count(3, 6).min(6) as usize];
    let (run, hold) = submit(&cluster, stages);
    let log = |stage: &str| {
        let target = format!("{run}/{stage}");
        cluster.cli(cluster.root(), &["logs", &target, "--no-follow"]).stdout
    };
    let second_save_ms = |stage: &str| {
        log(stage).split_once("step 2 begins at ")?.1.lines().next()?.parse::<u64>().ok()
    };
    wait_for("every stage to save step 2", OVER, || {
        let now = cluster.run(&run)?;
        let has_saved = |name: &str| {
            let attempt = &task(&now, name)["attempts"][0];
            let step = attempt["saved"]["step"].as_str().unwrap_or_default();
            match name {
                // These reuse their names.
                "accelerate" | "torch" => {
                    let saved_ms = attempt["saved"]["saved_ms"].as_u64();
                    saved_ms.zip(second_save_ms(name)).is_some_and(|(saved, began)| saved > began)
                }
                _ => step == "checkpoint-2" || step == "epoch=2.ckpt",
            }
        };
        stages.iter().all(|(name, ..)| has_saved(name)).then_some(()).ok_or(now.to_string())
    });

    hold.release();
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    let trainer = |step: u32, more: &str| {
        let file = |name: &str| format!("checkpoint-{step}/{name}={step}");
        let (state, args) = (file("trainer_state.json"), file("training_args.bin"));
        format!("{}{more} {state} {args}", file("model.safetensors"))
    };
    let lightning = "version_0/epoch=2.ckpt=2 version_0/last.ckpt->epoch=2.ckpt";
    let accelerate = "state/model.safetensors=2 state/optimizer.bin=2 state/random_states_0.pkl=2";
    for (stage, found, workers) in [
        ("trainer", trainer(3, "").as_str(), 1),
        ("lightning", lightning, 1),
        ("accelerate", accelerate, 1),
        ("torch", "last.pt=2", 1),
        ("shared", trainer(2, " checkpoint-2/rng_state_1.pth=2").as_str(), 2),
        ("unshared", lightning, 2),
    ] {
        if stages.iter().all(|(name, ..)| *name != stage) {
            continue;
        }
        let log = log(stage);
        assert_eq!(log.matches(&format!("finds {found}\n")).count(), workers, "{stage}: {log}");
    }
}

#[test]
fn drain_lets_a_stage_without_a_handler_complete_its_save() {
    let cluster = Cluster::builder(BINARY).start();
    let folder = cluster.folder("slow");
    let script = "if [ -e out/last.pt ]; then cat out/last.pt; exit; fi\n\
                  { echo first; echo begun >&2; sleep 4; echo second; } > out/last.pt\n\
                  sleep 600\n";
    let pipeline =
        "version: 3\nname: slow\nstages:\n  train: { run: sh train.sh, checkpoint: out }\n";
    write_files(&folder, &[("runyard.yaml", pipeline), ("train.sh", script)]);
    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let log = || cluster.cli(cluster.root(), &["logs", &run, "--no-follow"]).stdout;
    wait_for("the save to begin", OVER, || log().contains("begun").then_some(()).ok_or_else(log));
    let now = cluster.run(&run).expect("it runs");
    let node = task(&now, "train")["attempts"][0]["workers"][0]["node"].as_str().expect("a node");
    cluster.cli(cluster.root(), &["nodes", "drain", node]).exits(0);
    // The grace period is five minutes.
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    assert_eq!(log(), "first\nsecond\n");
}

/// Prints what it finds, and saves the next step unless that is the third.
const SHARDED: &str = r#"cd checkpoints
echo "rank $NODE_RANK finds" $(cat step-*/* 2>/dev/null) .
step=$(( $(ls | wc -l) + 1 ))
[ $step = 3 ] && exit
mkdir tmp-save; echo "shard-$step-$NODE_RANK" > "tmp-save/shard-$NODE_RANK.pt"
[ "$NODE_RANK" = 0 ] && echo "model-$step" > tmp-save/model.pt
mv tmp-save "step-$step"
sleep 600
"#;

#[test]
fn nodes_restore_only_their_own_shards_until_the_gang_is_resized() {
    let cluster = Cluster::builder(BINARY).start();
    let folder = cluster.folder("sharded");
    let submit = |nodes: u32, flags: &[&str]| {
        let pipeline = format!(
            "version: 3\nname: sharded\nstages:\n  train:\n    run: sh train.sh\n    \
             nodes: {nodes}\n    checkpoint: {{ own-shards: 'shard-*' }}\n"
        );
        write_files(&folder, &[("runyard.yaml", &pipeline), ("train.sh", SHARDED)]);
        cluster.cli(&folder, &[&["run", "-d"], flags].concat()).exits(0).stdout.trim().to_owned()
    };
    let cancel_after = |run: &str, step: &str| {
        wait_for(step, OVER, || {
            let now = cluster.run(run)?;
            let has_saved = task(&now, "train")["attempts"][0]["saved"]["step"] == step;
            has_saved.then_some(()).ok_or(now.to_string())
        });
        cluster.cli(&folder, &["cancel", run]).exits(0);
        cluster.wait_over(run, OVER);
    };
    let assert_logged = |run: &str, line: &str| {
        wait_for(line, OVER, || {
            let log = cluster.cli(&folder, &["logs", run, "--no-follow"]).stdout;
            log.contains(line).then_some(()).ok_or(log)
        });
    };

    let first = submit(2, &[]);
    cancel_after(&first, "step-1");
    let second = submit(2, &["--resume-from", &first]);
    cancel_after(&second, "step-2");
    assert_logged(&second, "rank 0 finds model-1 shard-1-0 .");
    assert_logged(&second, "rank 1 finds model-1 shard-1-1 .");

    let resized = submit(1, &["--resume-from", &second]);
    assert_logged(&resized, "finds model-1 shard-1-0 shard-1-1 model-2 shard-2-0 shard-2-1 .");
}
