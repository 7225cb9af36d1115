//! The group's certificate authorities, as this coordinator goes by them: one, or two while one follows the other.
//!
//! The first lies beside the log. All that came after it are in the state, sealed, so that each coordinator has them whenever
//! it comes as far; see `docs/decisions/0099-an-authority-follows-another-while-both-are-trusted.md`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use runyard_proto::agent::{RenewNow, ToAgent, to_agent};
use runyard_state::State;
use runyard_state::entity::{self, Sealing};
use runyard_transport::TlsIdentity;
use runyard_transport::ca::{Ca, CaError};
use rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

use crate::backup::SealingKey;
use crate::config::{self, InitError};
use crate::core::{Core, Group};
use crate::errors::chain;
use crate::reconcile::Pass;
use crate::truth::Truth;

/// Between two tries to go by others.
const AGAIN: Duration = Duration::from_secs(5);
/// Between two looks at the state: under load it changes all the time, and each look wakes a thread.
const REST: Duration = Duration::from_millis(100);
/// Agents that are asked to renew their certificates at one time.
const AGENTS_AT_ONCE: usize = 100;
/// The pause before the next of them are asked.
const NEXT_AGENTS: Duration = Duration::from_secs(1);
/// Between two looks at what agents know, where none is behind.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// This coordinator can't go by the group's authorities.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error(
        "the key of the group's certificate authority does not open with the `sealing.key` of this coordinator; copy that of another one, or put another coordinator in its place"
    )]
    Sealed,
    #[error(
        "the `sealing.key` of this coordinator does not lead to the one that the group has now: it is not the group's, or too many came after it; copy that of another one and start this one again, or put another coordinator in its place"
    )]
    OtherKey,
    #[error(transparent)]
    Kept(#[from] InitError),
}

/// Whose certificates are good.
#[derive(Debug)]
pub(crate) struct Authorities {
    /// The state's; 0 for the one that lies beside the log.
    revision: u64,
    /// What coordinators show is from this one.
    pub(crate) shown: Ca,
    /// The one that is to follow it.
    pub(crate) next: Option<Ca>,
    /// The one before it.
    pub(crate) last: Option<Ca>,
}

impl Authorities {
    pub(crate) fn alone(shown: Ca) -> Self {
        Self { revision: 0, shown, next: None, last: None }
    }

    /// Those that were kept in `dir` last; `first` where there were no others.
    pub(crate) fn kept(
        dir: &Path,
        first: Ca,
        group: &str,
        key: &SealingKey,
    ) -> Result<Self, AuthorityError> {
        match config::kept_authorities(dir)? {
            Some(known) => Self::open(&known, group, key),
            None => Ok(Self::alone(first)),
        }
    }

    /// Those of a state, if they are newer. They are kept in `dir` first: whoever hears that this coordinator shows another
    /// certificate may trust the one before no more, and it must not come back with that.
    pub(crate) fn newer(
        &self,
        state: &State,
        dir: &Path,
        group: &str,
        key: &SealingKey,
    ) -> Result<Option<Self>, AuthorityError> {
        let Some(known) = self.newer_of(state) else { return Ok(None) };
        let newer = Self::open(known, group, key)?;
        config::keep_authorities(dir, known)?;
        Ok(Some(newer))
    }

