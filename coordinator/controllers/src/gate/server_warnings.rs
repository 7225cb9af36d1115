//! Warns of differences that make two servers less comparable.

use std::collections::BTreeSet;

use runyard_evaluation::gate::Remark;
use runyard_state::entity::Task;

/// Returns a warning if the candidate and the baseline `label` were served on different kinds of device.
pub(super) fn device_warning(
    candidate: &[&Task],
    label: &str,
    baseline: &[&Task],
) -> Option<Remark> {
    let [own, other] = [candidate, baseline].map(|tasks| {
        let kinds = tasks.iter().flat_map(|task| &task.result.device_kinds).map(String::as_str);
        Vec::from_iter(BTreeSet::from_iter(kinds))
    });
    // With several kinds, the shards of the two sides need not match.
    if own.is_empty() || other.is_empty() || own == other && own.len() == 1 {
        return None;
    }

    let text = format!(
        "The candidate's server ran on {}, and that of {label} on {}, so their latencies also differ \
         by hardware. Name one GPU model under the deploy stage's `resources`.",
        own.join(" and "),
        other.join(" and ")
    );
    Some(Remark::warning("the servers ran on different kinds of device", text))
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::TaskResult;
    use runyard_test_state::{StateFixture, task};

    use super::*;

    #[test]
    fn only_known_and_different_devices_warn() {
        let mut env = StateFixture::new();
        env.submit("version: 3\nname: t\nstages: { a: { run: x } }\n");
        let unknown = Task::clone(&env.state.tasks[&task("t-1/a")]);
        let [fast, slow] = ["H100", "T4"].map(|kind| {
            let result =
                TaskResult { device_kinds: [kind.to_owned()].into(), ..TaskResult::default() };
            Task { result: result.into(), ..unknown.clone() }
        });

        assert!(device_warning(&[&fast, &fast], "m@1", &[&fast]).is_none());
        assert!(device_warning(&[&fast], "m@1", &[&unknown]).is_none());
        assert!(device_warning(&[&fast, &slow], "m@1", &[&slow, &fast]).is_some());
        let text = device_warning(&[&fast], "m@1", &[&slow]).expect("a warning").text;
        assert!(text.contains("ran on H100, and that of m@1 on T4"), "{text}");
    }
}
