//! The kinds of the refusals that a client handles otherwise than by showing them.

use runyard_types::FrozenText;
use tonic::Status;
use tonic::metadata::MetadataValue;

const HEADER: &str = "runyard-refusal";

/// Why a coordinator has refused a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalKind {
    /// The store lacks a part of a tree that was just uploaded.
    IncompleteUpload,
    /// Only a gate or an override can move the alias.
    ProtectedAlias,
    /// The caller is logged in, but as no admin, or in a way that cannot create tokens.
    NoAdminToken,
}

impl RefusalKind {
    const ALL: [Self; 3] = [Self::IncompleteUpload, Self::ProtectedAlias, Self::NoAdminToken];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::IncompleteUpload => "incomplete_upload",
            Self::ProtectedAlias => "protected_alias",
            Self::NoAdminToken => "no_admin_token",
        }
    }

    /// Adds this kind to the metadata of `status`.
    pub fn mark(self, mut status: Status) -> Status {
        status.metadata_mut().insert(HEADER, MetadataValue::from_static(self.as_str()));
        status
    }

    /// Returns the kind with which the coordinator has marked `status`.
    pub fn of(status: &Status) -> Option<Self> {
        let name = status.metadata().get(HEADER)?;
        Self::ALL.into_iter().find(|kind| *name == kind.as_str())
    }

    /// Returns the kind of a refusal by the state, which stores only its text.
    pub fn of_frozen_message(message: &str) -> Option<Self> {
        let kinds = [
            (FrozenText::ProtectedAlias, Self::ProtectedAlias),
            (FrozenText::LoginCannotCreateTokens, Self::NoAdminToken),
        ];
        kinds.into_iter().find(|(text, _)| text.is_in(message)).map(|(_, kind)| kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_metadata_decides() {
        let unmarked = Status::failed_precondition("m@champion is protected");
        assert_eq!(RefusalKind::of(&unmarked), None);
        for kind in RefusalKind::ALL {
            assert_eq!(RefusalKind::of(&kind.mark(unmarked.clone())), Some(kind));
        }
    }
}
