//! Applies node commands: joining, sessions, health, liveness and eligibility.
//!
//! A *prefetched* attempt is prepared on a node while it waits for another attempt's resources.
//! Nodes are *apart* if they cannot reach each other, and so cannot share a gang.

use std::sync::Arc;

use runyard_types::{DurationMs, NodeName};

use crate::command::{
    DrainNode, JoinNode, NodeHello, SetDevices, SetEligibility, SetHealth, SetLiveness,
    SetUnreachableNodes,
};
use crate::entity::{
    AllocatedResources, Eligibility, JoinedMember, Liveness, Node, NodeDevice, ReleaseVersion,
    TokenKind,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

impl State {
    pub(crate) fn join_node(
        &mut self,
        ctx: &mut ApplyContext,
        command: JoinNode,
    ) -> Result<CommandReply, CommandError> {
        let JoinNode { name, fingerprint, token, secret_hash } = command;
        self.check_join_token(TokenKind::AgentJoin, &token, &secret_hash)?;
        if let Some(node) = self.nodes.get(&name) {
            return Err(CommandError::conflict(format!(
                "node `{name}` already exists ({}); choose another name, or remove the existing node",
                node.liveness.as_str()
            )));
        }

        let binding = self.tokens.get(&token).map(|token| token.binding.clone());
        self.mark_join_token_used(&token, JoinedMember::Node(name.clone()));

        let node = Node {
            name: name.clone(),
            fingerprint,
            joined_at: self.clock.wall,
            liveness: Liveness::Joined,
            liveness_since: self.clock.elapsed,
            silent_since: None,
            eligibility: Eligibility::Open,
            eligibility_reason: String::new(),
            drain_deadline: None,
            health_problem: None,
            unmet_min_version: None,
            boot_id: String::new(),
            session_counter: 0,
            version: String::new(),
            cpu: Default::default(),
            memory: Default::default(),
            devices: Vec::new(),
            labels: Default::default(),
            operator_labels: Default::default(),
            networks: Vec::new(),
            isolation: String::new(),
            address: String::new(),
            gateway: String::new(),
            gateway_url: String::new(),
            reachability: Default::default(),
            gang_exclusions: Default::default(),
            platform: String::new(),
            mounts: Vec::new(),
            container_runtime: String::new(),
            ends_at: None,
            is_leaving: false,
            operator_taints: Default::default(),
            agent_taints: Default::default(),
            join_binding: binding.unwrap_or_default(),
            supports_prefetch: false,
            workers: Default::default(),
            wedged: Default::default(),
            prefetch_successors: Default::default(),
            used: AllocatedResources::default(),
            orphans: Default::default(),
            uploading_kept: Default::default(),
            forgotten_attempts: Default::default(),
        };

        self.nodes.insert_mut(name.clone(), Arc::new(node));
        self.emit(ctx, NO_PROJECT, EventKind::NodeJoined { node: name });
        Ok(CommandReply::Done)
    }

    pub(crate) fn node_hello(
        &mut self,
        ctx: &mut ApplyContext,
        command: NodeHello,
    ) -> Result<CommandReply, CommandError> {
        let elapsed = self.clock.elapsed;
        let forgotten = self.attempts_lost_in_rebootstrap(&command.workers);
        let node = self.node_mut(&command.name)?;
        if command.session_counter < node.session_counter {
            return Err(CommandError::precondition(format!(
                "session {} of node {} is older than {}",
                command.session_counter, command.name, node.session_counter
            )));
        }

        let has_reconnected = node.liveness != Liveness::Ready;
        node.liveness = Liveness::Ready;
        node.silent_since = None;
        if has_reconnected {
            node.liveness_since = elapsed;
        }

        node.session_counter = command.session_counter;
        node.boot_id = command.boot_id;
        node.version = command.version;
        node.cpu = command.cpu;
        node.memory = command.memory;
        let previous_devices = std::mem::replace(&mut node.devices, command.devices);
        node.labels = command.labels;
        node.networks = command.networks;
        node.isolation = command.isolation;
        node.address = command.address;
        node.gateway = command.gateway;
        node.gateway_url = command.gateway_url;
        node.reachability = command.reachability;
        node.platform = command.platform;
        node.mounts = command.mounts;
        node.container_runtime = command.container_runtime;
        node.ends_at = command.ends_at;
        node.is_leaving = false;
        node.agent_taints = command.taints;
        node.supports_prefetch = command.supports_prefetch;
        node.forgotten_attempts = forgotten;
        node.uploading_kept.retain(|worker| command.workers.contains(worker));
        node.apply_join_binding();

        if has_reconnected {
            let liveness = Liveness::Ready.as_str().to_owned();
            self.emit(
                ctx,
                NO_PROJECT,
                EventKind::NodeLiveness { node: command.name.clone(), liveness, is_gone: false },
            );
            self.retain_reconnected_attempts(ctx, &command.name);
        }
        if self.version_records_device_updates() {
            self.emit_device_health_events(ctx, &command.name, &previous_devices);
        }
        self.enforce_minimum_agent_version(ctx, &command.name);
        self.record_health(ctx, command.name, command.health_problem);
        Ok(CommandReply::Done)
    }

    pub(crate) fn set_health(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetHealth,
    ) -> Result<CommandReply, CommandError> {
        self.node_mut(&command.node)?.is_leaving = command.is_leaving;
        self.record_health(ctx, command.node, command.health_problem);
        Ok(CommandReply::Done)
    }

    pub(crate) fn set_devices(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetDevices,
    ) -> Result<CommandReply, CommandError> {
        let node = self.node_mut(&command.node)?;
        let devices = node.apply_device_limit(command.devices);
        let previous = std::mem::replace(&mut node.devices, devices);
        self.emit_device_health_events(ctx, &command.node, &previous);
        Ok(CommandReply::Done)
    }

    /// Applies `SetUnreachableNodes`. Running work is not stopped, because a gang that has already
    /// connected may be unaffected.
    pub(crate) fn set_unreachable_nodes(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetUnreachableNodes,
    ) -> Result<CommandReply, CommandError> {
        let SetUnreachableNodes { node: name, gang_exclusions: reasons } = command;
        let node = self.node_mut(&name)?;
        let previous = std::mem::replace(&mut node.gang_exclusions, reasons.clone());

        // A change in the reason text alone emits no event.
        if !previous.keys().eq(reasons.keys()) {
            let reason = reasons.into_values().next().unwrap_or_default();
            self.emit(ctx, NO_PROJECT, EventKind::NodeApart { node: name, why: reason });
        }
        Ok(CommandReply::Done)
    }

    /// Emits events for devices that became unhealthy or recovered, and for changed warnings on
    /// healthy devices. The leader is responsible for stopping work on unhealthy devices.
    fn emit_device_health_events(
        &self,
        ctx: &mut ApplyContext,
        name: &NodeName,
        previous: &[NodeDevice],
    ) {
        let Some(node) = self.nodes.get(name) else { return };
        for device in &node.devices {
            let old_device = previous.iter().find(|old| old.uuid == device.uuid);
            let was_unhealthy = old_device.is_some_and(|old| old.unhealthy.is_some());
            let health_event = |trouble: &Option<String>, is_warning| EventKind::DeviceHealth {
                node: name.clone(),
                device: device.uuid.clone(),
                trouble: trouble.clone().unwrap_or_default(),
                // A device with only a warning is still offered to tasks.
                offered: is_warning,
            };

            if was_unhealthy != device.unhealthy.is_some() {
                let is_warning = false;
                self.emit(ctx, NO_PROJECT, health_event(&device.unhealthy, is_warning));
            }

            // Skip warnings for an unhealthy device: the reason why it is withheld is more
            // informative.
            let old_warning = old_device.and_then(|old| old.warning.as_ref());
            if device.unhealthy.is_none() && old_warning != device.warning.as_ref() {
                let is_warning = true;
                self.emit(ctx, NO_PROJECT, health_event(&device.warning, is_warning));
            }
        }
    }

    /// Records the health problem that the agent reports. Emits an event only when a problem
    /// appears or clears, not when its text changes.
    fn record_health(&mut self, ctx: &mut ApplyContext, name: NodeName, trouble: Option<String>) {
        self.update_node_health(ctx, name, |node| node.health_problem = trouble);
    }

    /// Marks the node as outdated if its agent is older than the minimum version, and clears the
    /// mark otherwise. Work that is already running there continues.
    pub(super) fn enforce_minimum_agent_version(
        &mut self,
        ctx: &mut ApplyContext,
        name: &NodeName,
    ) {
        let minimum = self.settings.oldest_agent;
        self.update_node_health(ctx, name.clone(), |node| {
            let is_older = |minimum: &ReleaseVersion| {
                // A node that has joined but not yet connected has no version.
                !node.version.is_empty()
                    && ReleaseVersion::parse(&node.version).is_none_or(|version| version < *minimum)
            };
            node.unmet_min_version = minimum.filter(is_older);
        });
    }

    /// Applies `change` to the node, and emits an event if the node becomes unhealthy or recovers
    /// as a result.
    fn update_node_health(
        &mut self,
        ctx: &mut ApplyContext,
        name: NodeName,
        change: impl FnOnce(&mut Node),
    ) {
        // Messages are part of the state, so their text depends on the state version.
        let wording = self.wording();
        let Ok(node) = self.node_mut(&name) else { return };
        let previous = node.unavailable_reason_in(wording);
        change(node);
        let trouble = node.unavailable_reason_in(wording);
        if previous.is_some() == trouble.is_some() {
            return;
        }

        let message = trouble.clone().unwrap_or_default();
        self.emit(ctx, NO_PROJECT, EventKind::NodeHealth { node: name.clone(), trouble: message });

        // Requeue prefetched attempts, which can just as well run elsewhere.
        if let Some(trouble) = trouble {
            self.requeue_prefetched_attempts(ctx, &name, &wording.node_unavailable(&name, trouble));
        }
    }

    pub(crate) fn set_liveness(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetLiveness,
    ) -> Result<CommandReply, CommandError> {
        let elapsed = self.clock.elapsed;
        let wall = self.clock.wall;
        let has_leases = self.version_supports_exclusive_stages();
        let records_departures = self.version_records_departures();
        let node = self.node_mut(&command.node)?;
        if node.liveness == command.liveness {
            return Ok(CommandReply::Done);
        }

        node.silent_since = match command.liveness {
            Liveness::Ready => None,
            _ if node.liveness == Liveness::Ready => has_leases.then_some(elapsed),
            _ => node.silent_since,
        };
        node.liveness = command.liveness;
        node.liveness_since = elapsed;

        let liveness = command.liveness.as_str().to_owned();
        let is_gone = records_departures && node.is_gone(wall);
        self.emit(
            ctx,
            NO_PROJECT,
            EventKind::NodeLiveness { node: command.node.clone(), liveness, is_gone },
        );
        self.retain_reconnected_attempts(ctx, &command.node);
        Ok(CommandReply::Done)
    }

    /// Applies `DrainNode`. The leader decides which attempts to evict and when.
    pub(crate) fn drain_node(
        &mut self,
        ctx: &mut ApplyContext,
        command: DrainNode,
    ) -> Result<CommandReply, CommandError> {
        let DrainNode { node, timeout, reason, principal } = command;
        let eligibility = Eligibility::Draining;
        let name = node.clone();
        self.set_eligibility(ctx, SetEligibility { node, eligibility, reason, principal })?;

        let now = self.clock.elapsed;
        let deadline = timeout.map(|timeout| DurationMs(now.0.saturating_add(timeout.0)));
        self.node_mut(&name)?.drain_deadline = deadline;
        Ok(CommandReply::Done)
    }

    pub(crate) fn set_eligibility(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetEligibility,
    ) -> Result<CommandReply, CommandError> {
        let SetEligibility { node: name, eligibility, reason, principal } = command;
        let node = self.node_mut(&name)?;
        if node.eligibility == eligibility && node.eligibility_reason == reason {
            return Ok(CommandReply::Done);
        }

        node.eligibility = eligibility;
        node.eligibility_reason.clone_from(&reason);
        node.drain_deadline = None;

        let eligibility_name = eligibility.as_str().to_owned();
        self.emit(
            ctx,
            NO_PROJECT,
            EventKind::NodeEligibility {
                node: name.clone(),
                eligibility: eligibility_name.clone(),
                reason,
                principal,
            },
        );

        // Requeue prefetched attempts, which can just as well run elsewhere.
        if eligibility != Eligibility::Open {
            self.requeue_prefetched_attempts(
                ctx,
                &name,
                &format!("node {name} is {eligibility_name}"),
            );
        }
        Ok(CommandReply::Done)
    }
}
