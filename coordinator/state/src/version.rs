//! The version of what `apply` does, and what is gated on it.
//!
//! Peers of two versions of the program share a log while a group is upgraded. All of them must make the same of each
//! entry, so `apply` goes by [`State::version`], which rises by `SetVersion` alone, and never by what a program knows.
//!
//! **Versions 1 to 3 are frozen.** Release 0.1.0 has version 3, so what `apply` does under these versions never changes, not even
//! to fix a bug. New behaviour of `apply` goes under version 4:
//!
//! 1. If `V4` does not exist yet, add `pub(crate) const V4: u32 = 4` below `V3` and set `NEWEST` to it. List the change in its doc comment.
//! 2. Give a new command `since V4` in the table in `command/mod.rs`. For a new field of an existing command, add an arm to
//!    `Command::fields_version`. [`State::admits`] then refuses it until `runyard cluster finalize` has raised the version.
//! 3. For a different effect of an existing command, add a predicate `self.version >= V4` to [`State`] below, and keep the old
//!    code for when it is false.
//! 4. Give new serialized fields `#[serde(default, skip_serializing_if = …)]`, so that a version 3 state encodes to the same bytes.
//!
//! Version 4 collects all such changes until a release has it. Then it is frozen too.

use runyard_pipeline::StageKind;
use runyard_types::{DurationMs, Launch};

use crate::command::{Command, WorkerStep};
use crate::error::CommandError;
use crate::state::State;

/// That of the first program. A new state begins with it, whatever program makes it: its log may be read by another.
/// Users, roles and their tokens are of it, too, though an older build can't read their commands: none was released.
pub(crate) const V1: u32 = 1;
/// Projects have secrets and quotas.
pub(crate) const V2: u32 = 2;
/// The version of release 0.1.0. It adds:
///
/// * Stages may be exclusive, run in containers, save checkpoints, ask for drivers, architectures and tainted nodes, and say what
///   becomes of devices that they leave idle.
/// * Attempts that leave their place go on elsewhere, and give way to what goes first. They know what they made of their devices and
///   what these cost. How long they have had their room goes by the summed clock. One of a group that began anew has no name of one
///   that it has forgotten, and so with revisions.
/// * It is noted since when a node is silent, how its devices are, when its host goes, when it will be away, how others reach it,
///   and since when a worker can't be ended. Operators give it labels.
/// * A log that was closed before its worker began can be opened again; one that was closed before its attempt ended for a lost shim
///   stays closed. A stage that runs again after it was restored from the cache has its events.
/// * The list of a long log's segments names the one before it.
/// * Peers compare their states, and one that has another stops. One can take another's place.
/// * The group has settings, saves its state by itself, and upgrades its agents. It forgets tokens that have been over for long.
///   Its certificate authority and its sealing key can be replaced.
/// * What users change is made once, however often they ask for it.
/// * Quotas bound stored bytes and GPUs, too, and it is noted who has stored all that he may.
/// * A deploy stage that failed says what serves in place of its revision.
/// * An alias keeps its last move, and no others.
pub(crate) const V3: u32 = 3;
/// The newest version. It stays [`V3`] until a change needs version 4.
const NEWEST: u32 = V3;
/// The newest state version that this program knows. The feature `next-version` makes one that claims to be the next.
pub const STATE_VERSION: u32 = if cfg!(feature = "next-version") { NEWEST + 1 } else { NEWEST };

impl Command {
    /// The state version that it came with: an older program can't read it, or would make something else of it.
    fn since(&self) -> u32 {
        self.variant_version().max(self.fields_version())
    }

    /// Returns the state version that the command's fields need. Fields that came later than their variant are listed here.
    fn fields_version(&self) -> u32 {
        match self {
            Self::SetQuota(set) if set.quota.stored.is_some() || set.quota.gpus.is_some() => V3,
            Self::Once(once) => once.command.since(),
            Self::ReportWorkers(report) if report.items.iter().any(|(_, step)| is_idle(step)) => V3,
            Self::NodeHello(hello)
                if hello
                    .devices
                    .iter()
                    .any(|one| one.busy.is_some() || !one.versions.is_unknown()) =>
            {
                V3
            }
            Self::NodeHello(hello) if !hello.containers.is_empty() => V3,
            Self::NodeHello(hello) if hello.until.is_some() || !hello.taints.is_empty() => V3,
            Self::NodeHello(hello) if !hello.reach.is_plain() => V3,
            Self::ArchiveRuns(part) if !part.replicas.is_empty() || part.behind.is_some() => V3,
            Self::SubmitRun(run) if run.again.is_some() => V3,
            Self::SubmitRun(run) => {
                let needs = run.pipeline.stages.iter().map(|stage| {
                    let deploys = matches!(stage.kind, StageKind::Deploy(_));
                    match (stage.lease, stage.secrets.is_empty()) {
                        _ if stage.launch == Launch::Torchrun
                            || stage.image.is_some()
                            || stage.checkpoint.is_some()
                            || stage.idle.is_some()
                            || stage.resources.constraints.is_some() =>
                        {
                            V3
                        }
                        (Some(_), _) => V3,
                        (None, true) => V1,
                        (None, false) if deploys => V3,
                        (None, false) => V2,
                    }
                });
                needs.max().unwrap_or(V1)
            }
            Self::FinishAttempt(end) if !end.used.is_empty() => V3,
            Self::Deploy(deploy)
                if !deploy.spec.secrets.is_empty()
                    || deploy.spec.image.is_some()
                    || deploy.spec.resources.constraints.is_some() =>
            {
                V3
            }
            _ => V1,
        }
    }
}

