//! Tests that a stage which the host's shutdown stops has not succeeded.

use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_runtime::{ExitReason, IsolationMode, WorkerDir, WorkerSpec};

use crate::common::{Gate, Yard, await_output, ended, heard, until};

const MODES: [IsolationMode; 3] = [IsolationMode::Auto, IsolationMode::User, IsolationMode::None];

/// Starts a stage that exits with status 0 on SIGTERM. Returns the PIDs of its shim and its shell too.
fn start_training(yard: &Yard, isolation: IsolationMode, grace_ms: u64) -> (WorkerDir, Pid, Pid) {
    let spec = yard.script("trap 'exit 0' TERM; echo ready; while :; do sleep 0.02; done");
    let worker = yard.start(&WorkerSpec { isolation, grace_ms, ..spec });
    await_output(&worker, "ready\n");

    let shim = worker.shim_pid().expect("readable").expect("a shim").cast_signed();
    let stage = worker.stage_processes(&[]).expect("listed")[0].pid;
    (worker, Pid::from_raw(shim), Pid::from_raw(stage))
}

#[test]
fn shutdown_is_recorded_if_it_reaches_the_shim_first() {
    let yard = Yard::new();
    for isolation in MODES {
        let (worker, shim, stage) = start_training(&yard, isolation, 3_600_000);
        kill(shim, Signal::SIGTERM).expect("sent");
        kill(stage, Signal::SIGTERM).expect("sent");

        let status = ended(&worker);
        assert_eq!((status.code, status.reason), (Some(0), ExitReason::HostShutdown));
    }
}

#[test]
fn shutdown_is_recorded_if_it_reaches_the_shim_after_the_stage_has_ended() {
    for (isolation, is_slurm) in MODES.into_iter().flat_map(|mode| [(mode, false), (mode, true)]) {
        until("a shutdown that is recorded", || {
            let yard = Yard::new();
            let (worker, shim, stage) = start_training(&yard, isolation, 500);
            // Slurm first continues every process, whereas systemd first stops the agent.
            if is_slurm {
                kill(shim, Signal::SIGCONT).expect("sent");
            } else {
                drop(yard.launcher);
            }

            let begun = Instant::now();
            kill(stage, Signal::SIGTERM).expect("sent");
            until("the stage to be reaped", || kill(stage, None).is_err());
            // The gap between the signals is the input. A busy machine can make it too long.
            std::thread::sleep(Duration::from_millis(50));
            if begun.elapsed() < Duration::from_millis(500) {
                let _ = kill(shim, Signal::SIGTERM);
            }

            let status = ended(&worker);
            assert_eq!(status.code, Some(0));
            status.reason == ExitReason::HostShutdown
        });
    }
}

#[test]
fn sigterm_to_the_shim_alone_kills_the_stage_after_its_grace_period() {
    let yard = Yard::new();
    let (worker, shim, _) = start_training(&yard, IsolationMode::Auto, 50);
    kill(shim, Signal::SIGTERM).expect("sent");

    let status = ended(&worker);
    assert_eq!((status.signal, status.reason), (Some(9), ExitReason::HostShutdown));
}

#[test]
fn neither_a_stopped_agent_nor_sigterm_from_the_stage_is_a_shutdown() {
    for isolation in MODES {
        let yard = Yard::new();
        let gate = Gate::new(&yard);
        let spec = yard.script(&format!("kill $PPID; echo sent; {}", gate.wait()));
        let worker = yard.start(&WorkerSpec { isolation, ..spec });
        await_output(&worker, "sent\n");
        heard(|| worker.ping());

        drop(yard.launcher);
        gate.open();
        assert!(ended(&worker).success(), "{isolation:?}");
    }
}
