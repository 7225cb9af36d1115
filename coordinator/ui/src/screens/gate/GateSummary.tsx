import { useRpc } from "../../api";
import { Loaded, StateIcon, toneOf } from "../../components";
import { plural } from "../../format";
import { links } from "../../router";
import { intervalAxis } from "./axis";
import { assumedGoal, formatEstimate } from "./figures";
import { boundName, IntervalPlot } from "./IntervalPlot";
import { checksByImportance, conditionsByImportance, parseRecord, type CheckRecord, type DecisionRecord } from "./record";
import { VerdictBanner } from "./Verdict";
import "./gate.css";

const CHECKS_SHOWN = 5;

/** Returns whether a task with this state has ended. */
export function isTaskOver(state: string): boolean {
  return ["succeeded", "failed", "error", "cancelled", "skipped"].includes(state);
}

/** A gate's verdict and checks in brief, with approve and reject while it waits. Empty until it has a verdict. `state` is its task's. */
export function GateSummary({ task, state = "" }: { task: string; state?: string }) {
  const query = useRpc("Models/GetGate", { target: task });
  return (
    <Loaded query={query}>
      {(gate) => {
        const record = parseRecord(gate.record_json);
        return gate.verdict && (
          <section class="card gate-summary" aria-label={`Gate ${task}`}>
            <VerdictBanner gate={gate} record={record} isOver={isTaskOver(state)}>
              <span class="muted">{task.slice(task.indexOf("/") + 1)}</span>
              <a class="button" href={links.gate(gate.task)}>Details</a>
            </VerdictBanner>
            {record && <CheckSummaries record={record} />}
          </section>
        );
      }}
    </Loaded>
  );
}

/** One line for each check, with the condition that decided it. */
export function CheckSummaries({ record }: { record: DecisionRecord }) {
  const checks = checksByImportance(record);
  return (
    <div class="check-summaries">
      {checks.slice(0, CHECKS_SHOWN).map((check) => <CheckSummary key={check.name} check={check} />)}
      {checks.length > CHECKS_SHOWN && <p class="muted small">and {plural(checks.length - CHECKS_SHOWN, "more check")}</p>}
    </div>
  );
}

function CheckSummary({ check }: { check: CheckRecord }) {
  const [condition] = conditionsByImportance(check);
  return (
    <div class={`check-summary tone-${toneOf(check.verdict ?? "")}`}>
      <span class="truncate">
        <StateIcon state={check.verdict ?? "skipped"} /> {check.name}
        <span class="muted">{check.on_fail === "warn" && " (warns only)"}{condition?.slice && ` · ${condition.slice}`}</span>
      </span>
      {!condition || condition.estimate === null ? <span class="truncate muted check-summary-reason">{condition?.reason ?? "skipped: no champion yet"}</span> : (
        <>
          <IntervalPlot axis={intervalAxis([condition], check.goal)} condition={condition} />
          <span class="number">
            <b>{formatEstimate(condition.estimate, condition)}</b> <span class="muted small nowrap">{boundName(condition)}</span>
            {check.is_goal_assumed && <div class="warn small">{assumedGoal(check)}</div>}
          </span>
        </>
      )}
    </div>
  );
}
