// The rollout in progress: its steps, and the buttons that promote, pause and resume it.

import { Fragment } from "preact";
import { rpc, type Deployment, type Rollout } from "../../api";
import { ActionButton, Card, Chip, Message, StateBadge } from "../../components";
import { formatDuration } from "../../format";
import { TrafficSplit } from "./parts";
import { RevisionStats } from "./RevisionStats";
import { describeStep, promoterRole } from "./rolloutSteps";
import { hasGatewayTraffic, rolloutStatus } from "./status";

export function RolloutCard({ deployment }: { deployment: Deployment }) {
  const { rollout, name } = deployment;
  if (!rollout) return null;
  const { revision, steps, step, paused_by, awaits_approval, held_reason, hold_left_ms } = rollout;
  const rolling = deployment.revisions.find((it) => it.number === revision);
  const wait = paused_by ? "paused" : awaits_approval ? "waiting_approval" : held_reason && "waiting_for_evidence";
  return (
    <Card title={`Rollout of revision ${revision}`} actions={<RolloutActions name={name} rollout={rollout} />} class="rollout">
      <div class="stack">
        {rolling && <RevisionStats deployment={deployment} revision={rolling} />}
        <div class="row">
          {wait && <StateBadge state={wait} tone="warn" />}
          <span><Message text={rolloutStatus(rollout)} />{hold_left_ms > 0 && `; ${formatDuration(hold_left_ms)} of its hold left`}</span>
        </div>
        <div class="row">
          {steps.map((it, at) => <span key={at}><Chip tone={at + 1 < step ? "good" : at + 1 === step ? "busy" : "idle"}>{describeStep(it)}</Chip> →</span>)}
          {steps.length > 0 && <Chip tone={step > steps.length ? "busy" : "idle"}>100%</Chip>}
        </div>
        {hasGatewayTraffic(deployment) && <TrafficSplit deployment={deployment} />}
      </div>
    </Card>
  );
}

export function RolloutActions({ name, rollout }: { name: string; rollout: Rollout }) {
  const { revision, steps, step, paused_by } = rollout;
  const [current, next] = [steps[step - 1], steps[step]];
  const control = (label: string) => {
    const action = label.toLowerCase();
    return {
      label,
      title: `${label} revision ${revision} of ${name}?`,
      cli: (reason: string) => ["deploy", action, name, ...(reason ? [`--reason=${reason}`] : [])],
      perform: (reason: string) => rpc("Models/ControlRollout", { deployment: name, action, reason, revision, step }),
    };
  };
  // The key closes an open dialog when the rollout moves on, so that it cannot act on another step.
  return (
    <Fragment key={`${revision} ${step} ${paused_by}`}>
      <ActionButton {...control(paused_by ? "Resume" : "Pause")} role="operator">
        {paused_by ? "The rollout continues from its current step." : "The traffic stays as it is. Gateways can still roll the revision back."}
      </ActionButton>
      {current && (
        <ActionButton {...control("Promote")} role={promoterRole(rollout)} kind="primary" reason={current.approval ? "required" : "optional"}>
          {next ? `The rollout moves to its next step: ${describeStep(next)}.` : "The revision gets all traffic."}
          {rollout.held_reason && ` The step ends although ${rollout.held_reason}.`}
        </ActionButton>
      )}
    </Fragment>
  );
}