fn is_idle(step: &WorkerStep) -> bool {
    matches!(step, WorkerStep::Idle { .. })
}

impl State {
    /// Whether a command may be proposed: a peer that runs an older program must be able to follow.
    ///
    /// # Errors
    /// That the upgrade has to be ended first.
    pub fn admits(&self, command: &Command) -> Result<(), CommandError> {
        if command.since() <= self.version {
            return Ok(());
        }
        Err(CommandError::precondition(format!(
            "this needs state version {}, and the group still goes by {}; when all coordinators are upgraded, `runyard cluster finalize` raises it",
            command.since(),
            self.version
        )))
    }

    /// The summed clock, for what is noted of attempts beside the wall time, which may jump.
    pub(crate) fn steady(&self) -> Option<DurationMs> {
        (self.version >= V3).then_some(self.clock.elapsed)
    }

    /// Whether the list of a log's segments may name another before it: older programs read none but the newest.
    pub fn chains_lists(&self) -> bool {
        self.version >= V3
    }

    /// Whether runs know who had them done again.
    pub fn knows_who_retried(&self) -> bool {
        self.version >= V3
    }

    /// Whether replicas leave for the archive, and runs can be deleted.
    pub fn archives_all(&self) -> bool {
        self.version >= V3
    }

    /// Whether the group saves its state by itself.
    pub fn saves_itself(&self) -> bool {
        self.version >= V3
    }

    /// Whether it is heard what becomes of a node's devices during its session, and what attempts made of them.
    pub fn hears_devices(&self) -> bool {
        self.version >= V3
    }

    /// Whether attempts know what their devices cost.
    pub(crate) fn notes_prices(&self) -> bool {
        self.version >= V3
    }

    /// Whether stages may run in containers, and it is known which nodes can do that.
    pub fn runs_containers(&self) -> bool {
        self.version >= V3
    }

    /// Whether attempts can be asked to leave their place.
    pub fn evicts(&self) -> bool {
        self.version >= V3
    }

    /// Whether nodes may say when their hosts go.
    pub fn knows_ends_of_nodes(&self) -> bool {
        self.version >= V3
    }

    /// Whether it is known how other nodes reach one, beside its address, and whether they do.
    pub fn knows_ways_between_nodes(&self) -> bool {
        self.version >= V3
    }

    /// Whether nodes have taints.
    pub fn has_taints(&self) -> bool {
        self.version >= V3
    }

    /// Whether it is noted which workers of a node can't be ended, and why as it is now.
    pub(crate) fn notes_wedged(&self) -> bool {
        self.version >= V3
    }

    /// Whether there may be exclusive stages.
    pub(crate) fn has_leases(&self) -> bool {
        self.version >= V3
    }

    /// Whether the names of forgotten attempts and revisions are left out, and the workers of such attempts stopped.
    pub(crate) fn tells_attempts_apart(&self) -> bool {
        self.version >= V3
    }

    /// Whether a stage that was restored from the cache and is done again counts as any other.
    pub(crate) fn tells_reruns(&self) -> bool {
        self.version >= V3
    }

    /// Whether a seal of no bytes that is no end takes back that the log has ended.
    pub(crate) fn takes_ends_back(&self) -> bool {
        self.version >= V3
    }

    /// Whether a log that is closed with something in it stays so when its attempt's end can't say how long it is.
    pub(crate) fn keeps_known_ends(&self) -> bool {
        self.version >= V3
    }

    /// Whether it is noted when a token ends, and such are forgotten.
    pub(crate) fn forgets_tokens(&self) -> bool {
        self.version >= V3
    }

    /// Whether answers are remembered, so that a change is made once though it is asked for again.
    pub fn remembers_answers(&self) -> bool {
        self.version >= V3
    }

    /// Whether a deploy stage that failed says what serves in place of its revision.
    pub(crate) fn tells_what_serves(&self) -> bool {
        self.version >= V3
    }

    /// Whether an alias has all its moves, however many.
    pub(crate) fn keeps_moves(&self) -> bool {
        self.version < V3
    }

    /// How it is said that somebody cancelled a run: what the next version changes, for tests of upgrades.
    pub(crate) fn cancelled_word(&self) -> &'static str {
        let is_next = cfg!(feature = "next-version") && self.version > NEWEST;
        if is_next { "called off" } else { "cancelled" }
    }
}
