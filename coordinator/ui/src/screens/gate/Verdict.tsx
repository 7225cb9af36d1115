// A gate's verdict, what became of the candidate, and the buttons that decide a waiting gate.

import type { ComponentChildren } from "preact";
import { rpc, type GateView } from "../../api";
import { ActionButton, Icon, Message, toneOf, type Tone } from "../../components";
import { describeOutcome } from "./outcome";
import type { DecisionRecord } from "./record";

/** Returns the gate's state for a `StateBadge`. `isOver` says that its task has ended, as when its run is cancelled. */
export function gateState({ decision, overridden }: GateView, isOver: boolean): string {
  if (overridden && decision === "approved") return "overridden";
  if (decision === "waiting") return isOver ? "undecided" : "waiting_approval";
  return decision === "refused" ? "rejected" : decision || (isOver ? "undecided" : "pending");
}

interface VerdictProps {
  gate: GateView;
  record: DecisionRecord | undefined;
  isOver: boolean;
  children?: ComponentChildren;
}

export function VerdictBanner({ gate, record, isOver, children }: VerdictProps) {
  const isWaiting = gate.decision === "waiting" && !isOver;
  const tone: Tone = isWaiting || gate.overridden ? "warn" : toneOf(gate.verdict);
  return (
    <div class={`verdict tone-${tone}`}>
      <span class="verdict-icon"><Icon name={tone === "good" ? "check" : tone === "bad" ? "cross" : "alert"} size={18} /></span>
      <div class="verdict-text">
        <p class="verdict-sentence"><Message text={gate.sentence || `The verdict is: ${gate.verdict.replace("_", " ")}.`} /></p>
        <p class="muted verdict-outcome"><Message text={describeOutcome(gate, isOver)} /></p>
        {gate.experiment && <p class="warn small">Experiment: {gate.experiment}</p>}
        <Objections gate={gate} />
        {gate.override_command && <p class="muted small">An admin can release this run with <code>{gate.override_command}</code></p>}
      </div>
      {/* A new record or objection closes an open dialog, so that no one approves what they have not seen. */}
      <div class="row" key={[gate.record, ...gate.objections].join()}>
        {isWaiting && <DecisionButtons gate={gate} candidate={record?.candidate.label ?? gate.task} />}
        {children}
      </div>
    </div>
  );
}

function Objections({ gate }: { gate: GateView }) {
  return <>{gate.objections.map((message) => <p key={message} class="verdict-objection">Objection: <Message text={message} /></p>)}</>;
}

export function DecisionButtons({ gate, candidate }: { gate: GateView; candidate: string }) {
  const action = (approve: boolean) => ({
    role: "operator" as const,
    reason: "required" as const,
    cli: (reason: string) => [approve ? "approve" : "reject", gate.task, `--reason=${reason || "TEXT"}`],
    perform: (reason: string) => rpc("Models/DecideGate", { target: gate.task, approve, reason }),
  });
  return (
    <>
      <ActionButton label="Reject" title={`Reject ${candidate}?`} kind="danger" {...action(false)}>
        The gate fails, and the stages after it are skipped. Your name and reason are recorded.
      </ActionButton>
      <ActionButton label="Approve" title={`Approve ${candidate}?`} kind="primary" {...action(true)}>
        {gate.experiment && <p class="warn">Experiment: {gate.experiment}</p>}
        <Objections gate={gate} />
        <Message text={gate.approval_effect} /> Your name and reason are recorded.
      </ActionButton>
    </>
  );
}
