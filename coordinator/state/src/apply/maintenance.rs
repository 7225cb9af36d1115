//! Maintenance windows, during which nodes must be empty. Operators schedule them, and the leader
//! begins and ends them when the state's clock reaches their times.
//!
//! A window's `drained` is `None` until it begins. It *controls* the nodes that it has drained,
//! except those recorded in `reopened`.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_types::{DurationMs, NodeName, TimestampMs};

use crate::command::{CancelMaintenance, DrainNode, PlanMaintenance, SetEligibility};
use crate::entity::{Eligibility, Maintenance, Node, NodeSelector};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

/// Maximum duration of a maintenance window, and of the drain period before it.
const DURATION_MAX: DurationMs = DurationMs(366 * 86_400_000);
/// Maximum number of scheduled maintenance windows.
const WINDOWS_MAX: usize = 1_000;

impl State {
    pub(crate) fn plan_maintenance(
        &mut self,
        ctx: &mut ApplyContext,
        command: PlanMaintenance,
    ) -> Result<CommandReply, CommandError> {
        let PlanMaintenance {
            selector,
            from,
            duration,
            drain_lead_time: lead_time,
            reason,
            principal,
            every: interval,
        } = command;
        let invalid = |message: String| Err(CommandError::Invalid { what: message });
        if duration == DurationMs::ZERO || duration > DURATION_MAX || lead_time > DURATION_MAX {
            return invalid(format!(
                "the maintenance duration must be above zero, and neither it nor the lead time may exceed \
                 {DURATION_MAX}"
            ));
        }
        let total_duration = DurationMs(duration.0.saturating_add(lead_time.0));
        if let Some(interval) =
            interval.filter(|interval| *interval <= total_duration || *interval > DURATION_MAX)
        {
            return invalid(format!(
                "cannot repeat maintenance every {interval}: the interval must be longer than the duration \
                 plus the lead time, and at most {DURATION_MAX}"
            ));
        }

        let until = TimestampMs(from.0.saturating_add(duration.0));
        let first = Maintenance {
            selector,
            from,
            until,
            drain_lead_time: lead_time,
            reason,
            principal,
            drained: None,
            reopened: BTreeSet::new(),
            every: interval,
        };
        // The first occurrence of a recurring window may be far in the past.
        let window = if until > self.clock.wall {
            Some(first)
        } else {
            first.next_occurrence(self.clock.wall)
        };
        let Some(window) = window else {
            return invalid("this maintenance window is in the past".to_owned());
        };

        let selector = &window.selector;
        if !self.nodes.values().any(|node| selector.matches(node)) {
            let kind = match selector {
                NodeSelector::Node(_) => "node",
                NodeSelector::Label(..) => "node with label",
            };
            return Err(CommandError::not_found(kind, selector));
        }
        if self.maintenance.size() >= WINDOWS_MAX {
            let message =
                format!("{WINDOWS_MAX} maintenance windows are already planned; cancel some first");
            return Err(CommandError::Exhausted { what: message });
        }

        self.maintenance_number += 1;
        let number = self.maintenance_number;
        let event = EventKind::MaintenancePlanned {
            number,
            whom: selector.to_string(),
            // The time until the window starts.
            ahead: window.from.since(self.clock.wall),
            lasts: duration,
            principal: window.principal.clone(),
            every: interval,
        };
        self.maintenance.insert_mut(number, Arc::new(window));
        self.emit(ctx, NO_PROJECT, event);
        Ok(CommandReply::Maintenance(number))
    }

    pub(crate) fn cancel_maintenance(
        &mut self,
        ctx: &mut ApplyContext,
        command: CancelMaintenance,
    ) -> Result<CommandReply, CommandError> {
        let CancelMaintenance { number, principal } = command;
        // Only checks that the window exists.
        self.maintenance_window(number)?;
        let next_occurrence = None;
        self.release_maintenance_nodes(ctx, number, next_occurrence, &principal)?;
        self.emit(ctx, NO_PROJECT, EventKind::MaintenanceCancelled { number, principal });
        Ok(CommandReply::Done)
    }

