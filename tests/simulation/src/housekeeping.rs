//! Generates collection, and the administrative commands that no other workload needs. All peers
//! must apply them alike, restore them from snapshots, and keep the state's invariants.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::entity::{
    BatchNumber, JoinBinding, KeptFiles, KeptKind, OutputRoot, RequestAccount, RetentionPeriod,
    Role, SubmittedFile, TokenKind, TriggerDeclaration,
};
use runyard_state::{
    ApiKeyChange, BindToken, ChangeApiKeys, ChangeProjectKeys, Command, CreateToken,
    DataTriggerChange, DeleteRun, ExpireData, Grant, IssueToken, KeepFiles, KeepStep, LabelNode,
    LabelRun, ModelNotes, PackList, RaiseTokenAlarm, RecordBackup, RecordBlobMove, RecordRequests,
    RecordStorageUsage, RemoveDataTrigger, RemoveDataset, RemoveModelVersion, RemoveUser,
    RevokeToken, RewriteArchive, RunLabelChange, SetDatasetAlias, SetDevices, SetHealth,
    SetRetention, SetSettings, SetTrackingRoot, SetUnreachableNodes, SetUser, State,
    UpdateModelVersion,
};
use runyard_types::{ByteSize, Digest, DurationMs, ProjectName, RequestCounts};

use crate::client::submission_of;
use crate::logins::use_sso;
use crate::random::SimRng;
use crate::releases::developers::add_data;
use crate::releases::repository::SimRepository;
use crate::releases::{ADMIN, DATASET, MODEL, PRODUCTION, name};

/// Watches the champion.
const MONITOR: &str = r"
version: 2
name: monitor
triggers: { model: [digits@champion] }
stages:
  report: { run: 'true', resources: { cpu: 0.1 } }
";

/// Builds a random step of expiring, deleting and collecting data. A pack is one code snapshot.
pub(crate) fn collect(
    state: &State,
    repository: &SimRepository,
    random: &mut SimRng,
) -> Option<Command> {
    let (project, principal) = (ProjectName::default_project(), ADMIN.to_owned());
    Some(match random.below(9) {
        7 | 8 if state.version_keeps_files() => keep_files(state, random)?,
        0 => {
            let period = Some(RetentionPeriod::For(DurationMs(random.between(1, 60) * 1_000)));
            let periods = state.retained_data().map(|data| (data, period)).collect();
            Command::SetRetention(SetRetention { project: Some(project), periods, principal })
        }
        1 | 2 => Command::ExpireData(ExpireData { project }),
        3 => {
            let mut unused = BTreeSet::from_iter(repository.commits.iter().map(|it| it.root));
            state.for_each_blob_ref(|blob| _ = unused.remove(&blob.digest));
            let packs = unused.iter().map(|root| root.short()).collect();
            Command::CondemnPacks(PackList { project, packs })
        }
        4 => {
            let packs = state.condemned_packs.get(&project)?.iter().cloned().collect();
            Command::ForgetPacks(PackList { project, packs })
        }
        5 => {
            let runs = Vec::from_iter(state.runs.values().filter(|run| run.code_root.is_some()));
            let (run, created_at) =
                random.pick(&runs).map(|it| (it.name.clone(), it.created_at))?;
            Command::DeleteRun(DeleteRun { project, run, created_at, principal })
        }
        _ => {
            let archive = state.archives.get(&project)?;
            let (from, deleted) = (archive.manifest?, archive.deleted?);
            let to = Digest::of(from.as_bytes());
            Command::RewriteArchive(RewriteArchive { project, from, to, deleted })
        }
    })
}

/// Ends an upload of kept files, or announces one if there is none.
fn keep_files(state: &State, random: &mut SimRng) -> Option<Command> {
    let mut nodes = state.nodes.values();
    if let Some((node, worker)) = nodes.find_map(|it| Some((&it.name, it.uploading_kept.first()?)))
    {
        let root = Digest::of(worker.to_string().as_bytes());
        let tree = Some(OutputRoot { root, kind: String::new(), bytes: 1, files: 1 });
        let is_undeclared = state.version_keeps_all_writes() && root.as_bytes()[0] < 128;
        let kind = if is_undeclared { KeptKind::Undeclared } else { KeptKind::Partial };
        let (name, note) = ("model".to_owned(), String::new());
        let step = KeepStep::Stored(vec![KeptFiles { kind, name, tree, is_directory: true, note }]);
        return Some(Command::KeepFiles(KeepFiles {
            node: node.clone(),
            worker: worker.clone(),
            step,
        }));
    }

    let workers = state.nodes.values().flat_map(|it| it.workers.iter().map(|key| (&it.name, key)));
    let (node, worker) = *random.pick(&Vec::from_iter(workers))?;
    let step = KeepStep::Announced;
    Some(Command::KeepFiles(KeepFiles { node: node.clone(), worker: worker.clone(), step }))
}

