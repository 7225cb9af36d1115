//! Maintenance windows, during which nodes must be empty. Operators schedule them, and the leader
//! begins and ends them when the state's clock reaches their times.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_types::{DurationMs, NodeName, TimestampMs};

use crate::command::{CancelMaintenance, DrainNode, PlanMaintenance, SetEligibility};
use crate::entity::{Eligibility, Maintenance, Node, NodeSelector};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum duration of a maintenance window, and of the drain period before it.
const DURATION_MAX: DurationMs = DurationMs(366 * 86_400_000);
/// Maximum number of scheduled maintenance windows.
const PLANNED_MAX: usize = 1_000;

impl State {
    pub(crate) fn plan_maintenance(
        &mut self,
        ctx: &mut ApplyContext,
        command: PlanMaintenance,
    ) -> Result<CommandReply, CommandError> {
        let PlanMaintenance { whom, from, lasts, lead, reason, principal, every } = command;
        let invalid = |what: String| Err(CommandError::Invalid { what });
        if lasts == DurationMs::ZERO || lasts > DURATION_MAX || lead > DURATION_MAX {
            return invalid(format!(
                "the maintenance duration must be above zero, and neither it nor the lead time may exceed \
                 {DURATION_MAX}"
            ));
        }
        let takes = DurationMs(lasts.0.saturating_add(lead.0));
        if let Some(every) = every.filter(|every| *every <= takes || *every > DURATION_MAX) {
            return invalid(format!(
                "cannot repeat maintenance every {every}: the interval must be longer than the duration \
                 plus the lead time, and at most {DURATION_MAX}"
            ));
        }
        let until = TimestampMs(from.0.saturating_add(lasts.0));
        let (closed, opened) = (None, BTreeSet::new());
        let first =
            Maintenance { whom, from, until, lead, reason, principal, closed, opened, every };
        // The first occurrence of a recurring window may be far in the past.
        let planned = match until > self.clock.wall {
            true => Some(first),
            false => first.next(self.clock.wall),
        };
        let Some(planned) = planned else {
            return invalid("this maintenance window is in the past".to_owned());
        };
        let whom = &planned.whom;
        if !self.nodes.values().any(|node| whom.is(node)) {
            let what = match whom {
                NodeSelector::Node(_) => "node",
                NodeSelector::Label(..) => "node with label",
            };
            return Err(CommandError::not_found(what, whom));
        }
        if self.maintenance.size() >= PLANNED_MAX {
            let what =
                format!("{PLANNED_MAX} maintenance windows are already planned; cancel some first");
            return Err(CommandError::Exhausted { what });
        }
        self.maintenance_number += 1;
        let number = self.maintenance_number;
        let told = EventKind::MaintenancePlanned {
            number,
            whom: whom.to_string(),
            ahead: planned.from.since(self.clock.wall),
            lasts,
            principal: planned.principal.clone(),
            every,
        };
        self.maintenance.insert_mut(number, Arc::new(planned));
        self.emit(ctx, None, told);
        Ok(CommandReply::Maintenance(number))
    }

    pub(crate) fn cancel_maintenance(
        &mut self,
        ctx: &mut ApplyContext,
        command: CancelMaintenance,
    ) -> Result<CommandReply, CommandError> {
        let CancelMaintenance { number, principal } = command;
        self.planned(number)?;
        self.release_maintenance_nodes(ctx, number, None, &principal)?;
        self.emit(ctx, None, EventKind::MaintenanceCancelled { number, principal });
        Ok(CommandReply::Done)
    }

