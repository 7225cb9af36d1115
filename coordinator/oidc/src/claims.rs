//! Reads a user's name, groups and address from claims.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::error::OidcError;

const GOOGLE_ISSUER: &str = "https://accounts.google.com";

/// The claims that can give a role. Those that the ID token lacks cost a further request.
#[derive(Debug, Clone, Copy)]
pub struct WantedClaims<'a> {
    /// The name of the claim with the groups.
    pub groups: &'a str,
    pub email: bool,
}

/// A user for whom the provider vouches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Identifies the user at this provider for good.
    pub subject: String,
    /// What the user is called, or empty. It can change, and need not be unique.
    pub name: String,
    pub groups: BTreeSet<String>,
    /// Whether the provider left the groups out, because there are too many.
    pub has_group_overage: bool,
    /// The address as the provider spells it, if the provider vouches for it.
    pub verified_email: Option<String>,
    /// The Google Workspace that manages the account: the claim `hd`, never a part of the address.
    pub hosted_domain: Option<String>,
}

impl WantedClaims<'_> {
    pub(crate) fn needs_userinfo(self, id_claims: &Value) -> Result<bool, OidcError> {
        let wants_email = self.email || self.groups == "email";
        Ok(groups(id_claims, self.groups)?.is_none()
            || name(id_claims).is_none()
            || (wants_email && email_flag(id_claims).is_none()))
    }
}

impl Identity {
    /// Reads each fact from the ID token, or else from `userinfo`, which may be `null`.
    pub(crate) fn from_claims(
        subject: String,
        id_claims: &Value,
        userinfo: &Value,
        groups_claim: &str,
    ) -> Result<Self, OidcError> {
        // Failing leaves the user's roles and other logins as they are.
        if groups_claim == "email" && email_flag(id_claims).or(email_flag(userinfo)).is_none() {
            return Err(OidcError::Provider(
                "roles come from your address (`--groups-claim email`), but the identity provider does not say \
                 whether it is verified; ask an admin to make it send `email_verified`, or in Entra ID to add \
                 the optional claims `email` and `xms_edov` to the ID token"
                    .to_owned(),
            ));
        }

        let verified_email = verified_email(id_claims, userinfo).map(str::to_owned);
        let found = match groups(id_claims, groups_claim)? {
            _ if groups_claim == "email" => Some(BTreeSet::from_iter(verified_email.clone())),
            None => groups(userinfo, groups_claim)?,
            found => found,
        };

        Ok(Self {
            subject,
            name: name(id_claims).or_else(|| name(userinfo)).unwrap_or_default().to_owned(),
            has_group_overage: found.is_none() && has_group_overage(id_claims, groups_claim),
            groups: found.unwrap_or_default(),
            verified_email,
            hosted_domain: id_claims["hd"].as_str().map(str::to_owned),
        })
    }
}

/// Returns whether `claims` call their address verified, if they say. Entra ID has only `xms_edov`.
fn email_flag(claims: &Value) -> Option<bool> {
    let flags = [&claims["email_verified"], &claims["xms_edov"]];
    let flag = flags.into_iter().find(|flag| !flag.is_null())?;
    // Some providers send the flag as text.
    Some(flag.as_bool().unwrap_or(matches!(flag.as_str(), Some("true" | "1"))))
}

fn verified_email<'a>(id_claims: &'a Value, userinfo: &'a Value) -> Option<&'a str> {
    // Read the flag and the address from the same source, because the two sources can differ.
    let source = if email_flag(id_claims).is_none() { userinfo } else { id_claims };
    let email = source["email"].as_str()?;
    let is_verified = email_flag(source)?;

    // A personal Google account keeps a company's address as verified after its owner has left.
    let is_foreign_to_google = id_claims["iss"] == GOOGLE_ISSUER
        && id_claims["hd"].is_null()
        && !email.ends_with("@gmail.com");
    (is_verified && !is_foreign_to_google).then_some(email)
}

fn has_group_overage(id_claims: &Value, claim: &str) -> bool {
    !id_claims["_claim_names"][claim].is_null()
        || (claim == "groups" && id_claims["hasgroups"] == true)
}

/// Returns the user name, or else the part of the email address before the `@`.
fn name(claims: &Value) -> Option<&str> {
    let names = ["preferred_username", "email"].into_iter();
    names.filter_map(|claim| claims[claim].as_str()?.split('@').next()).find(|it| !it.is_empty())
}

/// Returns the groups in `claim`, or `None` if it is absent. A name that no claim has is read as a
/// path, such as `realm_access.roles`.
fn groups(claims: &Value, claim: &str) -> Result<Option<BTreeSet<String>>, OidcError> {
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

    #[test]
    fn address_is_verified_only_by_the_flag_beside_it() {
        let with = |flag: Value| json!({ "email": "ada@x.example", "email_verified": flag });
        let other = json!({ "email": "bo@x.example", "email_verified": true });
        assert_eq!(verified_email(&with(json!("true")), &other), Some("ada@x.example"));
        assert_eq!(verified_email(&with(json!("false")), &other), None);
        assert_eq!(verified_email(&with(Value::Null), &other), Some("bo@x.example"));
        assert_eq!(verified_email(&with(Value::Null), &json!({ "email_verified": true })), None);
    }

    #[test]
    fn address_as_the_group_fails_with_a_remedy_if_no_flag_is_sent() {
        let claims = json!({ "email": "ada@x.example" });
        let read = |claim: &str| Identity::from_claims("1".into(), &claims, &claims, claim);
        assert!(read("email").expect_err("no flag").to_string().contains("xms_edov"));
        assert_eq!(read("groups").expect("groups need no flag").verified_email, None);
    }

    #[test]
    fn google_vouches_only_for_addresses_that_it_hosts() {
        let is_verified = |email: &str, hd: Option<&str>| {
            let claims =
                json!({ "iss": GOOGLE_ISSUER, "email": email, "email_verified": true, "hd": hd });
            verified_email(&claims, &Value::Null).is_some()
        };
        assert!(is_verified("ada@x.example", Some("x.example")));
        assert!(is_verified("ada@gmail.com", None));
        assert!(!is_verified("ada@x.example", None));
    }
}
