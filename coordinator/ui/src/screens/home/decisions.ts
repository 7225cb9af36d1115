// Finds what waits for a person's decision.

import type { Deployment, Rollout, Run, Stage, StageApproval, Trigger, WaitingRelease } from "../../api/types";
import type { Role } from "../../session";
import { approvableRelease } from "../deployments/rollout";
import { promoterRole } from "../deployments/rolloutSteps";

/** `role` is the least that may decide. */
export type Decision = { key: string; role: Role } & (
  | { kind: "gate"; run: Run; stage: string }
  | { kind: "stage"; run: Run; stage: string; approval: StageApproval }
  | { kind: "pull_request"; run: Run; trigger: Trigger }
  | { kind: "release"; deployment: Deployment; release: WaitingRelease }
  | { kind: "rollout"; deployment: Deployment; rollout: Rollout }
);

function isWaitingGate({ reason_kind }: Stage): boolean {
  return reason_kind === "awaits_approver";
}

function pullRequestDecisions(run: Run): Decision[] {
  const { trigger, name } = run;
  return trigger?.awaits_approval || trigger?.awaits_gate_approval ? [{ kind: "pull_request", key: `run ${name}`, role: "operator", run, trigger }] : [];
}

function stageDecisions(run: Run): Decision[] {
  return run.stages.flatMap((stage): Decision[] => {
    const { approval, name } = stage;
    const subject = { key: `stage ${run.name}/${name}`, run, stage: name };
    if (approval?.state === "waiting") return [{ ...subject, kind: "stage", role: approval.role as Role, approval }];
    return isWaitingGate(stage) ? [{ ...subject, kind: "gate", role: "operator" }] : [];
  });
}

export function isHeld({ awaits_approval, paused_by, held_reason }: Rollout): boolean {
  return awaits_approval || Boolean(paused_by || held_reason);
}

function deploymentDecisions(deployment: Deployment): Decision[] {
  const { rollout, name } = deployment;
  const subject = { key: `deployment ${name}`, deployment };
  if (rollout && isHeld(rollout)) return [{ ...subject, kind: "rollout", role: rollout.paused_by ? "operator" : promoterRole(rollout), rollout }];

  const release = approvableRelease(deployment);
  return release ? [{ ...subject, kind: "release", role: release.role as Role, release }] : [];
}

/** Returns the decisions, those nearest to production first. `gateChanges` are whole runs of pull requests, which may have finished. */
export function findDecisions(deployments: Deployment[], active: Run[], gateChanges: Run[]): Decision[] {
  const all = [...deployments.flatMap(deploymentDecisions), ...active.flatMap(stageDecisions), ...[...active, ...gateChanges].flatMap(pullRequestDecisions)];
  return all.filter(({ key }, at) => all.findIndex((it) => it.key === key) === at);
}

/** Returns whether the run waits only for a decision of its own, and not behind another run. */
export function awaitsOwnDecision({ awaits_person, waiting_for, trigger }: Run): boolean {
  return awaits_person && (!waiting_for || Boolean(trigger?.awaits_approval));
}

/** Returns the mark of an experiment, or of another run that may not release; empty for the rest. */
export function experimentLabel({ experiment, no_promote }: Run): string {
  if (!experiment) return no_promote ? "does not release" : "";
  return no_promote ? "experiment" : "experiment that releases";
}

/** Returns each pull request's newest run of each pipeline, if it changes a gate. `runs` are newest first. */
export function gateChangeCandidates(runs: Run[]): Run[] {
  const seen = new Set<string>();
  return runs.filter(({ trigger, repeats }) => {
    // Neither a repeat nor a merge queue's run reports on the pull request's head.
    if (!trigger || repeats || trigger.merge_queue) return false;
    const key = JSON.stringify([trigger.repository, trigger.pull_request, trigger.file]);
    const isNewest = !seen.has(key);
    seen.add(key);
    return isNewest && trigger.changed_gates.length + trigger.changed_tests.length > 0;
  });
}

/** Returns the gates that a stage needs, directly or through other stages. */
export function gatesBefore({ stages }: Run, stage: string): string[] {
  const needed = new Set([stage]);
  for (const name of needed) stages.find((it) => it.name === name)?.needs.forEach((it) => needed.add(it));
  return stages.filter(({ name, kind }) => kind === "gate" && name !== stage && needed.has(name)).map((it) => it.name);
}