    /// Applies `BeginMaintenance`: drains the window's open nodes, including those that joined
    /// after it began.
    pub(crate) fn begin_maintenance(
        &mut self,
        ctx: &mut ApplyContext,
        number: u64,
    ) -> Result<CommandReply, CommandError> {
        let window = self.maintenance_window(number)?;
        if self.clock.wall < window.drains_at() {
            return Err(CommandError::precondition(format!("maintenance {number} is not due yet")));
        }

        let nodes_to_drain: Vec<NodeName> =
            self.nodes_to_drain(&window).map(|node| node.name.clone()).collect();
        self.record_reopened_nodes(&nodes_to_drain);

        let mut drained = window.drained.clone().unwrap_or_default();
        drained.extend(nodes_to_drain.iter().cloned());
        let updated = Maintenance { drained: Some(drained), ..(*window).clone() };
        self.maintenance.insert_mut(number, Arc::new(updated));

        for node in nodes_to_drain {
            self.apply_maintenance_windows(ctx, node, &window.principal)?;
        }
        Ok(CommandReply::Done)
    }

    /// Records which of `nodes` are open although another window drained them, which means that an
    /// operator reopened them. That window no longer sets their drain deadline.
    fn record_reopened_nodes(&mut self, nodes: &[NodeName]) {
        let is_open = |name: &&NodeName| {
            self.nodes.get(*name).is_some_and(|node| node.eligibility == Eligibility::Open)
        };
        let open: Vec<&NodeName> = nodes.iter().filter(is_open).collect();

        let mut changed = Vec::new();
        for (number, window) in self.maintenance.iter() {
            let reopened = open.iter().copied().filter(|node| window.controls_node(node)).cloned();
            let reopened: BTreeSet<NodeName> =
                window.reopened.iter().cloned().chain(reopened).collect();
            if reopened.len() > window.reopened.len() {
                changed.push((*number, Maintenance { reopened, ..(**window).clone() }));
            }
        }

        for (number, window) in changed {
            self.maintenance.insert_mut(number, Arc::new(window));
        }
    }

    /// Removes `node` from all windows' records, so that a later node with the same name is drained
    /// like any new node.
    pub(super) fn remove_node_from_maintenance(&mut self, node: &NodeName) {
        let affected = self.maintenance.iter().filter(|(_, window)| window.has_drained_node(node));
        let affected: Vec<u64> = affected.map(|(number, _)| *number).collect();
        for number in affected {
            let Some(window) = self.maintenance.get_mut(&number).map(Arc::make_mut) else {
                continue;
            };
            if let Some(drained) = &mut window.drained {
                drained.remove(node);
            }
            window.reopened.remove(node);
        }
    }

    pub(crate) fn end_maintenance(
        &mut self,
        ctx: &mut ApplyContext,
        number: u64,
    ) -> Result<CommandReply, CommandError> {
        let window = self.maintenance_window(number)?;
        let wall = self.clock.wall;
        if wall < window.until {
            return Err(CommandError::precondition(format!(
                "maintenance {number} has not ended yet"
            )));
        }

        self.release_maintenance_nodes(
            ctx,
            number,
            window.next_occurrence(wall),
            &window.principal,
        )?;
        Ok(CommandReply::Done)
    }

    /// Returns whether the window must begin, or has more nodes to drain, at time `wall`.
    pub fn is_maintenance_due(&self, window: &Maintenance, wall: TimestampMs) -> bool {
        let is_in_window = (window.drains_at()..window.until).contains(&wall);
        is_in_window && (window.drained.is_none() || self.nodes_to_drain(window).next().is_some())
    }

