//! Tests the keys for distributed training: `launch` and `hang-after`.

use runyard_pipeline::{Hang, WhenHung};
use runyard_types::{DurationMs, Launch};

use crate::common::{clean, codes, deploy, task, with_task};

#[test]
fn launcher_in_the_command_is_refused_only_with_launch() {
    for (word, launch, program) in [
        ("accelerate", Launch::Accelerate, "accelerate launch"),
        ("deepspeed", Launch::Deepspeed, "deepspeed"),
        ("mpi", Launch::Mpi, "mpirun"),
    ] {
        let key = format!("launch: {word}");
        assert_eq!(task(&key).launch, launch);
        let file = |keys| with_task(keys).replace("run: x", &format!("run: {program} t.py"));
        assert_eq!(codes(&file(&key)), ["RY0502"]);
        clean(&file(""));
    }
}

#[test]
fn hang_after_is_a_duration_or_a_map_on_a_task() {
    assert_eq!(task("nodes: 2").hang, None);
    assert_eq!(
        task("hang-after: 1m").hang,
        Some(Hang { after: DurationMs(60_000), then: WhenHung::Warn })
    );
    assert_eq!(
        task("hang-after: { then: retry }").hang,
        Some(Hang { then: WhenHung::Retry, ..Hang::default() })
    );
    for (value, code) in [("1s", "RY0113"), ("never", "RY0110"), ("{ then: stop }", "RY0113")] {
        assert_eq!(codes(&with_task(&format!("hang-after: {value}"))), [code], "{value}");
    }
    assert_eq!(codes(&deploy("").replace("s: {", "s: { hang-after: 1m,")), ["RY0112"]);
}

#[test]
fn per_gpu_is_accepted_without_gpus_like_the_other_launchers() {
    let stage = task("nodes: 2\nlaunch: per-gpu");
    assert_eq!(stage.launch, Launch::PerGpu);
}
