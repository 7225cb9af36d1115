//! Applies the steps of rotating the cluster's certificate authority (CA).

use crate::command::SetCaBundle;
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

impl State {
    pub(crate) fn set_ca_bundle(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetCaBundle,
    ) -> Result<CommandReply, CommandError> {
        let SetCaBundle { authorities, encryption_key_number, principal } = command;
        self.check_current_encryption_key(encryption_key_number)?;
        let current_revision = self.authorities.as_ref().map_or(0, |bundle| bundle.revision);
        if authorities.revision != current_revision + 1 {
            return Err(CommandError::conflict(
                "the cluster's CAs were changed concurrently; check them with `runyard cert ls` and try again",
            ));
        }

        // A rotation adds `next`, switches to it, and then retires the `previous` CA.
        let change = match (&authorities.next, &authorities.previous) {
            (Some(_), _) => self.wording().ca_added(),
            (None, Some(_)) => self.wording().ca_switched(),
            (None, None) => self.wording().ca_retired(),
        };
        self.emit(ctx, NO_PROJECT, EventKind::AuthorityChanged { change, principal });
        self.authorities = Some(authorities.into());
        Ok(CommandReply::Done)
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::{decode, encode};

    use super::*;
    use crate::clock::EntryTimestamp;
    use crate::command::Command;
    use crate::entity::{CaBundle, Ciphertext, StoredCa};
    use crate::version::STATE_VERSION;

    #[test]
    fn ca_bundle_revisions_must_be_sequential() {
        let mut state = State::default();
        let mut index = 0;
        let mut set = |state: &mut State, revision, next: Option<&str>| {
            index += 1;
            let authority = |name: &str| StoredCa {
                certificates: name.to_owned(),
                key: Ciphertext(name.as_bytes().to_vec()),
            };
            let (shown, next) = (authority("old"), next.map(authority));
            let authorities = CaBundle { revision, active: shown, next, previous: None };
            let command =
                SetCaBundle { authorities, encryption_key_number: 0, principal: "ada".into() };
            let command = Command::SetAuthorities(Box::new(command));
            let applied = state.apply(index, EntryTimestamp::default(), command);
            let message = applied.events.first().map(|event| event.kind.message());
            applied.outcome.map(|_| message).map_err(|refusal| refusal.to_string())
        };
        let old = encode(&state);
        assert!(!old.windows(11).any(|part| part == b"authorities"), "an older program reads it");
        let early = set(&mut state, 1, None).expect_err("too early");
        assert!(early.contains("cluster finalize"), "{early}");
        state.version = STATE_VERSION;
        let message = set(&mut state, 1, Some("new")).expect("set").expect("an event");
        assert!(message.contains("both are trusted, by ada"), "{message}");
        let late = set(&mut state, 1, Some("other")).expect_err("another was first");
        assert!(late.contains("changed concurrently"), "{late}");
        assert_eq!(decode::<State>("a state", &encode(&state)).expect("it can be read"), state);
        let message = set(&mut state, 2, None).expect("set").expect("an event");
        assert!(message.contains("only the new CA"), "{message}");
    }
}
