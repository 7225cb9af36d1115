// The approval of a stage that its `approval:` or the release policy asks for.

import { rpc, type Run, type Stage, type StageApproval } from "../../api";
import { ActionButton, Message, Notice } from "../../components";
import { formatTime } from "../../format";
import type { Role } from "../../session";

/** Asks for a decision while the stage waits for one. */
export function StageApprovalRequest({ run, stage: { name, approval } }: { run: Run; stage: Stage }) {
  if (approval?.state !== "waiting") return null;
  return (
    <Notice>
      <div class="row">
        <div class="grow">
          <h2>Stage {name} needs approval by the {approval.role} role</h2>
          <Objections messages={approval.objections} />
          <p>It has been waiting since {formatTime(approval.requested_ms)}, and holds no resources.</p>
        </div>
        <StageDecisionButtons run={run} name={name} approval={approval} />
      </div>
    </Notice>
  );
}

export function Objections({ messages }: { messages: string[] }) {
  return <>{messages.map((message) => <p key={message}><Message text={message} /></p>)}</>;
}

export function StageDecisionButtons({ run, name, approval }: { run: Run; name: string; approval: StageApproval }) {
  const target = `${run.name}/${name}`;
  const button = (approve: boolean, effect: string) => {
    const verb = approve ? "Approve" : "Reject";
    return (
      <ActionButton
        // A new objection closes an open dialog, because an approval overrules it.
        key={[verb, ...approval.objections].join()}
        label={`${verb} stage`}
        title={`${verb} ${target}?`}
        role={approval.role as Role}
        kind={approve ? "primary" : "danger"}
        reason="required"
        cli={(reason) => [verb.toLowerCase(), target, `--reason=${reason}`]}
        perform={(reason) => rpc("Runs/DecideStage", { run: run.name, stage: name, approve, reason })}
      >
        <Objections messages={approval.objections} />
        {effect} Your name and reason are recorded.
      </ActionButton>
    );
  };
  return <>{button(false, "The stage fails without running. A retry asks again.")}{button(true, "The stage starts.")}</>;
}

/** Returns who decided on each stage, when and why, as rows of the run's details. */
export function decisionFacts({ stages }: Run): [string, string][] {
  return stages.flatMap(({ name, approval: it }): [string, string][] =>
    it?.principal ? [[`Stage ${name}`, `${it.state} by ${it.principal} at ${formatTime(it.decided_ms)}: ${it.reason}${it.objections.map((message) => ` (${message})`).join("")}`]] : [],
  );
}
