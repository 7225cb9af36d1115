// The decisions that wait, each with its evidence and its buttons.

import type { ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import { useRpc, type Run } from "../../api";
import { Age, Loaded, Message } from "../../components";
import { plural } from "../../format";
import { links } from "../../router";
import { roleIncludes, useRole, type Role } from "../../session";
import { ModelLink, Percentile, SuccessRate } from "../deployments/parts";
import { RolloutActions } from "../deployments/RolloutCard";
import { hasGatewayTraffic, rolloutStatus, withoutCommand } from "../deployments/status";
import { ApproveReleaseButton } from "../deployments/WaitingRelease";
import { parseRecord } from "../gate/record";
import { DecisionButtons } from "../gate/Verdict";
import { ApproveRunButton, describeApprovalRequest } from "../run/Actions";
import { Objections, StageDecisionButtons } from "../run/StageApproval";
import { gatesBefore, type Decision } from "./decisions";
import { ExperimentMark } from "./ExperimentMark";
import { Section } from "./Section";

const ITEMS_SHOWN = 5;

export function Waiting({ mine, others }: { mine: Decision[]; others: Decision[] }) {
  const items = (decisions: Decision[]) => decisions.map((it) => <DecisionItem key={it.key} decision={it} />);
  return (
    <>
      {mine.length > 0 && <Section title="Waiting for you" class="home-waiting is-mine" items={items(mine)} limit={ITEMS_SHOWN} />}
      {others.length > 0 && <Section title="Waiting for others" class="home-waiting" items={items(others)} limit={ITEMS_SHOWN} />}
    </>
  );
}

function DecisionItem({ decision }: { decision: Decision }) {
  const { role } = decision;
  switch (decision.kind) {
    case "gate":
      return <GateItem run={decision.run} stage={decision.stage} role={role} />;
    case "stage": {
      const { run, stage, approval } = decision;
      const gates = gatesBefore(run, stage);
      return (
        <Item title={`${run.name}/${stage}`} href={links.run(run.name)} run={run} role={role} buttons={<StageDecisionButtons run={run} name={stage} approval={approval} />}>
          {gates.length === 0 && <p>This stage needs approval before it starts.</p>}
          {gates.map((gate) => <GateEvidence key={gate} run={run.name} stage={gate} />)}
          <Objections messages={approval.objections} />
        </Item>
      );
    }
    case "pull_request": {
      const { run, trigger } = decision;
      return (
        <Item title={`${run.name}, pull request #${trigger.pull_request}`} href={links.run(run.name)} run={run} role={role} buttons={<ApproveRunButton run={run} trigger={trigger} />}>
          <p>{describeApprovalRequest(trigger)}.</p>
        </Item>
      );
    }
    case "release": {
      const { deployment, release } = decision;
      return (
        <Item title={`Release to ${deployment.name}`} href={links.deployment(deployment.name)} role={role} buttons={<ApproveReleaseButton deployment={deployment} release={release} />}>
          <p><Message text={withoutCommand(release)} /></p>
        </Item>
      );
    }
    case "rollout": {
      const { deployment, rollout } = decision;
      const { name, health, revisions } = deployment;
      const revision = revisions.find((it) => it.number === rollout.revision);
      return (
        <Item title={`Rollout of ${name}`} href={links.deployment(name, { tab: "revisions" })} role={role} buttons={<RolloutActions name={name} rollout={rollout} />}>
          <p><Message text={rolloutStatus(rollout)} /></p>
          {revision && hasGatewayTraffic(deployment) && (
            <p class="muted">
              <ModelLink revision={revision} /> has had {plural(revision.requests, "request")}
              {revision.requests > 0 && <>: <SuccessRate revision={revision} health={health} /> succeeded, p95 <Percentile revision={revision} percent={95} /></>}
            </p>
          )}
        </Item>
      );
    }
  }
}

function useGate(task: string) {
  const query = useRpc("Models/GetGate", { target: task }, { isSettled: (gate) => gate.decision !== "waiting" });
  const json = query.data?.record_json ?? "";
  return { query, record: useMemo(() => parseRecord(json), [json]) };
}

function GateEvidence({ run, stage }: { run: string; stage: string }) {
  const { query } = useGate(`${run}/${stage}`);
  return <p><Message text={query.data?.sentence ?? ""} /> <a href={links.gate(`${run}/${stage}`)}>See {stage}</a></p>;
}

function GateItem({ run, stage, role }: { run: Run; stage: string; role: Role }) {
  const task = `${run.name}/${stage}`;
  const { query, record } = useGate(task);
  const gate = query.data;
  // A new record or objection closes an open dialog, so that no one approves what they have not seen.
  const buttons = gate?.decision === "waiting" && <DecisionButtons key={[gate.record, ...gate.objections].join()} gate={gate} candidate={record?.candidate.label ?? task} />;
  return (
    <Item title={task} href={links.gate(task)} run={run} role={role} buttons={buttons}>
      <Loaded query={query}>{({ sentence, reason, objections }) => <><p><Message text={sentence || reason} /></p><Objections messages={objections} /></>}</Loaded>
    </Item>
  );
}

interface ItemProps {
  title: string;
  href: string;
  run?: Run;
  role: Role;
  buttons: ComponentChildren;
  children: ComponentChildren;
}

function Item({ title, href, run, role, buttons, children }: ItemProps) {
  const mayDecide = roleIncludes(useRole(), role);
  const subject = run?.title || run?.git?.subject;
  return (
    <li>
      <h3><a href={href}>{title}</a><span class="truncate muted" title={subject}>{subject}</span></h3>
      {run && <ExperimentMark run={run} />}
      {children}
      <div class="row">
        <span class="muted small">{run && <>{run.principal} · <Age ms={run.created_ms} /></>}</span>
        {mayDecide ? buttons : <span class="muted small">Needs the {role} role</span>}
      </div>
    </li>
  );
}