    /// Returns the nodes that the window still has to drain: those that are open or drained for
    /// another window, excluding any that it has drained before.
    fn nodes_to_drain<'a>(
        &'a self,
        window: &'a Maintenance,
    ) -> impl Iterator<Item = &'a Arc<Node>> + use<'a> {
        self.nodes.values().filter(move |node| {
            window.selector.matches(node)
                && !window.has_drained_node(&node.name)
                && (node.eligibility == Eligibility::Open || self.is_draining_for_maintenance(node))
        })
    }

    /// Returns whether `node` is draining for a maintenance window and has not been cordoned or
    /// drained manually since.
    pub fn is_draining_for_maintenance(&self, node: &Node) -> bool {
        let is_drain_cause = |window: &Arc<Maintenance>| {
            window.controls_node(&node.name) && window.drain_reason() == node.eligibility_reason
        };
        node.eligibility == Eligibility::Draining && self.maintenance.values().any(is_drain_cause)
    }

    /// Returns when `node` must next be empty. Skips an occurrence that has already drained the
    /// node, even if an operator has reopened it.
    pub fn next_maintenance_deadline(&self, node: &Node) -> Option<TimestampMs> {
        let windows = self.maintenance.values().filter(|window| window.selector.matches(node));
        let starts = windows.filter_map(|window| {
            match (window.has_drained_node(&node.name), window.every) {
                (false, _) => Some(window.from),
                (true, interval) => Some(TimestampMs(window.from.0.saturating_add(interval?.0))),
            }
        });
        starts.min()
    }

    /// Returns the start and end of the node's current or next maintenance window. If an operator
    /// has reopened the node, the current occurrence no longer counts.
    pub fn next_maintenance_window(&self, node: &Node) -> Option<(TimestampMs, TimestampMs)> {
        let windows = self.maintenance.values().filter(|window| window.selector.matches(node));
        let times = windows.filter_map(|window| {
            let is_closed =
                window.controls_node(&node.name) && node.eligibility != Eligibility::Open;
            let is_reopened = window.has_drained_node(&node.name) && !is_closed;
            let shift_ms = if is_reopened { window.every?.0 } else { 0 };
            let shifted = |time: TimestampMs| TimestampMs(time.0.saturating_add(shift_ms));
            Some((shifted(window.from), shifted(window.until)))
        });
        times.min()
    }

    /// Removes the window, or replaces it with its `next` occurrence. Reopens the nodes that it
    /// drained, unless another window needs them drained or an operator has since cordoned or
    /// drained them.
    fn release_maintenance_nodes(
        &mut self,
        ctx: &mut ApplyContext,
        number: u64,
        next: Option<Maintenance>,
        principal: &str,
    ) -> Result<(), CommandError> {
        // Begin the other due windows first, so that no node is briefly open in between.
        let wall = self.clock.wall;
        let other_windows =
            self.maintenance.iter().filter(|(other_number, _)| **other_number != number);
        let due = other_windows.filter(|(_, window)| self.is_maintenance_due(window, wall));
        let due: Vec<u64> = due.map(|(other_number, _)| *other_number).collect();
        for other_number in due {
            self.begin_maintenance(ctx, other_number)?;
        }

        let window = self.maintenance_window(number)?;
        let drained = window.drained.iter().flatten();
        let is_still_draining = |name: &&NodeName| {
            self.nodes.get(*name).is_some_and(|node| self.is_draining_for_maintenance(node))
        };
        let drained: Vec<NodeName> = drained.filter(is_still_draining).cloned().collect();

        self.maintenance.remove_mut(&number);
        if let Some(next) = next {
            self.maintenance.insert_mut(number, Arc::new(next));
        }
        for node in drained {
            self.apply_maintenance_windows(ctx, node, principal)?;
        }
        Ok(())
    }

    /// Drains `node` with the earliest start among the windows that hold it as the deadline.
    /// Reopens it if no window holds it.
    fn apply_maintenance_windows(
        &mut self,
        ctx: &mut ApplyContext,
        node: NodeName,
        principal: &str,
    ) -> Result<(), CommandError> {
        let windows = self.maintenance.values().filter(|window| window.controls_node(&node));
        let earliest = windows.min_by_key(|window| window.from).cloned();
        match earliest {
            Some(window) => {
                let drain = DrainNode {
                    node,
                    timeout: Some(window.from.since(self.clock.wall)),
                    reason: window.drain_reason(),
                    principal: window.principal.clone(),
                };
                self.drain_node(ctx, drain)?;
            }
            None => {
                let reopen = SetEligibility {
                    node,
                    eligibility: Eligibility::Open,
                    reason: String::new(),
                    principal: principal.to_owned(),
                };
                self.set_eligibility(ctx, reopen)?;
            }
        }
        Ok(())
    }

    fn maintenance_window(&self, number: u64) -> Result<Arc<Maintenance>, CommandError> {
        let window = self.maintenance.get(&number).cloned();
        window.ok_or_else(|| CommandError::not_found("maintenance window", number))
    }
}
