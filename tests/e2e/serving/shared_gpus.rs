//! Models and trainings that take turns on one GPU.

use std::time::{Duration, Instant};

use runyard_harness::{scaled_timeout, wait_for};

use super::fixture::{Shop, TIMEOUT, predict, predict_at};

const TRAINING: &str = r#"version: 3
name: train
stages:
  train:
    resources: { gpu: 1, cpu: 0.1 }
    checkpoint: ckpt
    run: |
      mkdir -p ckpt
      trap 'echo x >> ckpt/starts; exit 3' USR1
      echo "ready after $(cat ckpt/starts 2>/dev/null | wc -l) saves"
      while :; do sleep 0.1; done
"#;

fn wait_for_training(shop: &Shop, saves: u32) {
    wait_for("the training", TIMEOUT, || {
        let log = shop.cli(&["logs", "--no-follow", "train-1/train"]).stdout;
        log.contains(&format!("ready after {saves} saves")).then_some(()).ok_or(log)
    });
}

#[test]
fn model_with_priority_takes_its_gpu_back_from_a_training_again_and_again() {
    let replicas = "replicas: { min: 0, max: 1, target-concurrency: 4, scale-down-after: 1s }";
    let shop = Shop::with_gpus(1, &[replicas]);
    let file = fs_err::read_to_string(shop.folder.join("runyard.yaml")).expect("the pipeline");
    shop.write(&[
        ("runyard.yaml", &format!("{file}    priority: high\n")),
        ("train.yaml", TRAINING),
    ]);
    shop.deploy("one");
    shop.cli(&["run", "--detach", "-f", "train.yaml"]).exits(0);

    // The second request finds the training protected.
    for saves in 0..2 {
        wait_for_training(&shop, saves);
        assert_eq!(predict(shop.gateway(), "", &[]).0, 200);
    }
    wait_for_training(&shop, 2);
    shop.cli(&["cancel", "train-1"]).exits(0);
    shop.stop();
}

#[test]
#[ignore = "long: several turns of ten seconds"]
fn two_busy_models_on_one_gpu_fail_no_request() {
    let shop = Shop::with_gpus(1, &["replicas: { min: 0, max: 1, target-concurrency: 4 }"]);
    let file = fs_err::read_to_string(shop.folder.join("runyard.yaml")).expect("the pipeline");
    shop.write(&[("other.yaml", &file.replace("name: shop", "name: other"))]);
    shop.deploy("one");
    shop.cli(&["run", "--wait", "-f", "other.yaml"]).exits(0);

    let (gateway, start) = (shop.gateway(), Instant::now());
    std::thread::scope(|scope| {
        for name in ["shop", "shop", "other", "other"] {
            scope.spawn(move || {
                while start.elapsed() < Duration::from_secs(45) {
                    let (status, body) = predict_at(gateway, name, "sleep=0.3", &[]);
                    assert!(
                        status == 200 && start.elapsed() < scaled_timeout(TIMEOUT),
                        "{name}: {status} {body}"
                    );
                }
            });
        }
    });
    let starts = shop.cli(&["events", "shop"]).stdout.matches("from 0 to 1").count();
    assert!((1..=5).contains(&starts), "{starts} starts");
    shop.stop();
}
