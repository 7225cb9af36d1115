//! What the common identity providers say about a user, when set up as the manual describes.

use serde_json::{Value, json};

const ENTRA_GROUPS_MAX: usize = 200;

/// The identity provider to imitate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MockVendor {
    /// Sends no groups, and `hd` only for an account of a Workspace.
    Google,
    /// Sends `xms_edov` instead of `email_verified`, and a pointer instead of too many groups.
    Entra,
    /// The org authorization server. Groups need their scope, and are only in userinfo, as is `email_verified`.
    Okta,
    /// Its group mapper sends paths. Realm roles are only in the access token.
    Keycloak,
}

/// An account at a provider. Its subject is `1`.
#[derive(Clone, Copy, Debug)]
pub struct MockAccount<'a> {
    pub email: &'a str,
    pub is_verified: bool,
    pub workspace: Option<&'a str>,
    pub groups: &'a [&'a str],
}

impl MockVendor {
    pub(crate) fn scopes(self) -> &'static [&'static str] {
        match self {
            Self::Okta => &["openid", "profile", "email", "groups"],
            Self::Google | Self::Entra | Self::Keycloak => &["openid", "profile", "email"],
        }
    }

    /// Returns the claims of the ID token and those of userinfo.
    pub(crate) fn claims(self, account: MockAccount<'_>, scopes: &[&str]) -> (Value, Value) {
        let MockAccount { email, is_verified, workspace, groups } = account;
        let mut thin = json!({ "preferred_username": email, "email": email });
        let mut full = json!({ "sub": "1", "email": email, "email_verified": is_verified });
        match self {
            Self::Google => {
                if let Some(domain) = workspace {
                    full["hd"] = json!(domain);
                }
                (full.clone(), full)
            }
            Self::Entra => {
                thin["xms_edov"] = json!(is_verified);
                if groups.len() > ENTRA_GROUPS_MAX {
                    thin["_claim_names"] = json!({ "groups": "src1" });
                    thin["_claim_sources"] =
                        json!({ "src1": { "endpoint": "https://graph.invalid" } });
                } else if !groups.is_empty() {
                    thin["groups"] = json!(groups);
                }
                (thin, json!({ "sub": "1", "email": email }))
            }
            Self::Okta => {
                if scopes.contains(&"groups") {
                    full["groups"] = json!(groups);
                }
                (thin, full)
            }
            Self::Keycloak => {
                full["groups"] = groups.iter().map(|group| format!("/{group}")).collect();
                (full.clone(), full)
            }
        }
    }
}
