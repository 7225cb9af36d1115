import type { Run } from "../../api";
import { StateIcon } from "../../components";
import { links } from "../../router";
import { formatDifference, formatValue, metricName } from "../gate/figures";

/** A run's verdict with the gated metric, as a link to the gate. */
export function GateCell({ run: { name, gate, ended_ms } }: { run: Run }) {
  if (!gate) return null;
  const { metric, verdict, decision } = gate;
  const hidesDecision = ["passed", "rejected"].includes(decision) || (decision === "waiting" && ended_ms > 0);
  const outcome = [verdict.replace("_", " "), hidesDecision ? "" : decision].filter(Boolean).join(", ");
  const change = metric?.champion === undefined ? "" : `${formatDifference(metric.value - metric.champion, metric.is_share)} on the champion`;
  return (
    <a class="gate-cell two-lines" href={links.gate(`${name}/${gate.stage}`)} title={`${gate.stage}: ${outcome}`}>
      <span class="gate-figure">
        <StateIcon state={verdict} />
        {metric && <><span class="truncate">{metricName(metric.name, metric.is_share)}</span><b class="number">{formatValue(metric.value, metric.is_share)}</b></>}
      </span>
      <span class="second-line">{[outcome, change].filter(Boolean).join(" · ")}</span>
    </a>
  );
}

/** A `GateCell` in one line. */
export function GateLine({ run: { name, gate } }: { run: Run }) {
  if (!gate) return null;
  const { metric, verdict, decision, stage } = gate;
  const outcome = `${stage}: ${verdict.replace("_", " ")}`;
  return (
    <a class="gate-line" href={links.gate(`${name}/${stage}`)} title={outcome}>
      <StateIcon state={verdict} />
      <span class="truncate">{metric ? metricName(metric.name, metric.is_share) : outcome}</span>
      {metric && <b class="number">{formatValue(metric.value, metric.is_share)}</b>}
      {metric?.champion !== undefined && <span title="Against the champion">{formatDifference(metric.value - metric.champion, metric.is_share)}</span>}
      {decision === "approved" && <span>· approved</span>}
      {decision === "refused" && <span>· rejected</span>}
    </a>
  );
}
