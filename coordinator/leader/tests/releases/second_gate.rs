//! A model goes live only if every gate that judges it has let it through, or was turned off.

use crate::cluster::Cluster;

/// Returns a cluster with version 1 live, whose file has no `needs:` and a second gate. That gate's
/// stage and its evaluation have these further keys.
fn with_safety(gate: &str, evaluation: &str) -> Cluster {
    let stages = format!(
        "  probe: {{ {evaluation} run: x, evaluates: {{ model: train.model }} }}
  safety: {{ {gate} gate: {{ results: probe, checks: {{ correct: {{ min: 0.9 }} }} }} }}"
    );
    let mut cluster = Cluster::live();
    cluster.upgrade_file().edit_pipeline("    needs: smoke\n", "");
    cluster.edit_pipeline("  smoke: { run: 'true', needs: gate }", &stages);
    cluster
}

const OFF: &str = "if: git.tag == 'v2',";

#[test]
fn release_waits_for_a_gate_that_no_stage_names() {
    let mut cluster = with_safety("", "");
    cluster.stall("m-2/probe").train("second").has_live(1).resume("m-2/probe").has_live(2);
    cluster.fail("m-3/safety").train("third").has_live(2).has_revisions(2);
}

#[test]
fn retry_of_the_second_evaluation_continues_the_release() {
    let mut cluster = with_safety("if: git.tag != 'v2',", "");
    cluster.fail("m-2/probe").train("second").has_live(1);
    cluster.retry("m-2").has_live(2);
}

#[test]
fn gate_that_a_condition_skips_stops_no_release() {
    with_safety(OFF, "").train("second").has_live(2);
    with_safety("", OFF).train("second").has_live(2);
    with_safety(&format!("{OFF} approval: admin,"), "").train("second").has_live(2);
}

#[test]
fn written_need_on_a_skipped_gate_skips_the_promotion() {
    let mut cluster = with_safety(OFF, "");
    cluster.edit_pipeline("  gate:\n    gate:", "  gate:\n    needs: safety\n    gate:");
    cluster.train("second").has_live(1);
}

#[test]
fn skipped_gate_hides_no_rejection_before_it() {
    let mut cluster = with_safety(&format!("{OFF} needs: fair,"), "");
    let fair = "  fair: { gate: { results: probe, checks: { correct: { min: 0.8 } } } }\n  probe:";
    cluster.edit_pipeline("  probe:", fair).fail("m-2/fair").train("second").has_live(1);
}
