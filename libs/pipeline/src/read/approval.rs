//! Parses `approval:`, the role that must approve a stage or a rollout step.

use crate::model::ApproverRole;
use crate::read::context::{MapFields, ReadContext};

/// Parses the optional `approval` key of a map.
pub(super) fn read_approval(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
) -> Option<ApproverRole> {
    let roles = [ApproverRole::Submitter, ApproverRole::Operator, ApproverRole::Admin];
    cx.choice(fields.get("approval")?, "`approval`", &roles.map(|role| (role.as_str(), role)))
}
