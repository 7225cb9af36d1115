//! Parses `secrets:`. At the top level it declares the secrets that the file uses; in a stage it
//! lists those that the stage receives.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::codes::Code;
use crate::model::SecretName;
use crate::read::context::ReadContext;
use crate::yaml::YamlNode;

/// Maximum number of names in a `secrets:` list; more than any project has.
const SECRETS_MAX: usize = 256;

/// Parses the secret names and returns each with its span.
pub(crate) fn read_secrets(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
) -> BTreeMap<SecretName, Range<usize>> {
    let mut names = BTreeMap::new();
    let items = cx.items(node, "`secrets`");
    if items.len() > SECRETS_MAX {
        let message = format!("`secrets` has {} names; the limit is {SECRETS_MAX}", items.len());
        cx.error(Code::OutOfRange, &node.span, message);
        return names;
    }

    for item in items {
        let Some(text) = cx.non_blank(item, "the name of a secret") else { continue };
        let name = match SecretName::new(text) {
            Ok(name) => name,
            Err(error) => {
                cx.error(Code::BadName, &item.span, error.to_string());
                cx.help("set the value with `runyard secrets set NAME`; never put it in the file");
                continue;
            }
        };

        if names.contains_key(&name) {
            let message = format!("duplicate name `{name}` in `secrets`");
            cx.error(Code::DuplicateKey, &item.span, message);
            continue;
        }
        names.insert(name, item.span.clone());
    }
    names
}
