//! Decides whether a push or a pull request starts a run, and whether that run is a release.

use runyard_pipeline::{
    Forks, Missed, PullRequestTrigger, PushTrigger, Schedule, Start, any_path_matches,
    check_pattern, day_of_firing, last_firing_in, matches_base, matches_patterns, matches_ref,
    next_firing_after, skips_ci,
};
use runyard_state::entity::{Approval, CheckOutcome};
use runyard_types::{Digest, encode};

/// The first line of a comment that starts or approves a run.
const RUN_COMMAND: [&str; 2] = ["/runyard", "run"];
/// Minimum length of an abbreviated commit ID in that comment. A fork's author could compute a
/// commit that shares a shorter prefix with the reviewed one.
const COMMIT_PREFIX_MIN: usize = 12;
/// How late a schedule's firing may be handled before it counts as missed.
const MISSED_AFTER_MS: u64 = 5 * 60_000;
/// Maximum number of missed days that run without a person.
const MISSED_DAYS_MAX: usize = 7;
/// In every time zone, days begin at a multiple of this.
const QUARTER_HOUR_MS: u64 = 15 * 60_000;

/// Checks a pattern for release refs. Without `refs/`, it names branches.
///
/// # Errors
/// Refuses a wildcard such as `v*`, which is probably meant for tags but would turn any branch
/// whose name starts with `v` into a release.
pub fn check_release_pattern(pattern: &str) -> Result<(), String> {
    check_pattern(pattern)?;
    let first_segment = pattern.split('/').next().unwrap_or_default();
    if !pattern.starts_with('!') && first_segment.contains(['*', '?', '[', '{']) {
        return Err(format!(
            "`{pattern}` could mean branches or tags; write `refs/heads/{pattern}` or \
             `refs/tags/{pattern}`"
        ));
    }
    Ok(())
}

/// Returns whether the runs of the full ref `git_ref` may promote and deploy.
pub fn is_release_ref(patterns: &[String], default_branch: Option<&str>, git_ref: &str) -> bool {
    if crate::merge_queue::is_merge_queue_ref(git_ref) {
        return false;
    }
    if patterns.is_empty() {
        return default_branch.is_some() && git_ref.strip_prefix("refs/heads/") == default_branch;
    }

    let qualify = |pattern: &String| {
        let (negation, name) =
            pattern.strip_prefix('!').map_or(("", &**pattern), |name| ("!", name));
        if name.starts_with("refs/") {
            pattern.clone()
        } else {
            format!("{negation}refs/heads/{name}")
        }
    };
    matches_patterns(&patterns.iter().map(qualify).collect::<Vec<_>>(), git_ref)
}

/// What a commit changes.
#[derive(Debug, Clone, Copy)]
pub struct Change<'a> {
    pub message: &'a str,
    /// The changed paths, with `PATH/` for a submodule. `None` if there is nothing to compare with.
    pub paths: Option<&'a [String]>,
    /// The pipeline file. A change to it always counts, or `paths` would let a change to a gate
    /// pass unseen.
    pub pipeline_file: &'a str,
    /// The files that it imports, which count in the same way.
    pub imported_files: &'a [String],
}

impl Change<'_> {
    fn matches(&self, patterns: &[String]) -> bool {
        self.paths.is_none_or(|paths| {
            paths.iter().any(|path| {
                path == self.pipeline_file
                    || self.imported_files.iter().any(|it| is_changed_by(it, path))
            }) || any_path_matches(patterns, paths)
        })
    }
}

/// Returns whether the `changed` path is `file`, or a submodule that has it.
pub fn is_changed_by(file: &str, changed: &str) -> bool {
    file == changed || changed.ends_with('/') && file.starts_with(changed)
}

/// Why no run starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoRun {
    /// The pipeline does not apply, so the forge gets no status.
    Ignored(String),
    /// The forge gets this outcome.
    Reported(CheckOutcome),
}