/// Builds a random administrative command.
pub(crate) fn administer(state: &State, now: u64, random: &mut SimRng) -> Option<Command> {
    match random.below(6) {
        0 => Some(change_access(now, random)),
        1 => change_registry(state, now, random),
        2 => change_node(state, random),
        3 => use_sso(state, now, random),
        4 => label_run(state, random),
        _ => Some(change_cluster(state, random)),
    }
}

/// Labels a run that may be live, archived or deleted.
fn label_run(state: &State, random: &mut SimRng) -> Option<Command> {
    let (project, mut run) = (*random.pick(&Vec::from_iter(state.runs.keys()))?).clone();
    run.number = run.number.saturating_sub(random.below(3)).max(1);
    let text = (random.below(3) > 0).then(|| "wider".to_owned());
    let title = Some(text.clone().unwrap_or_default());
    let change = RunLabelChange { title, tags: [("model".to_owned(), text)].into() };
    state.changed_labels(&project, Some(&run), &change).ok()?;
    Some(Command::LabelRun(LabelRun { project, run, change }))
}

fn change_access(now: u64, random: &mut SimRng) -> Command {
    let (principal, user) = (ADMIN.to_owned(), "guest".to_owned());
    let (id, hash) = ("spare".to_owned(), Digest::of(&now.to_le_bytes()));
    match random.below(8) {
        0 => {
            let grant = Some(Grant { project: None, role: Some(Role::Submitter) });
            Command::SetUser(SetUser { name: user, grant, disabled: None, principal })
        }
        1 => {
            let (id, role, project, ttl) = (format!("token-{now}"), None, None, None);
            Command::IssueToken(IssueToken { id, user, hash, role, project, ttl, principal })
        }
        2 => Command::RemoveUser(RemoveUser { name: user, principal }),
        3 => {
            let (kind, name) = (TokenKind::AgentJoin, String::new());
            Command::CreateToken(CreateToken { id, kind, name, hash, ttl: None, principal })
        }
        4 => {
            let binding = JoinBinding { devices: Some(1), ..JoinBinding::default() };
            Command::BindToken(BindToken { id, binding })
        }
        5 => Command::RevokeToken(RevokeToken { id, principal }),
        6 => Command::RaiseTokenAlarm(RaiseTokenAlarm {
            id: "join-n1".to_owned(),
            secret_hash: Digest::of(b"n1"),
            requested_name: Some(name("n6")),
            address: "n6".to_owned(),
            times: 1,
        }),
        _ => {
            let key = name(["web", "team"][random.below(2) as usize]);
            let change = match random.below(4) {
                0 => ApiKeyChange::Add { name: key, hash, rate: None, before_deploy: true },
                1 => ApiKeyChange::Remove { name: key },
                2 => ApiKeyChange::Require { before_deploy: true },
                _ => ApiKeyChange::Disable,
            };
            let (project, deployment) = (ProjectName::default_project(), name(PRODUCTION));
            match random.below(4) {
                0 => Command::ChangeProjectKeys(ChangeProjectKeys { project, change, principal }),
                1 => {
                    let (key, adapter) = ("web".to_owned(), String::new());
                    let counts = RequestCounts { requests: 1, ..RequestCounts::default() };
                    Command::RecordRequests(RecordRequests {
                        node: name(&format!("n{}", random.between(1, 3))),
                        batch: BatchNumber { sender: random.below(3), sequence: random.below(9) },
                        rows: vec![(RequestAccount { project, key, deployment, adapter }, counts)],
                    })
                }
                _ => {
                    Command::ChangeApiKeys(ChangeApiKeys { project, deployment, change, principal })
                }
            }
        }
    }
}

fn change_registry(state: &State, now: u64, random: &mut SimRng) -> Option<Command> {
    let (project, principal) = (ProjectName::default_project(), ADMIN.to_owned());
    Some(match random.below(12) {
        9 | 10 => remove_model_version(state, random)?,
        11 => erase_data(state, random)?,
        7 | 8 => use_registry(state, random)?,
        0 => add_data("scratch", now),
        1 => {
            let dataset = name("scratch");
            Command::RemoveDataset(RemoveDataset { project, dataset, version: None, principal })
        }
        2 => Command::SetDatasetAlias(SetDatasetAlias {
            project,
            dataset: name(DATASET),
            alias: name("checked"),
            version: random.chance(700).then_some(1),
            principal,
        }),
        3 => Command::UpdateModelVersion(UpdateModelVersion {
            project,
            model: name(MODEL),
            version: random.between(1, 3),
            notes: ModelNotes { description: Some(now.to_string()), tags: BTreeMap::new() },
            principal,
        }),
        4 => {
            let mut submission = submission_of(MONITOR, ADMIN, now, random.below(1 << 60));
            let (name, text) = ("monitor.yaml".to_owned(), MONITOR.to_owned());
            let file = SubmittedFile { name, text, params: BTreeMap::new() };
            let declaration = TriggerDeclaration::from_pipeline(&submission.pipeline)?;
            submission.data_trigger = Some(DataTriggerChange::Declare(declaration, file));
            Command::SubmitRun(Box::new(submission))
        }
        5 => {
            let pipeline = name("monitor");
            Command::RemoveDataTrigger(RemoveDataTrigger { project, pipeline, principal })
        }
        _ => {
            let from = state.tracking_roots.get(&project).copied();
            let to = Digest::of(&now.to_le_bytes());
            Command::SetTrackingRoot(SetTrackingRoot { project, from, to })
        }
    })
}

