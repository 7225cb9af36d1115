//! A zygote's death costs no worker, whenever it comes.

mod common;

use common::{Yard, ended, kill9, until};
use runyard_runtime::WorkerDir;

#[test]
fn a_dead_zygote_is_replaced() {
    let yard = Yard::new();
    kill9(yard.launcher.zygote_pid().expect("a zygote"));
    assert_eq!(yard.run(&yard.script("exit 2")).1.code, Some(2));
    let worker = yard.start(&yard.script("sleep 0.2; exit 3"));
    kill9(yard.launcher.zygote_pid().expect("a zygote"));
    assert_eq!(ended(&worker).code, Some(3), "a shim died with its zygote");
}

#[test]
fn a_zygote_that_dies_with_the_request_in_its_hands_is_replaced() {
    let round = || {
        let yard = Yard::new();
        let worker = WorkerDir::create(yard.path(), &yard.script("exit 2")).expect("a worker");
        let zygote = yard.launcher.zygote_pid().expect("a zygote");
        until("it to wait for a request", || {
            let stat = std::fs::read_to_string(format!("/proc/{zygote}/stat"));
            stat.expect("it lives").contains("(runyard-zygote) S")
        });
        kill9(zygote);
        yard.launcher.launch(worker.path(), &[]).expect("launched");
        assert_eq!(ended(&worker).code, Some(2));
    };
    // The request must be there before the killed zygote runs again: rare where a core is free, so rounds take them from each other.
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..100).for_each(|_| round()));
        }
    });
}
