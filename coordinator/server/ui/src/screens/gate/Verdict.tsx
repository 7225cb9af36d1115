// A gate's verdict, what became of the candidate, and the buttons that decide a waiting gate.

import type { ComponentChildren } from "preact";
import { rpc, type GateView } from "../../api";
import { ActionButton, Icon, toneOf, type Tone } from "../../components";
import type { DecisionRecord } from "./record";
import { verdictSentence } from "./sentence";

/** Returns the gate's state for a `StateBadge`. `isOver` says that its task has ended, as when its run is cancelled. */
export function gateState({ decision }: GateView, isOver: boolean): string {
  if (decision === "waiting") return isOver ? "undecided" : "waiting_approval";
  return decision === "refused" ? "rejected" : decision || (isOver ? "undecided" : "pending");
}

function outcome(gate: GateView, isOver: boolean): string {
  const skipped = gate.no_promote && ` It is not promoted: ${gate.no_promote}.`;
  switch (gate.decision) {
    case "promoted":
    case "passed":
      return (gate.verdict === "pass" ? "The gate let the candidate through." : "This gate lets an inconclusive candidate through.") + skipped;
    case "rejected":
      return "The candidate was rejected, and no alias moved.";
    case "approved":
      return `Approved by ${gate.approver}: “${gate.reason}”.${skipped}`;
    case "refused":
      return `Rejected by ${gate.approver}: “${gate.reason}”.`;
    default:
      if (isOver) return "The run ended before an operator decided.";
      // A model that was rolled back waits whatever its verdict is, and only the reason says so.
      return (gate.reason.startsWith("inconclusive, waits") ? "An operator must approve or reject the candidate." : gate.reason) + skipped;
  }
}

interface VerdictProps {
  gate: GateView;
  record: DecisionRecord | undefined;
  isOver: boolean;
  children?: ComponentChildren;
}

export function VerdictBanner({ gate, record, isOver, children }: VerdictProps) {
  const isWaiting = gate.decision === "waiting" && !isOver;
  const tone: Tone = isWaiting ? "warn" : toneOf(gate.verdict);
  return (
    <div class={`verdict tone-${tone}`}>
      <span class="verdict-icon"><Icon name={tone === "good" ? "check" : tone === "bad" ? "cross" : "alert"} size={18} /></span>
      <div class="verdict-text">
        <p class="verdict-sentence">{record ? verdictSentence(record) : `The verdict is: ${gate.verdict.replace("_", " ")}.`}</p>
        <p class="muted verdict-outcome">{outcome(gate, isOver)}</p>
      </div>
      {/* A new record closes an open dialog, so that no one approves figures that they have not seen. */}
      <div class="row" key={gate.record}>
        {isWaiting && <DecisionButtons gate={gate} candidate={record?.candidate.label ?? gate.task} />}
        {children}
      </div>
    </div>
  );
}

function DecisionButtons({ gate, candidate }: { gate: GateView; candidate: string }) {
  const action = (approve: boolean) => ({
    role: "operator" as const,
    reason: "required" as const,
    cli: (reason: string) => ["gate", approve ? "approve" : "reject", gate.task, `--reason=${reason || "TEXT"}`],
    perform: (reason: string) => rpc("Models/DecideGate", { target: gate.task, approve, reason }),
  });
  return (
    <>
      <ActionButton label="Reject" title={`Reject ${candidate}?`} kind="danger" {...action(false)}>
        The gate fails, and the stages after it are skipped. Your name and reason are recorded.
      </ActionButton>
      <ActionButton label="Approve" title={`Approve ${candidate}?`} kind="primary" {...action(true)}>
        {gate.no_promote
          ? `The run continues, but the candidate is not promoted: ${gate.no_promote}.`
          : "The gate makes its promotion, and the stages after it run, including any deployment."}{" "}
        Your name and reason are recorded.
      </ActionButton>
    </>
  );
}
