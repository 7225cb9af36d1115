//! The pipelines that simulated users submit.

/// Pipelines that cover chains, gangs, matrices, retries, exclusive stages, promoting gates, seeds,
/// and priority classes with preemption. The command `true` usually finishes almost immediately, while
/// `work` may run for a long time.
pub(crate) const ALL: [&str; 10] = [
    r"
version: 1
name: chain
stages:
  prepare: { run: 'true' }
  train: { run: work, needs: prepare, resources: { gpu: 1 } }
  report: { run: work, needs: train }
  alarm: { run: 'true', needs: train, if: failure() }
",
    r"
version: 1
name: stubborn
stages:
  train: { run: work, resources: { gpu: 2 }, retry: { max: 3, on: [error, failure], backoff: 1s } }
",
    r"
version: 1
name: gang
stages:
  train: { run: work, nodes: 2, resources: { gpu: 2 }, retry: { max: 2, on: [error, failure] } }
  small: { run: work, nodes: 3, needs: train }
",
    r"
version: 1
name: grid
stages:
  sweep: { run: work, resources: { gpu: 1 }, matrix: { axes: { seed: [0, 1, 2, 3, 4, 5] }, fail-fast: true } }
  pick: { run: work, needs: sweep }
",
    r"
version: 1
name: many
stages:
  sweep: { run: 'true', resources: { cpu: 2 }, retry: { max: 2, on: [error] }, matrix: { axes: { seed: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15] } } }
",
    r"
version: 1
name: release
stages:
  migrate: { run: work, exclusive: true, lease: 50s, retry: { max: 5, on: [error, failure] } }
  publish: { run: work, exclusive: true, lease: 3m, resources: { gpu: 1 } }
  train: { run: work, checkpoint: { keep: 2 }, retry: { max: 5, on: [error, failure] } }
  gang: { run: work, nodes: 2, checkpoint: ckpt }
",
    r"
version: 1
name: digits
stages:
  train: { run: work, resources: { gpu: 1 }, outputs: { model: { path: out, type: model } } }
  eval: { evaluates: { model: train.model }, run: work, results: rows.csv }
  gate:
    gate:
      results: eval
      against: { model: digits@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.85, margin: 2pt } }
      promote: { model: train.model, to: digits@champion }
",
    r"
version: 1
name: digits
stages:
  train: { run: work, seeds: 2, resources: { gpu: 1 }, outputs: { model: { path: out, type: model } } }
  eval: { evaluates: { model: train.model }, run: 'true', results: rows.csv }
  gate:
    gate:
      results: eval
      against: { model: digits@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.85, margin: 2pt } }
      promote: { model: train.model, to: digits@champion }
",
    r"
version: 1
name: nightly
defaults: { priority: low }
stages:
  explore: { run: work, checkpoint: ckpt, resources: { gpu: 2 }, matrix: { axes: { seed: [0, 1, 2, 3] } } }
  gang: { run: work, nodes: 2, resources: { cpu: 3 } }
",
    r"
version: 1
name: hotfix
stages:
  train: { run: work, priority: high, resources: { gpu: 2 }, tolerations: [dedicated=releases] }
  check: { run: work, priority: high, nodes: 2, resources: { cpu: 3 }, needs: train }
",
];

/// Uses secrets in some of its stages.
pub(crate) const SECRETIVE: &str = r"
version: 1
name: secretive
secrets: [KEY, TOKEN]
stages:
  fetch: { run: 'true', resources: { cpu: 0.1 }, secrets: [TOKEN], retry: { max: 2, on: [error, failure], backoff: 1s } }
  gang: { run: 'true', resources: { cpu: 0.1 }, nodes: 2, secrets: [KEY, TOKEN] }
  plain: { run: 'true', resources: { cpu: 0.1 } }
";
