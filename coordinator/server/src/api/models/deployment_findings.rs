//! Says what a deployment serves, what is wrong with it, and what to do about that.

use runyard_proto::v1::{self, Finding};
use runyard_state::State;
use runyard_state::entity::Deployment;
use runyard_types::FrozenText;
use runyard_types::states::{DeploymentHealth, ReleaseState};

const FAIL: &str = "fail";
pub(super) const WARN: &str = "warn";
const NOTE: &str = "note";
const FAILED_ROLLOUTS_MAX: usize = 3;

/// Returns the finding that the deployment still serves a release that was stopped.
pub(super) fn stopped_release(
    state: &State,
    deployment: &Deployment,
    is_staging: bool,
) -> Option<Finding> {
    let ([text, remedy], is_taken_back) = state.describe_stopped_release(deployment)?;
    let level = if is_taken_back && !is_staging { FAIL } else { WARN };
    Some(Finding { remedy, ..finding(level, text) })
}

/// Returns the finding that the deployment's alias points to weights that it does not serve.
pub(super) fn unserved_alias(state: &State, deployment: &Deployment) -> Option<Finding> {
    let Deployment { project, name, .. } = deployment;
    let serving = deployment.serving_revision()?;
    let (model, alias) = (&serving.spec.model, serving.spec.alias.as_ref()?);
    let target = state.model(project, model)?.aliases.get(alias)?;
    let root = state.model_root(project, model, target.version)?;
    let is_moving = target.is_pending() || deployment.rolling_revision().is_some();
    if is_moving || root == serving.spec.model_root {
        return None;
    }

    let (moved, served) = (target.version, serving.spec.model_version);
    let text = format!("{model}@{alias} is version {moved}, but {name} serves version {served}");
    if state.awaited_follow_request(deployment).is_some() {
        let reason = if target.protected { " --override-reason TEXT" } else { "" };
        let remedy = format!(
            "to withdraw the waiting move: `runyard models alias {model}@{alias} {served}{reason}`"
        );
        return Some(Finding { remedy, ..finding(NOTE, text) });
    }

    let is_expected = state.releases_of(project, model).any(|release| {
        let status = state.release_status(release, None);
        match status.state {
            // A run that reaches only staging leaves the alias behind.
            ReleaseState::Staged => status.revisions.contains(&(name.clone(), serving.number)),
            other => release.root == root && other.is_open(),
        }
    });
    (!is_expected).then(|| Finding {
        remedy: format!("see `runyard releases {model}`"),
        ..finding(WARN, format!("{text} and no rollout is under way"))
    })
}

/// Fills in the fields that depend on the rest of `view`.
pub(super) fn add(view: &mut v1::Deployment) {
    view.summary = summary(view);
    view.findings = findings(view);
}

fn summary(view: &v1::Deployment) -> String {
    let Some(serving) = view.serving() else { return "no revision is serving".to_owned() };
    let label = label(serving);
    if view.health == DeploymentHealth::Down {
        format!("{label} should be serving")
    } else if view.is_asleep_or_waiting() {
        format!("{label} is {}", view.health)
    } else if view.published {
        format!("{label} was published")
    } else {
        let ready = serving.replicas.iter().filter(|replica| replica.ready).count();
        format!("{label} is serving; ready replicas: {ready}")
    }
}

fn findings(view: &v1::Deployment) -> Vec<Finding> {
    let mut all: Vec<Finding> = health(view).into_iter().collect();
    all.extend(view.describe_alarm().map(|(alarm, _)| finding(FAIL, format!("alarm: {alarm}"))));
    all.extend(view.stopped_release.as_ref().or(view.unserved_alias.as_ref()).cloned());
    let failures = view.failed_rollouts().take(FAILED_ROLLOUTS_MAX);
    all.extend(failures.filter_map(|revision| failed_rollout(view, revision)));

    let own = view.stopped_release.as_ref().map(|it| &it.text);
    all.extend(still_serving(&view.still_serving).filter(|it| own != Some(&it.text)));

    let level = if view.rollout.is_some() { NOTE } else { WARN };
    all.extend(view.production_differences.iter().map(|text| finding(level, text.clone())));
    all.sort_by_key(|it| (it.level != FAIL, it.level != WARN));
    all
}

/// Converts the lines of `State::describe_remaining_deployments`: two for each deployment.
pub(super) fn still_serving(lines: &[String]) -> impl Iterator<Item = Finding> {
    let pairs = lines.as_chunks::<2>().0.iter().cloned();
    pairs.map(|[text, remedy]| Finding { remedy, ..finding(WARN, text) })
}

