// A gate's checks: one plot for each bound, with a row for each slice.

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { Card, Chip, StateBadge, toneOf } from "../../components";
import { plural } from "../../format";
import { hrefWith, useParam } from "../../router";
import { intervalAxis, type IntervalAxis } from "./axis";
import { assumedGoal, evidence, formatEstimate, formatExact, formatInterval, formatValue, methods, seedFigures } from "./figures";
import { boundName, IntervalPlot, PlotHeading, PlotTicks } from "./IntervalPlot";
import {
  baselineLabel, baselineRole, conditionGroups, isComparison, lowerWins, measureName, sliceColumn,
  type CheckRecord, type ConditionGroup, type ConditionRecord, type DecisionRecord,
} from "./record";

/** The gate's `condition_remarks`. */
export const ConditionRemarks = createContext<Record<string, string>>({});

/** How many slices of a bound are shown at first. The worst come first. */
const SLICES_SHOWN = 8;

export function CheckCard({ record, check }: { record: DecisionRecord; check: CheckRecord }) {
  const groups = conditionGroups(check);
  const directions = new Set(groups.map(([first]) => (lowerWins(first.kind, check.goal) ? "lower" : "higher")));
  const isSliced = check.conditions.some((it) => it.slice !== null);
  const measure = measureName(check) + (isSliced ? ` by ${sliceColumn(record, check)}` : "");
  const title = (
    <>
      {check.name}
      <span class="muted check-measure">
        {[measure !== check.name && measure, directions.size === 1 && !check.is_goal_assumed && `${[...directions].join()} is better`].filter(Boolean).join(", ")}
      </span>
    </>
  );
  const badges = (
    <>
      {check.on_fail === "warn" && <Chip title="This check does not affect the verdict">warns only</Chip>}
      <StateBadge state={check.verdict ?? "skipped"} />
    </>
  );
  return (
    <Card title={title} actions={badges} flush class="check">
      {groups.length === 0 && <p class="card-body muted">Skipped, because there is no champion to compare with yet.</p>}
      {groups.map((group) => <BoundPlot key={group[0].kind} record={record} check={check} group={group} />)}
    </Card>
  );
}

function BoundPlot({ record, check, group }: { record: DecisionRecord; check: CheckRecord; group: ConditionGroup }) {
  const [expanded, setExpanded] = useParam("slices");
  const id = `${check.name}/${group[0].kind}`;
  const shown = expanded === id ? group : group.slice(0, SLICES_SHOWN);
  // A condition without figures does not know whether its metric is a share.
  const measured = group.find((it) => it.estimate !== null);
  const axis = measured && intervalAxis([measured, ...shown], check.goal);
  const baseline = baselineLabel(record, group[0].kind, check.name);
  const hasOneLevel = measured?.method && group.every((it) => it.method === null || it.level === measured.level);
  const isDifference = isComparison(group[0].kind);
  return (
    <div class="bound">
      {axis && (
        <div class="condition condition-heading">
          <span>{group[0].slice !== null && sliceColumn(record, check)}</span>
          <span class="truncate">{isDifference ? `${baseline} → candidate` : "Candidate"}</span>
          <PlotHeading axis={axis} condition={measured} />
          <span>{isDifference && "Difference and "}{hasOneLevel && `${formatExact(measured.level, true, false)} `}{measured.checklist ? "Checklist" : "interval"}</span>
        </div>
      )}
      {shown.map((it) => <ConditionRow key={it.slice} id={`${id}/${it.slice ?? ""}`} condition={it} axis={axis} />)}
      {axis && (
        <div class="condition condition-ticks">
          <PlotTicks axis={axis} isShare={measured.is_share} isDifference={isDifference} />
        </div>
      )}
      {isDifference && check.is_goal_assumed && <p class="condition-detail warn">Note: {assumedGoal(check)}; set <code>goal</code></p>}
      {measured?.slice === null && <Remark condition={measured} />}
      {measured?.slice === null && <Evidence condition={measured} shownCount={record.candidate.examples} />}
      {group.length > SLICES_SHOWN && (
        <div class="table-foot">
          {shown.length < group.length ? `The worst ${shown.length} of ${group.length} slices` : plural(group.length, "slice")}
          <button type="button" onClick={() => setExpanded(expanded === id ? "" : id)}>{expanded === id ? "Show fewer" : "Show all"}</button>
        </div>
      )}
    </div>
  );
}

function Evidence({ condition, shownCount }: { condition: ConditionRecord; shownCount?: number | null }) {
  const [showsMethods] = useParam("methods");
  const lines = [evidence(condition, shownCount), seedFigures(condition), showsMethods ? methods(condition) : []];
  return <>{lines.map((parts, index) => parts.length > 0 && <p key={index} class="condition-detail">{parts.join(" · ")}</p>)}</>;
}

function Remark({ condition }: { condition: ConditionRecord }) {
  const text = useContext(ConditionRemarks)[condition.reason];
  return text ? <p class="condition-detail warn">Note: {text}</p> : null;
}

function boundTitle(condition: ConditionRecord): string {
  if (isComparison(condition.kind)) return `Against the ${baselineRole(condition)}`;
  return condition.kind === "min" ? "Minimum" : "Maximum";
}

function ConditionRow({ id, condition, axis }: { id: string; condition: ConditionRecord; axis: IntervalAxis | undefined }) {
  const [selected] = useParam("slice");
  const [showsMethods] = useParam("methods");
  const { slice, candidate, champion, estimate, is_share, verdict } = condition;
  const isOpen = slice !== null && (selected === id || showsMethods !== "");
  return (
    <>
      <div class={`condition tone-${toneOf(verdict)}`} data-verdict={verdict}>
        {slice === null ? <span>{boundTitle(condition)}</span> : (
          <span class="condition-slice">
            <a class="truncate" title={slice} aria-expanded={isOpen} href={hrefWith({ slice: isOpen ? undefined : id })}>{slice || "(empty)"}</a>
            <span class="muted small nowrap">n = {condition.n}</span>
          </span>
        )}
        {estimate === null || !axis ? <span class="condition-reason">{condition.reason}</span> : (
          <>
            <span class="number">
              {champion !== null && <span class="muted">{formatValue(champion, is_share)} → </span>}
              {candidate !== null && <b>{formatValue(candidate, is_share)}</b>}
            </span>
            <IntervalPlot axis={axis} condition={condition} />
            <span class="number" title={boundName(condition)}>
              {isComparison(condition.kind) && <b>{formatEstimate(estimate, condition)} </b>}
              <span class="muted small nowrap">{isComparison(condition.kind) ? `(${formatInterval(condition)})` : formatInterval(condition)}</span>
            </span>
          </>
        )}
        <StateBadge state={verdict} />
      </div>
      {slice !== null && <Remark condition={condition} />}
      {isOpen && <Evidence condition={condition} />}
    </>
  );
}
