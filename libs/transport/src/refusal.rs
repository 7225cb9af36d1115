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
    /// The coordinator maps only groups of single sign-on.
    GroupRequired,
}

impl RefusalKind {
    const ALL: [Self; 4] =
        [Self::IncompleteUpload, Self::ProtectedAlias, Self::NoAdminToken, Self::GroupRequired];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::IncompleteUpload => "incomplete_upload",
            Self::ProtectedAlias => "protected_alias",
            Self::NoAdminToken => "no_admin_token",
            Self::GroupRequired => "group_required",
        }
    }

    /// Adds this kind to the metadata of `status`.
    pub fn mark(self, mut status: Status) -> Status {
        status.metadata_mut().insert(HEADER, MetadataValue::from_static(self.as_str()));
        status
    }

    /// Returns the kind of a refusal by a coordinator of any release.
    pub fn of(status: &Status) -> Option<Self> {
        match status.metadata().get(HEADER) {
            Some(name) => Self::ALL.into_iter().find(|kind| *name == kind.as_str()),
            None => Self::of_frozen_message(status.message()),
        }
    }

    /// For coordinators before 0.6.0, and for the replies that the state stores.
    pub fn of_frozen_message(message: &str) -> Option<Self> {
        let kinds = [
            (FrozenText::IncompleteUpload, Self::IncompleteUpload),
            (FrozenText::ProtectedAlias, Self::ProtectedAlias),
            (FrozenText::NeedsAdmin, Self::NoAdminToken),
            (FrozenText::LoginCannotCreateTokens, Self::NoAdminToken),
            (FrozenText::GroupRequired, Self::GroupRequired),
        ];
        kinds.into_iter().find(|(text, _)| text.is_in(message)).map(|(_, kind)| kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_decides_and_the_words_count_only_without_it() {
        let old = Status::failed_precondition("m@champion is protected");
        assert_eq!(RefusalKind::of(&old), Some(RefusalKind::ProtectedAlias));
        for kind in RefusalKind::ALL {
            assert_eq!(RefusalKind::of(&kind.mark(old.clone())), Some(kind));
        }
        assert_eq!(RefusalKind::of(&Status::failed_precondition("no")), None);
    }
}
