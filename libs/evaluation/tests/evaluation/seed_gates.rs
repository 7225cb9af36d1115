//! Tests gates over several seeds, and the sentences that interpret a decision.

mod column;
mod mlp;
mod remarks;
mod siblings;

use runyard_evaluation::gate::{
    Against, CheckSpec, ConditionRecord, DecisionRecord, GateInput, GateSpec, Siblings, Side,
    decide_with_siblings,
};

use crate::gate::{accuracy, gate, side};

const EXAMPLES: usize = 1000;

/// Returns whether a model with this accuracy is right. Models mostly agree on which examples are
/// hard, and `seed` decides the rest.
fn is_right(example: usize, seed: usize, percent: f64) -> bool {
    let rank = example / 100 * 100 + (example + 13 * seed) % 100;
    (rank as f64) < percent * EXAMPLES as f64 / 100.0
}

/// Returns one model for each accuracy. Each example is its own cluster, although the hard ones are neighbours.
fn models(label: &str, percents: &[f64]) -> Vec<Side> {
    let model = |(index, percent): (usize, &f64)| {
        let seed = index + label.len();
        let row = |example| {
            format!("e{example:04},{example},{}\n", u8::from(is_right(example, seed, *percent)))
        };
        let rows: String = (0..EXAMPLES).map(row).collect();
        side(&format!("{label} (seed {})", index + 1), &format!("id,cluster_id,correct\n{rows}"))
    };
    percents.iter().enumerate().map(model).collect()
}

pub(crate) fn judge_seeds(
    spec: &GateSpec,
    candidate: &[Side],
    champion: &[Side],
) -> DecisionRecord {
    let siblings = Siblings {
        candidate: candidate[1..].to_vec(),
        champion: champion.iter().skip(1).cloned().collect(),
        anchor: Vec::new(),
    };
    let champion = champion.first().cloned().map_or(Against::Nothing, Against::Model);
    let input = GateInput {
        spec,
        candidate: &candidate[0],
        champion: &champion,
        anchor: &Against::Nothing,
        seed: 7,
        set_uses: 0,
    };
    decide_with_siblings(&input, &siblings).expect("a valid gate")
}

fn margin(margin: f64) -> GateSpec {
    gate([CheckSpec { margin: Some(margin), ..accuracy() }])
}

/// Judges two recipes, given each seed's accuracy in percent.
fn compare(spec: &GateSpec, candidate: &[f64], champion: &[f64]) -> DecisionRecord {
    judge_seeds(spec, &models("candidate", candidate), &models("old", champion))
}

fn condition(record: &DecisionRecord) -> &ConditionRecord {
    &record.checks[0].conditions[0]
}

#[track_caller]
fn assert_says(record: &DecisionRecord, part: &str) {
    let text = record.render_text();
    assert!(text.contains(part), "no `{part}` in\n{text}");
}
