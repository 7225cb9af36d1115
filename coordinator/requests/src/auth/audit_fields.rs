//! Formats request fields other than the subject for the audit log, such as the role granted to a
//! user.

use tonic::Status;

use super::request_peek::{ProtoFieldValue, field, string_field};
use crate::rpc_policy::AuditField;

/// Formats the `audit_fields` of an encoded message, as in `role admin, disabled no`. Unset fields
/// are omitted.
pub(super) fn format_fields(message: &[u8], audit_fields: &[AuditField]) -> Result<String, Status> {
    let mut parts = Vec::new();
    for audit_field in audit_fields {
        match *audit_field {
            AuditField::Text(number, label) => match string_field(message, number)? {
                "" => {}
                value => parts.push(format!("{label} {}", quote_unless_word(value))),
            },
            AuditField::Number(number, label) => {
                if let Some(ProtoFieldValue::Number(value)) = field(message, number)? {
                    parts.push(format!("{label} {value}"));
                }
            }
            AuditField::Flag(number, label) => {
                if let Some(ProtoFieldValue::Number(value)) = field(message, number)? {
                    parts.push(format!("{label} {}", if value == 0 { "no" } else { "yes" }));
                }
            }
            AuditField::Either(number, if_set, if_unset) => {
                let value = field(message, number)?;
                let is_set =
                    matches!(value, Some(ProtoFieldValue::Number(1..) | ProtoFieldValue::Bytes(_)));
                parts.push(if is_set { if_set } else { if_unset }.to_owned());
            }
        }
    }
    Ok(parts.join(", "))
}

/// Quotes `value` unless it is a plain word, so that a caller cannot forge one field by writing it
/// inside another.
fn quote_unless_word(value: &str) -> String {
    let is_word = value.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c));
    if is_word { value.to_owned() } else { format!("{value:?}") }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use runyard_proto::v1::{CachePrune, DecideGateRequest, NodeCacheRequest, SetUserRequest};

    use super::*;

    #[test]
    fn audit_details_list_set_fields_and_quote_injected_text() {
        let tells = [AuditField::Text(3, "role"), AuditField::Flag(4, "disabled")];
        let of = |role: &str, disabled| {
            let message = SetUserRequest { role: role.into(), disabled, ..Default::default() };
            format_fields(&message.encode_to_vec(), &tells).expect("it can be read")
        };
        assert_eq!(of("", None), "");
        assert_eq!(of("admin", Some(false)), "role admin, disabled no");
        assert_eq!(of("x, disabled yes", None), "role \"x, disabled yes\"");
        let decided = |approve| {
            let message = DecideGateRequest { approve, ..Default::default() };
            format_fields(
                &message.encode_to_vec(),
                &[AuditField::Either(3, "approved", "rejected")],
            )
        };
        assert_eq!(decided(true).expect("read"), "approved");
        assert_eq!(decided(false).expect("read"), "rejected");
        let pruned = |prune| {
            let message = NodeCacheRequest { prune, ..Default::default() };
            format_fields(&message.encode_to_vec(), &[AuditField::Either(2, "prune", "look")])
        };
        assert_eq!(pruned(Some(CachePrune::default())).expect("read"), "prune");
        assert_eq!(pruned(None).expect("read"), "look");
    }
}
