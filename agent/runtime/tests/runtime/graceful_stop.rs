//! Tests which processes are asked to stop, and how much grace time they get.

use std::time::Duration;

use crate::common::{LONG, Yard, await_output, ended, heard, text, until};
use runyard_runtime::{ExitReason, IsolationMode, WorkerSpec};

/// A training script that saves its state on SIGTERM.
const TRAINING: &str = "
import os, signal, sys, time

def save(*_):
    time.sleep(1)  # saving takes real time
    print('saved', flush=True)
    sys.exit()

signal.signal(signal.SIGTERM, save)
os.write(1, b'ready\\n')  # the handler's print must not interrupt another
while True:
    time.sleep(60)
";

#[test]
fn child_of_shell_gets_grace_period_and_stop_ends_when_it_exits() {
    let yard = Yard::new();
    std::fs::write(yard.path().join("train.py"), TRAINING).expect("written");
    for isolation in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        // SIGTERM ends the shell immediately.
        let spec = yard.script("python3 train.py; echo went on");
        let worker = yard.start(&WorkerSpec { isolation, ..spec });
        await_output(&worker, "ready\n");
        heard(|| worker.stop(LONG * 10));
        let status = ended(&worker);
        assert_eq!(text(&worker), "ready\nsaved\n", "{isolation:?}");
        assert_eq!(
            (status.signal, status.reason),
            (Some(15), ExitReason::Stopped),
            "{isolation:?}"
        );
    }
}

#[test]
fn second_stop_shortens_grace_period_after_shell_exits() {
    let yard = Yard::new();
    let deaf = "sh -c 'trap \"\" TERM; echo ready; while :; do sleep 0.05; done'; echo went on";
    for isolation in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let worker = yard.start(&WorkerSpec { isolation, ..yard.script(deaf) });
        await_output(&worker, "ready\n");
        heard(|| worker.stop(LONG * 10));
        until("the shell to end", || heard(|| worker.ping()).ended);
        heard(|| worker.stop(Duration::ZERO));
        assert_eq!(ended(&worker).reason, ExitReason::Stopped, "{isolation:?}");
        assert_eq!(text(&worker), "ready\n", "{isolation:?}");
    }
}
