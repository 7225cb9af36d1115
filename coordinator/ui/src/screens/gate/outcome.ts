// Says what became of a gate's candidate.

import type { GateView } from "../../api/types";

export function describeOutcome(gate: GateView, isOver: boolean): string {
  const override = gate.overridden ? `${gate.overridden.principal} overrode the rejection: “${gate.overridden.reason}”. ` : "";
  return (override + describeDecision(gate, isOver).trim()).trim();
}

function describeDecision(gate: GateView, isOver: boolean): string {
  const whyNotPromoted = gate.no_promote || gate.not_promoted;
  const skipped = whyNotPromoted && ` It is not promoted: ${whyNotPromoted}.`;
  const isWaitExplained = gate.objections.length > 0 || gate.reason_kind === "inconclusive";

  switch (gate.decision) {
    case "promoted":
    case "passed":
      return (gate.verdict === "pass" ? "The gate let the candidate through." : "This gate lets an inconclusive candidate through.") + skipped;
    case "rejected":
      return "The candidate was rejected, and no alias moved.";
    case "approved":
      // Without objections, the override was the only approval.
      if (gate.overridden && gate.objections.length === 0) return skipped;
      return `Approved by ${gate.approver}: “${gate.reason}”.${skipped}`;
    case "refused":
      return `Rejected by ${gate.approver}: “${gate.reason}”.`;
    default:
      if (isOver) return "The run ended before an operator decided.";
      return (isWaitExplained ? "An operator must approve or reject the candidate." : gate.reason) + skipped;
  }
}