/// Tries to remove any version but the newest, whether or not it is in use.
fn remove_model_version(state: &State, random: &mut SimRng) -> Option<Command> {
    let (project, principal) = (ProjectName::default_project(), ADMIN.to_owned());
    let model = state.model(&project, &name(MODEL))?;
    let older = Vec::from_iter(model.versions.iter().rev().skip(1));
    let (model, version) = (model.name.clone(), random.pick(&older)?.number);
    Some(Command::RemoveModelVersion(RemoveModelVersion { project, model, version, principal }))
}

/// Erases the scratch data, or an old version of the training data that no trigger waits for.
fn erase_data(state: &State, random: &mut SimRng) -> Option<Command> {
    let (project, principal) = (ProjectName::default_project(), ADMIN.to_owned());
    let is_firing =
        state.data_triggers_of(&project).any(|(_, trigger)| !trigger.pending.is_empty());
    let (dataset, version) = if is_firing || random.chance(300) {
        (name("scratch"), None)
    } else {
        let versions = state.dataset(&project, &name(DATASET))?.live_versions();
        (name(DATASET), Some(random.pick(&Vec::from_iter(versions.rev().skip(1)))?.number))
    };
    Some(Command::EraseDataset(RemoveDataset { project, dataset, version, principal }))
}

/// Records that a live attempt has read or changed the registry through MLflow.
fn use_registry(state: &State, random: &mut SimRng) -> Option<Command> {
    use runyard_state::entity::DraftChange;
    use runyard_state::{RecordRegistryUse, RegistryAction};

    let attempts = state.unsettled_attempts.iter().filter(|attempt| attempt.task.run().is_some());
    let attempt = (*random.pick(&Vec::from_iter(attempts))?).clone();
    let draft = DraftChange::Alias { alias: name("challenger"), number: None };
    let action = match random.below(3) {
        0 => RegistryAction::UnrecordedRead,
        1 => RegistryAction::Change(name(MODEL), None),
        _ => RegistryAction::Draft(name(MODEL), draft),
    };
    Some(Command::RecordRegistryUse(Box::new(RecordRegistryUse { attempt, action })))
}

/// Only `n5` gets a health problem. It has no GPU, so every run can finish without it.
fn change_node(state: &State, random: &mut SimRng) -> Option<Command> {
    let entity = *random.pick(&Vec::from_iter(state.nodes.values()))?;
    let node = entity.name.clone();
    let trouble = random.chance(400).then(|| "a probe failed".to_owned());
    Some(match random.below(4) {
        0 => {
            let add = [("rack".to_owned(), random.below(3).to_string())].into();
            let (remove, principal) = (BTreeSet::new(), ADMIN.to_owned());
            Command::LabelNode(LabelNode { node, add, remove, principal })
        }
        1 => Command::SetDevices(SetDevices { node, devices: entity.devices.clone() }),
        2 if entity.ends_at.is_some() => {
            Command::SetHealth(SetHealth { node, health_problem: None, is_leaving: true })
        }
        2 => {
            let is_leaving = trouble.is_some() && state.version_records_departures();
            Command::SetHealth(SetHealth { node: name("n5"), health_problem: trouble, is_leaving })
        }
        _ => {
            let apart = trouble.into_iter().map(|reason| (String::new(), reason)).collect();
            Command::SetApart(SetUnreachableNodes { node: name("n5"), gang_exclusions: apart })
        }
    })
}

fn change_cluster(state: &State, random: &mut SimRng) -> Command {
    let reason = "the store is down".to_owned();
    match random.below(4) {
        0 => {
            let mut settings = state.settings;
            settings.backups.keep = random.between(1, 9) as u32;
            Command::SetSettings(SetSettings {
                backups: settings.backups,
                oldest_agent: settings.oldest_agent,
                allows_two_voters: settings.allows_two_voters,
                expected_revision: settings.revision,
                principal: ADMIN.to_owned(),
            })
        }
        1 => Command::NoteBackup(RecordBackup::Failed { reason }),
        2 => Command::RecordBlobMove(RecordBlobMove::SetFailure(Some(reason))),
        _ => Command::NoteStored(RecordStorageUsage {
            project: ProjectName::default_project(),
            stored: ByteSize(random.below(1 << 30)),
        }),
    }
}
