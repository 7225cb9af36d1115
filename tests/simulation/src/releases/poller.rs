//! Stands in for the leader's loops that need git or a forge: starts the runs of pushes and data
//! triggers, and empties the outbox. A new leader repeats whatever is not recorded in the state.

use runyard_leader::run_policy::concurrency_groups;
use runyard_pipeline::{Notify, NotifyFormat, NotifyOn, SecretName};
use runyard_state::entity::{
    BlockKind, BlockedTrigger, ForgeKind, ReleaseScope, Repository, RepositoryRef,
    RepositorySettings, RunTrigger, TriggerDeclaration, TriggerEvent, TriggerOwner, TriggerSource,
};
use runyard_state::{
    ChangeRepository, ClearOutbox, Command, DataTriggerChange, PollUpdate, RecordPoll,
    RefuseFiring, RepositoryChange, SetRepositoryTriggers, State, SubmitRun,
};
use runyard_types::{DurationMs, ProjectName, TimestampMs};

use super::pipelines::ReleasePipeline;
use super::repository::{PIPELINE_FILE, SimRepository};
use super::{ADMIN, name};
use crate::random::SimRng;

pub(super) const RELEASE_REF: &str = "refs/heads/main";

pub(crate) fn repository_ref() -> RepositoryRef {
    (ProjectName::default_project(), name("ml"))
}

/// Builds the command that connects the repository.
pub(crate) fn connect() -> Command {
    let settings = RepositorySettings {
        url: "https://git.example/team/ml.git".to_owned(),
        forge: Some(ForgeKind::Gitea),
        api: "https://git.example/api/v1".to_owned(),
        credential: None,
        github_app: None,
        ssh_key: None,
        webhook_secret: None,
        poll_interval: DurationMs(30_000),
        files: vec![PIPELINE_FILE.to_owned()],
        release_refs: Vec::new(),
        branch_secrets: Default::default(),
        web_ui_url: String::new(),
    };
    Command::ChangeRepository(Box::new(ChangeRepository {
        repository: repository_ref(),
        change: RepositoryChange::Add(settings),
        principal: ADMIN.to_owned(),
    }))
}

/// Returns the commands that are due. Each is proposed separately, so a fault can come between them.
pub(crate) fn poll(
    state: &State,
    repository: &SimRepository,
    now: u64,
    random: &mut SimRng,
) -> Vec<Command> {
    let Some(connected) = state.ci.repositories.values().next() else { return Vec::new() };
    let mut commands = Vec::new();
    if !state.ci.outbox.is_empty() && random.chance(30) {
        let items = state.ci.outbox.iter().map(|(key, item)| (key.clone(), item.revision));
        commands.push(Command::ClearOutbox(ClearOutbox { items: items.collect() }));
    }

    let head = &repository.commits[repository.head].id;
    let mut run_of_head =
        || repository.submission(state, ReleasePipeline::Ship, repository.head, now, random);
    if connected.heads.get(RELEASE_REF) != Some(head) {
        let submission = run_of_head();
        let scope = ReleaseScope::of(&submission.pipeline, head);
        commands.extend(handle_push(submission));
        if state.version >= 8 {
            let updates =
                vec![PollUpdate::ReleaseScopes([(PIPELINE_FILE.to_owned(), scope)].into())];
            commands
                .push(Command::RecordPoll(RecordPoll { repository: repository_ref(), updates }));
        }
        if state.version_tracks_triggers() {
            commands.push(toggle_schedule(connected, head));
        }
    }

    for (key @ (project, owner), trigger) in &state.data_triggers.triggers {
        let Some(firing) = trigger.pending.front() else { continue };
        commands.push(match owner {
            TriggerOwner::Repository { .. } => {
                let mut submission = run_of_head();
                submission.pinned = state.pins_of_firing(project, firing);
                submission.policy.data_firing = Some(Box::new(firing.clone()));
                submission.data_trigger = Some(DataTriggerChange::Fire(owner.clone()));
                triggered(submission, RELEASE_REF, TriggerEvent::Data(firing.clone()))
            }
            TriggerOwner::Submitted(_) => Command::RefuseFiring(RefuseFiring {
                trigger: key.clone(),
                firing: firing.number,
                reason: "its file is no longer valid".to_owned(),
                is_temporary: false,
                alert: state.version_tracks_triggers().then(webhooks),
            }),
        });
    }
    commands
}

fn webhooks() -> Vec<Notify> {
    let url = SecretName::new("CHAT_URL").expect("a valid name");
    vec![Notify { url, format: NotifyFormat::Slack, on: [NotifyOn::RunFailed].into() }]
}

/// Builds the command that blocks the repository's schedule, or repairs it if it is blocked.
fn toggle_schedule(connected: &Repository, head: &str) -> Command {
    let source = TriggerSource::Schedule { file: PIPELINE_FILE.to_owned() };
    let blocked = BlockedTrigger {
        kind: BlockKind::Refused,
        commit: head.to_owned(),
        reason: "an input is missing".to_owned(),
        affects_releases: true,
        since: TimestampMs(0),
    };

    let updates = if connected.blocked.contains_key(&source) {
        vec![PollUpdate::Unblocked(source)]
    } else {
        let files = [(PIPELINE_FILE.to_owned(), webhooks())].into();
        vec![PollUpdate::Webhooks(files), PollUpdate::Blocked(source, blocked)]
    };
    Command::RecordPoll(RecordPoll { repository: repository_ref(), updates })
}

fn handle_push(submission: SubmitRun) -> [Command; 3] {
    let declaration = TriggerDeclaration::from_pipeline(&submission.pipeline);
    let files = declaration.into_iter().map(|found| (PIPELINE_FILE.to_owned(), found)).collect();
    let commit = Some(submission.git.commit.clone());
    let updates = vec![PollUpdate::Head { git_ref: RELEASE_REF.to_owned(), commit }];

    let repository = repository_ref();
    [
        triggered(submission, RELEASE_REF, TriggerEvent::Push),
        Command::SetRepositoryTriggers(SetRepositoryTriggers { repository, files }),
        Command::RecordPoll(RecordPoll { repository: repository_ref(), updates }),
    ]
}

/// Turns a submission into a run of the repository for `event`.
pub(crate) fn triggered(mut submission: SubmitRun, git_ref: &str, event: TriggerEvent) -> Command {
    if submission.policy.manual.is_none() {
        submission.idempotency.principal = "repo:ml".to_owned();
    }
    submission.policy.no_promote = (git_ref != RELEASE_REF).then(|| "not a release ref".to_owned());
    submission.policy.trigger = Some(Box::new(RunTrigger {
        repository: repository_ref().1,
        file: PIPELINE_FILE.to_owned(),
        git_ref: git_ref.to_owned(),
        commit: submission.git.commit.clone(),
        event,
        status_name: "runyard/ship".to_owned(),
        withheld_secrets: Default::default(),
        warnings: Vec::new(),
    }));
    submission.policy.groups =
        concurrency_groups(&submission).expect("our own files have no `concurrency:`");
    Command::SubmitRun(Box::new(submission))
}
