//! The pipelines that simulated researchers submit: sweeps, and stages that share GPUs.

use runyard_types::TaskKey;

use crate::random::SimRng;

/// A sweep whose winner a later stage takes. The words in angle brackets vary.
const TUNED: &str = r"
version: 2
name: tuned
stages:
  search:
    run: work $RUNYARD_PARAM_X
    <needs>
    outputs: { model: { path: out, type: model } }
    tune:
      method: <method>
      metric: <metric>
      parameters: { x: { min: 0, max: 30 } }
      trials: <trials>
      parallel: <parallel>
      seed: <seed>
      confirm: <confirm>
      <stop>
      <more>
  use-best:
    run: 'true'
    resources: { cpu: 0.1 }
    inputs: { model: search.best.model }
    env: { X: '${{ search.best.params.x }}' }
";

/// What a trial needs: a whole GPU, a share of one, or a gang.
const NEEDS: [&str; 5] = [
    "resources: { gpu: 1, cpu: 0.25 }\n    checkpoint: ckpt",
    "resources: { gpu: 0.5, cpu: 0.25 }",
    "resources: { gpu: { share: 20GB }, cpu: 0.25 }\n    checkpoint: ckpt",
    "resources: { gpu: 0.25, cpu: 0.25 }\n    priority: low",
    "resources: { gpu: 1, cpu: 0.25 }\n    nodes: 2",
];
const METRICS: [&str; 2] = ["{ name: loss, goal: min }", "{ name: gain, goal: max }"];
const STOPPING_RULES: [&str; 4] = [
    "early-stop: { type: asha, min-step: 1, max-step: 8, eta: 2 }",
    "early-stop: { type: asha, min-step: 1, max-step: 9, eta: 3 }",
    "early-stop: { type: median, min-step: 1 }",
    "",
];

/// Shares of several sizes, of which some fit one device together and some do not.
const SHARED: &str = r"
version: 1
name: shared
stages:
  halves: { run: work, resources: { gpu: 0.5, cpu: 0.25 }, matrix: { axes: { seed: [0, 1, 2] } } }
  large: { run: work, priority: low, resources: { gpu: { share: 50GB }, cpu: 0.25 } }
  urgent: { run: 'true', priority: high, resources: { gpu: 0.3, cpu: 0.25 }, needs: large }
";

/// An earlier stage decides the shards.
const SHARDED: &str = r"
version: 2
name: sharded
stages:
  split: { run: 'true', outputs: { parts: out } }
  embed: { run: work, inputs: { parts: split.parts }, for-each: parts, resources: { gpu: 1 }, outputs: { vectors: out } }
  index: { run: 'true', inputs: { vectors: embed.vectors } }
";

/// Picks a pipeline. A sweep may start with the trials of the sweep `earlier`.
pub(crate) fn pick(earlier: Option<&TaskKey>, random: &mut SimRng) -> String {
    if random.chance(250) {
        return if random.chance(600) { SHARED } else { SHARDED }.to_owned();
    }
    let start_with = earlier.map(|sweep| format!("start-with: {sweep}")).unwrap_or_default();
    let choices: [(&str, &[&str]); 9] = [
        ("<needs>", &NEEDS),
        ("<method>", &["tpe", "tpe", "random", "grid"]),
        ("<metric>", &METRICS),
        ("<trials>", &["3", "5", "6", "12"]),
        ("<parallel>", &["1", "2", "3", "3"]),
        ("<seed>", &["0", "1", "2", "3"]),
        ("<confirm>", &["0", "2"]),
        ("<stop>", &STOPPING_RULES),
        ("<more>", &["", "", "budget: { gpu-hours: 0.004 }", &start_with]),
    ];
    choices.iter().fold(TUNED.to_owned(), |text, (word, values)| {
        text.replace(word, random.pick(values).unwrap_or(&""))
    })
}