fn no_matching_path() -> NoRun {
    NoRun::Reported(CheckOutcome::Skipped("no changed file matches `paths`".to_owned()))
}

/// The ref that was pushed.
#[derive(Debug, Clone, Copy)]
pub struct PushFacts<'a> {
    /// The ref's full name.
    pub git_ref: &'a str,
    pub is_release: bool,
}

/// Decides whether a push starts a run. `change` is everything since the last commit that ran.
pub fn decide_push(
    trigger: &PushTrigger,
    push: PushFacts<'_>,
    change: Change<'_>,
) -> Result<(), NoRun> {
    if !matches_ref(trigger, push.git_ref) {
        return Err(NoRun::Ignored("the ref does not match `triggers.push`".to_owned()));
    }

    // Release tools commit the new version with [skip ci], and then tag that commit.
    let is_release_tag = push.is_release && push.git_ref.starts_with("refs/tags/");
    let is_skipped = skips_ci(change.message) && !is_release_tag;
    match (is_skipped, change.matches(&trigger.paths)) {
        (false, true) => Ok(()),
        (false, false) => Err(no_matching_path()),
        (true, true) if push.is_release => {
            let reason = "the commit message has [skip ci]; the next commit's run has its changes";
            Err(NoRun::Reported(CheckOutcome::Waiting(reason.to_owned())))
        }
        (true, _) => Err(NoRun::Ignored("the commit message has [skip ci]".to_owned())),
    }
}

/// The state of a pull request.
#[derive(Debug, Clone, Copy)]
pub struct PullRequestFacts<'a> {
    pub base: &'a str,
    pub fork: bool,
    pub draft: bool,
    pub labels: &'a [String],
    /// The user with write access who commented `/runyard run` for this commit.
    pub requested_by: Option<&'a str>,
}

/// Decides whether a pull request's head starts a run, and whether that run needs approval.
pub fn decide_pull_request(
    trigger: &PullRequestTrigger,
    pull: PullRequestFacts<'_>,
    change: Change<'_>,
) -> Result<Approval, NoRun> {
    let wait = |reason: &str| Err(NoRun::Reported(CheckOutcome::Waiting(reason.to_owned())));
    if !matches_base(trigger, pull.base) {
        let reason = "the base branch does not match `triggers.pull_request.branches`";
        return Err(NoRun::Ignored(reason.to_owned()));
    }
    if !change.matches(&trigger.paths) {
        return Err(no_matching_path());
    }
    if pull.fork && trigger.forks == Forks::Never {
        let reason = "pull requests from forks do not run (`forks: never`); a maintainer can push \
                      the commit to a branch of this repository";
        return Err(NoRun::Reported(CheckOutcome::Failed(reason.to_owned())));
    }

    // Not a success, or any author could pass a required check with a commit message.
    if skips_ci(change.message) {
        return wait("the commit message has [skip ci]; the next commit starts a run");
    }
    if pull.draft && !trigger.drafts {
        return wait("the pull request is a draft; mark it as ready to start a run");
    }
    match &trigger.start {
        Start::Label(label) if !pull.labels.contains(label) => {
            return wait(&format!("waiting for the label `{label}`"));
        }
        Start::Comment if pull.requested_by.is_none() => {
            return wait("waiting for a user with write access to comment `/runyard run`");
        }
        Start::Always | Start::Label(_) | Start::Comment => {}
    }

    Ok(match pull.requested_by {
        _ if !pull.fork => Approval::NotNeeded,
        Some(user) => Approval::Given(user.to_owned()),
        None if trigger.forks == Forks::Allow => Approval::NotNeeded,
        None => Approval::Pending,
    })
}

/// Returns whether a comment starts with `/runyard`, whatever follows.
pub fn is_command(comment: &str) -> bool {
    let line = comment.trim_start().lines().next().unwrap_or_default();
    line.split_whitespace().next() == Some(RUN_COMMAND[0])
}