    /// Applies `BeginMaintenance`: drains the window's open nodes, including those that joined
    /// after it began.
    pub(crate) fn begin_maintenance(
        &mut self,
        ctx: &mut ApplyContext,
        number: u64,
    ) -> Result<CommandReply, CommandError> {
        let planned = self.planned(number)?;
        if self.clock.wall < planned.drains_at() {
            return Err(CommandError::precondition(format!("maintenance {number} is not due yet")));
        }
        let to_close: Vec<NodeName> =
            self.to_close(&planned).map(|node| node.name.clone()).collect();
        self.record_reopened_nodes(&to_close);
        let mut closed = planned.closed.clone().unwrap_or_default();
        closed.extend(to_close.iter().cloned());
        let begun = Maintenance { closed: Some(closed), ..(*planned).clone() };
        self.maintenance.insert_mut(number, Arc::new(begun));
        for node in to_close {
            self.apply_maintenance_windows(ctx, node, &planned.principal)?;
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
        for (number, planned) in self.maintenance.iter() {
            let opened = open.iter().copied().filter(|node| planned.holds(node)).cloned();
            let opened: BTreeSet<NodeName> = planned.opened.iter().cloned().chain(opened).collect();
            if opened.len() > planned.opened.len() {
                changed.push((*number, Maintenance { opened, ..(**planned).clone() }));
            }
        }
        for (number, planned) in changed {
            self.maintenance.insert_mut(number, Arc::new(planned));
        }
    }

    /// Removes `node` from all windows' records, so that a later node with the same name is drained
    /// like any new node.
    pub(super) fn remove_node_from_windows(&mut self, node: &NodeName) {
        let plans = self.maintenance.iter().filter(|(_, planned)| planned.has_drained_node(node));
        let plans: Vec<u64> = plans.map(|(number, _)| *number).collect();
        for number in plans {
            let Some(planned) = self.maintenance.get_mut(&number).map(Arc::make_mut) else {
                continue;
            };
            if let Some(closed) = &mut planned.closed {
                closed.remove(node);
            }
            planned.opened.remove(node);
        }
    }

    pub(crate) fn end_maintenance(
        &mut self,
        ctx: &mut ApplyContext,
        number: u64,
    ) -> Result<CommandReply, CommandError> {
        let planned = self.planned(number)?;
        let wall = self.clock.wall;
        if wall < planned.until {
            return Err(CommandError::precondition(format!(
                "maintenance {number} has not ended yet"
            )));
        }
        self.release_maintenance_nodes(ctx, number, planned.next(wall), &planned.principal)?;
        Ok(CommandReply::Done)
    }

    /// Returns whether the window must begin, or has more nodes to drain, at time `wall`.
    pub fn is_due(&self, planned: &Maintenance, wall: TimestampMs) -> bool {
        let is_time = (planned.drains_at()..planned.until).contains(&wall);
        is_time && (planned.closed.is_none() || self.to_close(planned).next().is_some())
    }

    /// Returns the nodes that the window still has to drain: those that are open or drained for
    /// another window, excluding any that it has drained before.
    fn to_close<'a>(
        &'a self,
        planned: &'a Maintenance,
    ) -> impl Iterator<Item = &'a Arc<Node>> + use<'a> {
        self.nodes.values().filter(move |node| {
            planned.whom.is(node)
                && !planned.has_drained_node(&node.name)
                && (node.eligibility == Eligibility::Open || self.is_draining_for_maintenance(node))
        })
    }

    /// Returns whether `node` is draining for a maintenance window and has not been cordoned or
    /// drained manually since.
    pub fn is_draining_for_maintenance(&self, node: &Node) -> bool {
        let is_why = |planned: &Arc<Maintenance>| {
            planned.holds(&node.name) && planned.words() == node.reason
        };
        node.eligibility == Eligibility::Draining && self.maintenance.values().any(is_why)
    }

    /// Returns when `node` must next be empty. Skips an occurrence that has already drained the
    /// node, even if an operator has reopened it.
    pub fn next_maintenance_deadline(&self, node: &Node) -> Option<TimestampMs> {
        let meant = self.maintenance.values().filter(|planned| planned.whom.is(node));
        let next = meant.filter_map(|planned| {
            match (planned.has_drained_node(&node.name), planned.every) {
                (false, _) => Some(planned.from),
                (true, every) => Some(TimestampMs(planned.from.0.saturating_add(every?.0))),
            }
        });
        next.min()
    }

    /// Returns the start and end of the node's current or next maintenance window. If an operator
    /// has reopened the node, the current occurrence no longer counts.
    pub fn maintained(&self, node: &Node) -> Option<(TimestampMs, TimestampMs)> {
        let meant = self.maintenance.values().filter(|planned| planned.whom.is(node));
        let times = meant.filter_map(|planned| {
            let is_closed = planned.holds(&node.name) && node.eligibility != Eligibility::Open;
            let later = match planned.has_drained_node(&node.name) && !is_closed {
                true => planned.every?.0,
                false => 0,
            };
            let at = |time: TimestampMs| TimestampMs(time.0.saturating_add(later));
            Some((at(planned.from), at(planned.until)))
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
        let others = self.maintenance.iter().filter(|(other, _)| **other != number);
        let due = others.filter(|(_, planned)| self.is_due(planned, wall));
        let due: Vec<u64> = due.map(|(other, _)| *other).collect();
        for other in due {
            self.begin_maintenance(ctx, other)?;
        }
        let planned = self.planned(number)?;
        let closed = planned.closed.iter().flatten();
        let is_ours = |name: &&NodeName| {
            self.nodes.get(*name).is_some_and(|node| self.is_draining_for_maintenance(node))
        };
        let closed: Vec<NodeName> = closed.filter(is_ours).cloned().collect();
        self.maintenance.remove_mut(&number);
        if let Some(next) = next {
            self.maintenance.insert_mut(number, Arc::new(next));
        }
        for node in closed {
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
        let closing = self.maintenance.values().filter(|planned| planned.holds(&node));
        let first = closing.min_by_key(|planned| planned.from).cloned();
        match first {
            Some(planned) => {
                let patience = Some(planned.from.since(self.clock.wall));
                let (reason, principal) = (planned.words(), planned.principal.clone());
                self.drain_node(ctx, DrainNode { node, patience, reason, principal })?;
            }
            None => {
                let (eligibility, reason) = (Eligibility::Open, String::new());
                let principal = principal.to_owned();
                self.set_eligibility(ctx, SetEligibility { node, eligibility, reason, principal })?;
            }
        }
        Ok(())
    }

    fn planned(&self, number: u64) -> Result<Arc<Maintenance>, CommandError> {
        let known = self.maintenance.get(&number).cloned();
        known.ok_or_else(|| CommandError::not_found("maintenance window", number))
    }
}
