//! Stores and removes project secrets, which are encrypted before they are proposed.

use crate::command::{RemoveSecret, SetSecret};
use crate::entity::Secret;
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum number of secrets per project. Each can be as large as a pipeline, and all are held in
/// memory.
pub const SECRETS_MAX: usize = 256;

impl State {
    pub(crate) fn set_secret(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetSecret,
    ) -> Result<CommandReply, CommandError> {
        let SetSecret { project, name, ciphertext, key_number, principal } = command;
        self.check_current_encryption_key(key_number)?;

        let key = (project, name);
        let previous_revision = self.secrets.get(&key).map_or(0, |secret| secret.revision);
        let (project, name) = &key;

        // Updating an existing secret does not count against the limit.
        if previous_revision == 0 {
            let count = self.secrets.keys().filter(|(owner, _)| owner == project).count();
            if count >= SECRETS_MAX {
                return Err(CommandError::Exhausted {
                    what: format!(
                        "project {project} has {count} secrets, and its limit is {SECRETS_MAX}; remove one \
                         first with `runyard secrets rm NAME`"
                    ),
                });
            }
        }

        let revision = previous_revision + 1;
        let set_at = self.clock.wall;
        let set_by = principal.clone();
        let secret = Secret { ciphertext, set_by, set_at, revision, key_number };
        let name = name.to_string();
        self.emit(ctx, Some(project), EventKind::SecretSet { name, revision, principal });
        self.secrets.insert_mut(key, secret.into());
        Ok(CommandReply::Done)
    }

    pub(crate) fn remove_secret(
        &mut self,
        ctx: &mut ApplyContext,
        command: RemoveSecret,
    ) -> Result<CommandReply, CommandError> {
        let RemoveSecret { project, name, principal } = command;
        let key = (project, name);
        let (project, name) = &key;
        if !self.secrets.remove_mut(&key) {
            return Err(CommandError::not_found("secret", name));
        }

        // A secret that a `notify:` block has used stays reserved until now.
        self.ci.notify_secrets.remove_mut(&key);
        let name = name.to_string();
        self.emit(ctx, Some(project), EventKind::SecretRemoved { name, principal });
        Ok(CommandReply::Done)
    }
}

#[cfg(test)]
mod tests {
    use runyard_pipeline_model::SecretName;
    use runyard_types::{ProjectName, TimestampMs, decode, encode};

    use super::*;
    use crate::clock::EntryTimestamp;
    use crate::command::{Command, SetVersion};
    use crate::entity::Ciphertext;

    fn project(name: &str) -> ProjectName {
        name.parse().expect("a name")
    }

    fn set(place: &str, name: &str, sealed: &[u8]) -> Command {
        let (project, name) = (project(place), SecretName::new(name).expect("a name"));
        let sealed = Ciphertext(sealed.to_vec());
        Command::SetSecret(SetSecret {
            project,
            name,
            ciphertext: sealed,
            key_number: 0,
            principal: "ada".into(),
        })
    }

    fn remove(place: &str, name: &str) -> Command {
        let (project, name) = (project(place), SecretName::new(name).expect("a name"));
        Command::RemoveSecret(RemoveSecret { project, name, principal: "ada".into() })
    }

    #[test]
    fn secrets_are_project_scoped_and_each_new_value_bumps_revision() {
        let mut state = State::default();
        let mut index = 0;
        let mut apply = |state: &mut State, command: Command| {
            index += 1;
            let at = EntryTimestamp { wall: TimestampMs(index), ..EntryTimestamp::default() };
            let applied = state.apply(index, at, command);
            let messages = applied.events.iter().map(|event| event.kind.message());
            let messages = messages.collect::<Vec<_>>().join("; ");
            applied.outcome.map(|_| messages).map_err(|refusal| refusal.to_string())
        };
        let early = apply(&mut state, set("vision", "KEY", b"x")).expect_err("too early");
        assert!(early.contains("cluster finalize"), "{early}");
        let raise = SetVersion { version: 2, principal: "ada".into() };
        apply(&mut state, Command::SetVersion(raise)).expect("nobody is behind");

        assert_eq!(apply(&mut state, set("vision", "KEY", &[0xfe; 9])), Ok("set by ada".into()));
        let again = apply(&mut state, set("vision", "KEY", &[0xff; 9])).expect("set");
        assert!(again.contains("revision 2"), "{again}");
        let key = (project("vision"), SecretName::new("KEY").expect("a name"));
        let stored_secret = state.secrets.get(&key).expect("it is there");
        assert_eq!(
            (stored_secret.ciphertext.0.as_slice(), stored_secret.revision),
            ([0xff; 9].as_slice(), 2)
        );
        assert_eq!((stored_secret.set_by.as_str(), stored_secret.set_at), ("ada", TimestampMs(4)));
        assert_eq!(decode::<State>("a state", &encode(&state)).expect("it can be read"), state);

        assert!(apply(&mut state, remove("speech", "KEY")).expect_err("none").contains("`KEY`"));
        apply(&mut state, remove("vision", "KEY")).expect("removed");
        assert!(state.secrets.is_empty());
        for number in 0..SECRETS_MAX {
            apply(&mut state, set("vision", &format!("K{number}"), b"x")).expect("set");
        }
        let full = apply(&mut state, set("vision", "KEY", b"x")).expect_err("full");
        assert!(full.contains("secrets rm"), "{full}");
        apply(&mut state, set("vision", "K0", b"y")).expect("another value needs no room");
        apply(&mut state, set("speech", "KEY", b"x")).expect("room of its own");
    }
}
