//! Reads a user's name and groups from claims.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::error::OidcError;

/// A user for whom the provider vouches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Identifies the user at this provider for good.
    pub subject: String,
    /// What the user is called, or empty. It can change, and need not be unique.
    pub name: String,
    pub groups: BTreeSet<String>,
}

/// Returns the user name, or else the part of the email address before the `@`.
pub(crate) fn name(claims: &Value) -> Option<&str> {
    let names = ["preferred_username", "email"].into_iter();
    names.filter_map(|claim| claims[claim].as_str()?.split('@').next()).find(|it| !it.is_empty())
}

/// Returns the groups in `claim`, or `None` if it is absent. A name that no claim has is read as a
/// path, such as `realm_access.roles`.
pub(crate) fn groups(claims: &Value, claim: &str) -> Result<Option<BTreeSet<String>>, OidcError> {
    let nested = || claim.split('.').try_fold(claims, |object, key| object.get(key));
    let values = match claims.get(claim).or_else(nested) {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::Array(values)) => values.as_slice(),
        Some(value) => std::slice::from_ref(value),
    };

    let groups: Option<BTreeSet<String>> =
        values.iter().map(|value| value.as_str().map(str::to_owned)).collect();
    groups.map(Some).ok_or_else(|| {
        OidcError::Provider(format!(
            "the claim `{claim}` is not a list of group names; an admin can name another with `runyard sso \
             set --groups-claim NAME`"
        ))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn groups_are_a_list_or_one_text_under_a_name_or_a_path() {
        let claims = json!({
            "https://x.example/groups": ["a", "b"], "realm": { "roles": "c" }, "none": [], "ids": [1],
        });
        let count = |claim| groups(&claims, claim).map(|found| found.map(|it| it.len()));
        assert_eq!(count("https://x.example/groups"), Ok(Some(2)));
        assert_eq!(count("realm.roles"), Ok(Some(1)));
        assert_eq!([count("none"), count("absent")], [Ok(Some(0)), Ok(None)]);
        assert!(count("ids").is_err() && count("realm").is_err());
    }

    #[test]
    fn name_falls_back_to_the_email_address() {
        assert_eq!(
            name(&json!({ "preferred_username": "", "email": "ada@x.example" })),
            Some("ada")
        );
        assert_eq!(name(&json!({ "sub": "1" })), None);
    }
}