fn health(view: &v1::Deployment) -> Option<Finding> {
    let v1::Deployment { name, health, health_reason, serving_revision, .. } = view;
    let level = match DeploymentHealth::parse(health)? {
        DeploymentHealth::Healthy => return None,
        DeploymentHealth::Asleep | DeploymentHealth::Waiting => NOTE,
        DeploymentHealth::Degraded => WARN,
        DeploymentHealth::Down | DeploymentHealth::Failing => FAIL,
    };

    let mut found = finding(level, format!("{name} is {health}: {health_reason}"));
    if level == FAIL && *serving_revision > 0 {
        found.remedy = format!(
            "`runyard logs {name}@{serving_revision}` shows its output, and `--previous` that before a crash"
        );
    }
    Some(found)
}

fn failed_rollout(view: &v1::Deployment, revision: &v1::Revision) -> Option<Finding> {
    let reason = revision.reason.as_str();
    // A rollback's pin is shown beside the findings, and quotes the reason.
    let is_quoted = view.pins.iter().any(|pin| pin.from_rollback && pin.message.contains(reason));
    let cause = match FrozenText::RolledBack.split(reason) {
        Some((_, cause)) => cause.to_owned(),
        None if reason.is_empty() || is_quoted => String::new(),
        None => format!(": {reason}"),
    };
    let level = if view.serving_revision == 0 && view.rollout.is_none() { FAIL } else { WARN };
    Some(finding(level, format!("{} {}{cause}", label(revision), revision.describe_failure()?)))
}

fn label(revision: &v1::Revision) -> String {
    match revision.run.as_str() {
        "" => format!("revision {}", revision.number),
        run => format!("revision {} (run {run})", revision.number),
    }
}

pub(super) fn finding(level: &str, text: String) -> Finding {
    Finding { level: level.to_owned(), text, remedy: String::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(number: u32, state: &str) -> v1::Revision {
        let (run, reason) = (format!("train-{number}"), "wrong labels".to_owned());
        v1::Revision { number, state: state.into(), run, reason, ..Default::default() }
    }

    fn lines(view: &v1::Deployment) -> Vec<String> {
        findings(view).iter().map(|it| format!("{}: {}", it.level, it.text)).collect()
    }

    #[test]
    fn rollback_is_a_finding_until_a_later_release_serves() {
        let restart = v1::Revision { restarts: 1, ..revision(3, "serving") };
        let revisions = vec![revision(1, "retired"), revision(2, "rolled_back"), restart];
        let mut view = v1::Deployment { serving_revision: 3, revisions, ..Default::default() };
        assert_eq!(summary(&view), "revision 3 (run train-3) is serving; ready replicas: 0");
        assert_eq!(lines(&view), ["warn: revision 2 (run train-2) was rolled back: wrong labels"]);

        view.revisions.push(revision(4, "serving"));
        assert_eq!(lines(&view), [""; 0]);
    }

    #[test]
    fn model_that_wakes_is_waiting_and_lacks_no_replicas() {
        let replicas = vec![v1::Replica::default()];
        let waking = v1::Revision { wanted_replicas: 1, replicas, ..revision(1, "serving") };
        let view = v1::Deployment {
            name: "nap".into(),
            state: "serving".into(),
            health: "waiting".into(),
            health_reason: "starting from zero".into(),
            serving_revision: 1,
            revisions: vec![waking],
            ..Default::default()
        };

        assert_eq!(view.describe_status(), "waiting");
        assert_eq!(view.describe_status_notes(), [""; 0]);
        assert_eq!(summary(&view), "revision 1 (run train-1) is waiting");
        assert_eq!(lines(&view), ["note: nap is waiting: starting from zero"]);
    }

    #[test]
    fn stopped_release_comes_before_sleep_and_is_named_once() {
        let view = v1::Deployment {
            name: "us".into(),
            health: "asleep".into(),
            health_reason: "scaled to zero".into(),
            stopped_release: Some(finding(FAIL, "us serves".into())),
            still_serving: ["eu serves", "fix eu", "us serves", "fix us"].map(String::from).into(),
            ..Default::default()
        };

        let expected = ["fail: us serves", "warn: eu serves", "note: us is asleep: scaled to zero"];
        assert_eq!(lines(&view), expected);
        assert_eq!(findings(&view)[1].remedy, "fix eu");
    }
}