    /// Whoever comes back, or has just entered, may be ahead of the state that it has.
    fn newer_of<'a>(&self, state: &'a State) -> Option<&'a entity::Authorities> {
        state.authorities.as_deref().filter(|known| known.revision > self.revision)
    }

    fn open(
        known: &entity::Authorities,
        group: &str,
        key: &SealingKey,
    ) -> Result<Self, AuthorityError> {
        let open = |one: &entity::Authority| {
            let opened = key.open(group, &one.key.0).ok_or(AuthorityError::Sealed)?;
            Ca::from_pem(&one.certificates, &opened).map_err(|_| AuthorityError::Sealed)
        };
        Ok(Self {
            revision: known.revision,
            shown: open(&known.shown)?,
            next: known.next.as_ref().map(open).transpose()?,
            last: known.last.as_ref().map(open).transpose()?,
        })
    }

    /// The one that signs for agents.
    pub(crate) fn newest(&self) -> &Ca {
        self.next.as_ref().unwrap_or(&self.shown)
    }

    /// All that are trusted.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Ca> {
        std::iter::once(&self.shown).chain(&self.next).chain(&self.last)
    }

    pub(crate) fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.all().map(|ca| ca.certificate().clone()).collect()
    }

    /// The fingerprints of all, sorted.
    fn pins(&self) -> Vec<String> {
        let mut pins: Vec<String> = self.all().map(|ca| ca.pin().to_string()).collect();
        pins.sort();
        pins
    }

    /// What this coordinator shows to users and agents. Hosts that name constraints forbid are left out.
    pub(crate) fn issue_server(
        &self,
        hosts: &[String],
        now: SystemTime,
    ) -> Result<TlsIdentity, CaError> {
        let (permitted, forbidden): (Vec<_>, Vec<_>) =
            hosts.iter().cloned().partition(|host| self.shown.permits(host, now));
        for host in forbidden {
            tracing::warn!(
                host,
                "left out of the server's certificate: the name constraints of the group's authority forbid it"
            );
        }
        let identity = self.shown.issue_server(&permitted, now)?;
        Ok(TlsIdentity { client_roots: self.certificates(), ..identity })
    }

    /// What it shows to other coordinators.
    pub(crate) fn issue_peer(&self, id: u64, now: SystemTime) -> Result<TlsIdentity, CaError> {
        let identity = self.shown.issue_peer(id, now)?;
        Ok(TlsIdentity { client_roots: self.certificates(), ..identity })
    }
}

impl Group {
    /// The authorities of now.
    pub(crate) fn authorities(&self) -> Arc<Authorities> {
        self.authorities.load_full()
    }

    /// Those of a state, which may be newer than what this coordinator goes by.
    pub(crate) fn authorities_of(&self, state: &State) -> Result<Arc<Authorities>, AuthorityError> {
        let held = self.authorities();
        match held.newer_of(state) {
            Some(known) => {
                let key = self.sealing_key_of(state)?;
                Authorities::open(known, &self.id, &key).map(Arc::new)
            }
            None => Ok(held),
        }
    }

    /// The sealing key that a state goes by.
    pub(crate) fn sealing_key_of(&self, state: &State) -> Result<Arc<SealingKey>, AuthorityError> {
        self.sealer.key_of(&self.id, state)
    }

    /// Seals an authority for a state.
    pub(crate) fn seal(&self, state: &State, ca: &Ca) -> Result<entity::Authority, tonic::Status> {
        let key = self.sealing_key_of(state);
        let key = key.map_err(|error| tonic::Status::internal(chain(&error)))?;
        let key = key.seal(&self.id, ca.key_der());
        let key = key.map_err(|error| tonic::Status::internal(error.to_string()))?;
        Ok(entity::Authority { certificates: ca.to_pem(), key: Sealing(key) })
    }
}

/// Goes by what the state says, until the coordinator stops: with each change, it shows other certificates.
pub(crate) async fn follow(truth: Truth, group: Arc<Group>, dir: PathBuf, stop: CancellationToken) {
    let (mut changes, mut is_shown) = (truth.watch(), true);
    loop {
        changes.mark_unchanged();
        let taken = take_over(&truth, &group, &dir, is_shown).await;
        is_shown = taken.is_ok();
        let change = async {
            match taken {
                Ok(()) => {
                    tokio::time::sleep(REST).await;
                    changes.changed().await.is_ok()
                }
                Err(why) => {
                    tracing::error!(%why, "the group's new authority or sealing key is not taken up yet");
                    tokio::time::sleep(AGAIN).await;
                    true
                }
            }
        };
        // Cancel-safe: a clock, and a value that is observed.
        if stop.run_until_cancelled(change).await != Some(true) {
            return;
        }
    }
}

/// Takes up what is newer, and has certificates made of new authorities unless these are shown.
async fn take_over(truth: &Truth, group: &Group, dir: &Path, is_shown: bool) -> Result<(), String> {
    let (held, state) = (group.authorities(), Arc::clone(&truth.view().state));
    let sealing_key = group.sealing_key_of(&state).map_err(|error| chain(&error))?;
    let newer = held.newer(&state, dir, &group.id, &sealing_key);
    match newer.map_err(|error| chain(&error))? {
        Some(newer) => group.authorities.store(Arc::new(newer)),
        None if is_shown => return Ok(()),
        None => {}
    }
    group.certificates.renew().await?;
    tracing::info!(pins = ?group.authorities().pins(), "the group has other authorities");
    Ok(())
}