/// Returns whether a comment asks for a run of `head`. `/runyard run COMMIT` does if it names that
/// commit. A plain `/runyard run` does if the comment `is_newer` than the commit.
pub fn requests_run(comment: &str, head: &str, is_newer: bool) -> bool {
    let line = comment.trim_start().lines().next().unwrap_or_default();
    let words: Vec<&str> = line.split_whitespace().take(4).collect();
    match words.strip_prefix(&RUN_COMMAND) {
        Some([]) => is_newer,
        Some([commit]) => commit.len() >= COMMIT_PREFIX_MIN && head.starts_with(commit),
        _ => false,
    }
}

/// Returns the name of a schedule in the state. Changing its times or parameters makes it a new
/// schedule, which does not catch up on the past.
pub fn schedule_name(schedule: &Schedule) -> String {
    let params = Digest::of(&encode(&schedule.params)).short();
    let date = schedule.date.as_ref().map(|it| format!(" {}-{}", it.param, it.days_before));
    format!("{} {} {params}{}", schedule.cron, schedule.tz, date.unwrap_or_default())
}

/// Returns the last firing after `handled_ms` that is for an earlier day than the one at `firing_ms`.
fn firing_of_earlier_day(schedule: &Schedule, handled_ms: u64, firing_ms: u64) -> Option<u64> {
    let day = day_of_firing(schedule, firing_ms)?;
    let mut quarter_ends =
        (1..=firing_ms / QUARTER_HOUR_MS).rev().map(|it| it * QUARTER_HOUR_MS - 1);
    let end_ms = quarter_ends.find(|end_ms| day_of_firing(schedule, *end_ms) != Some(day))?;
    last_firing_in(schedule, handled_ms, end_ms)
}

/// Returns the firings that run before the one at `due_ms`, oldest first: the last one of each of the
/// newest days that were missed after `handled_ms`.
pub fn missed_firings(schedule: &Schedule, handled_ms: u64, due_ms: u64) -> Vec<u64> {
    if schedule.missed == Missed::Skip {
        return Vec::new();
    }
    let earlier = |firing_ms: &u64| firing_of_earlier_day(schedule, handled_ms, *firing_ms);
    let mut firings: Vec<u64> =
        std::iter::successors(earlier(&due_ms), earlier).take(MISSED_DAYS_MAX).collect();
    firings.reverse();
    firings
}

/// Returns a warning if firings after `handled_ms` were for earlier days than the one at `due_ms`,
/// which is the oldest that runs.
pub fn missed_days_warning(
    file: &str,
    schedule: &Schedule,
    handled_ms: u64,
    due_ms: u64,
) -> Option<String> {
    let param = &schedule.date.as_ref()?.param;
    let first = day_of_firing(schedule, next_firing_after(schedule, handled_ms)?)?;
    let last = day_of_firing(schedule, firing_of_earlier_day(schedule, handled_ms, due_ms)?)?;
    let remark = if schedule.params.is_empty() { "" } else { " and the schedule's `params`" };
    Some(format!(
        "the schedule missed earlier days; run them with `runyard run -f {file} --days \
         {param}={first}..{last}`{remark}"
    ))
}

/// What a schedule does now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Firing {
    /// Start one run for the firing at this time, in Unix milliseconds.
    Due(u64),
    /// The firing at this time was missed, and the schedule skips those.
    Missed(u64),
}

/// Returns the newest firing after `handled_ms`, if one has come.
pub fn latest_firing(schedule: &Schedule, handled_ms: u64, now_ms: u64) -> Option<Firing> {
    let due_ms = last_firing_in(schedule, handled_ms, now_ms)?;
    let is_missed =
        now_ms.saturating_sub(due_ms) > MISSED_AFTER_MS && schedule.missed == Missed::Skip;
    Some(if is_missed { Firing::Missed(due_ms) } else { Firing::Due(due_ms) })
}

#[cfg(test)]
mod tests;
