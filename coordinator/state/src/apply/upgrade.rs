//! Rolling upgrades of the agent binary. The leader decides when each node is upgraded and reports
//! the outcome; this module validates those steps.
//!
//! A node is `Asked` with a numbered *order*, and is then `Settling`: observed while it runs the
//! new binary. A `Left` node was skipped. An upgrade is `Halted` when a node has failed.

use std::sync::Arc;

use crate::command::{BeginUpgrade, ControlUpgrade, StepUpgrade, UpgradeAction, UpgradeStep};
use crate::entity::{NodeUpgrade, NodeUpgradeOrder, Upgrade, UpgradeState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

impl State {
    pub(crate) fn begin_upgrade(
        &mut self,
        ctx: &mut ApplyContext,
        command: BeginUpgrade,
    ) -> Result<CommandReply, CommandError> {
        let BeginUpgrade {
            version,
            binaries,
            nodes,
            batch_size,
            settle_time,
            takeover_timeout,
            principal,
        } = command;
        self.upgrade.as_deref().map_or(Ok(()), check_upgrade_finished)?;
        if binaries.is_empty() || nodes.is_empty() || batch_size == 0 {
            let message =
                "an upgrade needs a binary, at least one node, and a batch size of at least 1"
                    .to_owned();
            return Err(CommandError::Invalid { what: message });
        }

        let mut upgrade = Upgrade {
            version,
            binaries,
            batch_size,
            settle_time,
            takeover_timeout,
            state: UpgradeState::Running,
            reason: String::new(),
            principal,
            begun_at: self.clock.wall,
            nodes: Default::default(),
        };
        for name in nodes {
            let node =
                self.nodes.get(&name).ok_or_else(|| CommandError::not_found("node", &name))?;
            let is_up_to_date = self.upgrade.as_ref().is_some_and(|previous| {
                previous.binaries == upgrade.binaries
                    && previous.nodes.get(&name) == Some(&NodeUpgrade::Done)
                    && node.version == upgrade.version
            });
            let step = match upgrade.binary_for(&node.platform) {
                _ if is_up_to_date => NodeUpgrade::Done,
                Some(_) => NodeUpgrade::Waiting,
                None => NodeUpgrade::Left {
                    reason: self.wording().upgrade_lacks_binary(&node.platform),
                },
            };
            upgrade.nodes.insert(name, step);
        }

        self.upgrade = Some(Arc::new(upgrade));
        self.emit_upgrade_event(ctx, None);
        self.finish_upgrade_if_done(ctx);
        Ok(CommandReply::Done)
    }

    pub(crate) fn control_upgrade(
        &mut self,
        ctx: &mut ApplyContext,
        command: ControlUpgrade,
    ) -> Result<CommandReply, CommandError> {
        let ControlUpgrade { action, reason, principal } = command;
        let wording = self.wording();
        let upgrade = self.upgrade_mut()?;
        let state = upgrade.state;
        if state.is_finished() {
            let message = format!("the upgrade to {} is {}", upgrade.version, state.as_str());
            return Err(CommandError::precondition(message));
        }

        upgrade.state = match action {
            // A halted upgrade is already paused. Keep its reason.
            UpgradeAction::Pause if state == UpgradeState::Halted => return Ok(CommandReply::Done),
            UpgradeAction::Pause => UpgradeState::Paused,
            UpgradeAction::Resume => UpgradeState::Running,
            UpgradeAction::Cancel => UpgradeState::Cancelled,
        };
        if upgrade.state == state {
            return Ok(CommandReply::Done);
        }

        for node in upgrade.nodes.values_mut() {
            match (action, &*node) {
                (UpgradeAction::Resume, NodeUpgrade::Failed { .. }) => *node = NodeUpgrade::Waiting,
                (UpgradeAction::Cancel, NodeUpgrade::Waiting) => {
                    *node = NodeUpgrade::Left { reason: wording.upgrade_cancelled() };
                }
                _ => {}
            }
        }

        upgrade.reason = reason;
        self.emit_upgrade_event(ctx, Some(principal));
        Ok(CommandReply::Done)
    }

    pub(crate) fn step_upgrade(
        &mut self,
        ctx: &mut ApplyContext,
        command: StepUpgrade,
    ) -> Result<CommandReply, CommandError> {
        let StepUpgrade { node: name, step } = command;
        let now = self.clock.elapsed;
        let entity = self.nodes.get(&name);
        let unhealthy_devices = entity.map_or(0, |node| {
            node.devices.iter().filter(|device| device.unhealthy.is_some()).count() as u32
        });

        let upgrade = self.upgrade_mut()?;
        let upgrading = upgrade.upgrading_nodes().count();
        let state = upgrade.state;
        let batch_size = upgrade.batch_size as usize;
        let node = upgrade
            .nodes
            .get_mut(&name)
            .ok_or_else(|| CommandError::not_found("upgrade of node", &name))?;

        let next = match (&*node, step) {
            (NodeUpgrade::Waiting, UpgradeStep::Ask)
                if state == UpgradeState::Running && upgrading < batch_size =>
            {
                NodeUpgrade::Asked(NodeUpgradeOrder {
                    number: ctx.index,
                    since: now,
                    unhealthy_devices,
                })
            }
            (NodeUpgrade::Waiting, UpgradeStep::Leave { reason }) => NodeUpgrade::Left { reason },
            (NodeUpgrade::Asked(order), UpgradeStep::Settle { order: reported })
                if order.number == reported =>
            {
                NodeUpgrade::Settling(NodeUpgradeOrder { since: now, ..*order })
            }
            (NodeUpgrade::Settling(order), UpgradeStep::Finish { order: reported })
                if order.number == reported =>
            {
                NodeUpgrade::Done
            }
            (
                NodeUpgrade::Asked(order) | NodeUpgrade::Settling(order),
                UpgradeStep::Fail { order: reported, reason },
            ) if order.number == reported => NodeUpgrade::Failed { reason },
            (node, step) => {
                return Err(CommandError::precondition(format!(
                    "node {name} is {} and the upgrade is {}, so step {step:?} is invalid",
                    node.as_str(),
                    state.as_str()
                )));
            }
        };
        *node = next.clone();

        let version = upgrade.version.clone();
        if next.order().is_none() {
            let outcome = next.as_str().to_owned();
            let reason = next.reason().to_owned();
            let node = name.clone();
            self.emit(ctx, NO_PROJECT, EventKind::NodeUpgraded { node, version, outcome, reason });
        }

        if let NodeUpgrade::Failed { reason } = next {
            let upgrade = self.upgrade_mut()?;
            if !upgrade.state.is_finished() {
                upgrade.state = UpgradeState::Halted;
                upgrade.reason = format!("node {name}: {reason}");
                self.emit_upgrade_event(ctx, None);
            }
        }
        self.finish_upgrade_if_done(ctx);
        Ok(CommandReply::Done)
    }

    fn upgrade_mut(&mut self) -> Result<&mut Upgrade, CommandError> {
        let upgrade = self.upgrade.as_mut().map(Arc::make_mut);
        upgrade.ok_or_else(|| CommandError::precondition("no node upgrade has been started"))
    }

    /// Marks the upgrade as done if no node is waiting, in progress or failed.
    fn finish_upgrade_if_done(&mut self, ctx: &mut ApplyContext) {
        let Some(upgrade) = self.upgrade.as_mut() else { return };
        let is_final =
            |node: &NodeUpgrade| matches!(node, NodeUpgrade::Done | NodeUpgrade::Left { .. });
        if upgrade.state.is_finished() || !upgrade.nodes.values().all(is_final) {
            return;
        }

        let upgrade = Arc::make_mut(upgrade);
        upgrade.state = UpgradeState::Done;
        upgrade.reason.clear();
        self.emit_upgrade_event(ctx, None);
    }

    /// Emits an event with the upgrade's current state. `principal` requested the change, and
    /// defaults to the user who began the upgrade.
    fn emit_upgrade_event(&self, ctx: &mut ApplyContext, principal: Option<String>) {
        let Some(upgrade) = &self.upgrade else { return };
        let kind = EventKind::UpgradeMoved {
            version: upgrade.version.clone(),
            state: upgrade.state.as_str().to_owned(),
            nodes: upgrade.nodes.len() as u32,
            reason: upgrade.reason.clone(),
            principal: principal.unwrap_or_else(|| upgrade.principal.clone()),
        };
        self.emit(ctx, NO_PROJECT, kind);
    }
}

/// Checks that `upgrade` is no longer in progress, so that a new one may replace it.
fn check_upgrade_finished(upgrade: &Upgrade) -> Result<(), CommandError> {
    if let Some((node, _)) = upgrade.upgrading_nodes().next() {
        return Err(CommandError::conflict(format!(
            "node {node} is still upgrading to {}; wait for it to finish (see `runyard nodes upgrade status`)",
            upgrade.version
        )));
    }

    match upgrade.state {
        UpgradeState::Running | UpgradeState::Paused => Err(CommandError::conflict(format!(
            "the upgrade to {} is {}; cancel it with `runyard nodes upgrade cancel`",
            upgrade.version,
            upgrade.state.as_str()
        ))),
        UpgradeState::Halted | UpgradeState::Done | UpgradeState::Cancelled => Ok(()),
    }
}
