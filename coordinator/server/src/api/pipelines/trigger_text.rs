//! Describes the triggers that a repository's refs and the clock set off.

use runyard_pipeline::Triggers;

/// Returns one phrase for each kind of push, for pull requests, and for each schedule.
pub(super) fn describe_triggers(triggers: &Triggers) -> Vec<String> {
    let mut phrases = Vec::new();
    if let Some(push) = &triggers.push {
        if push.tags.is_empty() || !push.branches.is_empty() {
            phrases.push(format!("push{}{}", list(" to ", &push.branches), paths(&push.paths)));
        }
        if !push.tags.is_empty() {
            phrases.push(list("tag ", &push.tags));
        }
    }
    if let Some(pull) = &triggers.pull_request {
        phrases.push(format!(
            "pull request{}{}",
            list(" into ", &pull.branches),
            paths(&pull.paths)
        ));
    }

    let schedules = triggers.schedule.iter();
    phrases
        .extend(schedules.map(|schedule| format!("schedule {} ({})", schedule.cron, schedule.tz)));
    phrases
}

fn paths(patterns: &[String]) -> String {
    list(" that changes ", patterns)
}

fn list(prefix: &str, patterns: &[String]) -> String {
    if patterns.is_empty() { String::new() } else { format!("{prefix}{}", patterns.join(", ")) }
}