/// Has agents renew their certificates that don't know yet, or still, whom to believe: with a new one they learn it. Each is
/// asked once in a session, and begins another when it has.
pub(crate) async fn pass(core: Core) -> Result<Pass, tonic::Status> {
    let (view, held) = (core.truth.view(), core.group.authorities());
    if view.state.authorities.is_none() {
        return Ok(Pass::Asleep);
    }
    // Who renewed now would get those of before: `follow` has yet to take up the new ones.
    if held.newer_of(&view.state).is_some() {
        return Ok(Pass::In(NEXT_AGENTS));
    }
    let pins = held.pins();
    let behind = core.live.ask_to_renew(&pins, AGENTS_AT_ONCE);
    for session in &behind {
        let message = ToAgent { message: Some(to_agent::Message::Renew(RenewNow {})) };
        // There was room a moment ago; one that lacks it now is asked in its next session.
        let _ = session.try_send(Box::new(message));
    }
    Ok(Pass::In(if behind.is_empty() { LOOK_EVERY } else { NEXT_AGENTS }))
}

#[cfg(test)]
mod tests {
    use runyard_transport::Pin;

    use super::*;
    use crate::http::testing::Stage;

    /// Where one authority follows the other, step by step.
    struct Rotation {
        old: Ca,
        new: Ca,
        key: SealingKey,
    }

    fn made() -> Ca {
        Ca::create("test", SystemTime::now()).expect("a CA")
    }

    impl Rotation {
        fn new() -> Self {
            Self { old: made(), new: made(), key: SealingKey::generate().expect("random bytes") }
        }

        fn state(&self, revision: u64) -> State {
            let sealed = |ca: &Ca| entity::Authority {
                certificates: ca.to_pem(),
                key: Sealing(self.key.seal("group", ca.key_der()).expect("sealed")),
            };
            let (old, new) = (sealed(&self.old), sealed(&self.new));
            let authorities = match revision {
                1 => entity::Authorities { revision, shown: old, next: Some(new), last: None },
                2 => entity::Authorities { revision, shown: new, next: None, last: Some(old) },
                _ => entity::Authorities { revision, shown: new, next: None, last: None },
            };
            let mut state = State::default();
            state.authorities = Some(authorities.into());
            state
        }
    }

    #[test]
    fn f42_a_coordinator_goes_on_with_the_newest_authorities_that_it_has_ever_heard_of() {
        let rotation = Rotation::new();
        let (old, new) = (rotation.old.pin(), rotation.new.pin());
        let (folder, key) = (tempfile::tempdir().expect("a folder"), &rotation.key);
        let kept = || Authorities::kept(folder.path(), made(), "group", key).expect("read");
        let steps: [(Pin, Pin, usize); 3] = [(old, new, 2), (new, new, 2), (new, new, 1)];
        for (revision, (shown, signs, trusted)) in (1..).zip(steps) {
            let state = rotation.state(revision);
            let newer = kept().newer(&state, folder.path(), "group", key).expect("it opens");
            for held in [newer.expect("it is newer"), kept()] {
                let pins = (held.shown.pin(), held.newest().pin(), held.all().count());
                assert_eq!(pins, (shown, signs, trusted));
            }
        }
        // After a power cut its log may end before what others had heard of it.
        for revision in 1..=3 {
            let state = rotation.state(revision);
            let older = kept().newer(&state, folder.path(), "group", key).expect("it opens");
            assert!(older.is_none(), "{revision}");
        }
        let other = SealingKey::generate().expect("random bytes");
        let refused = Authorities::kept(folder.path(), made(), "group", &other).err();
        assert!(matches!(refused, Some(AuthorityError::Sealed)), "{refused:?}");
    }

    #[tokio::test]
    async fn agents_are_looked_at_again_soon_while_the_leader_has_yet_to_take_up_new_authorities() {
        let folder = tempfile::tempdir().expect("a folder");
        let stage = Stage::going_on(Rotation::new().state(1), folder).await;
        let again = pass(stage.core.clone()).await.expect("it leads");
        // By the authorities of before nobody is behind, and the next look would be a late one.
        assert!(matches!(again, Pass::In(pause) if pause == NEXT_AGENTS));
    }
}
