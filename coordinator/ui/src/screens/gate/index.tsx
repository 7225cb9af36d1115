// The screen of one gate.

import type { ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import { useRpc, type GateView, type Run } from "../../api";
import { Card, EmptyState, Loaded, Message, Notice, Page, StateBadge, Stats } from "../../components";
import { formatCount, plural } from "../../format";
import { links, runOf, useParam } from "../../router";
import { ChampionScores } from "./Champion";
import { recordedDiff } from "./changes";
import { CheckCard, ConditionRemarks } from "./Checks";
import { Differences } from "./Differences";
import { ChangedExamples } from "./Examples";
import { isTaskOver } from "./GateSummary";
import { PlotLegend } from "./IntervalPlot";
import { gateWarnings } from "./notes";
import { byAnchor, championConcerns, checksByImportance, isAnchorTheChampion, parseRecord, type BaselineEvaluation, type DecisionRecord, type SideRecord } from "./record";
import { gateState, VerdictBanner } from "./Verdict";

export { GateSummary } from "./GateSummary";

export function GateScreen({ task }: { task: string }) {
  const query = useRpc("Models/GetGate", { target: task });
  const key = query.data?.task ?? task;
  const run = useRpc("Runs/Get", query.data ? { run: runOf(key) } : null, { intervalMs: 30_000 }).data;
  const state = run?.stages.flatMap((stage) => stage.tasks).find((it) => it.key === key)?.state ?? "";
  return (
    <Page
      title={key.split("/")[1] ?? "Gate"}
      crumbs={[{ label: "Runs", href: links.runs() }, { label: runOf(key), href: links.run(runOf(key)) }]}
      badge={query.data && <StateBadge state={gateState(query.data, isTaskOver(state))} />}
      subtitle={run?.git?.subject}
      cli={["gate", "show", key]}
    >
      <Loaded query={query}>{(gate) => <GateDetails gate={gate} run={run} state={state} />}</Loaded>
    </Page>
  );
}

function GateDetails({ gate, run, state }: { gate: GateView; run: Run | undefined; state: string }) {
  const record = useMemo(() => parseRecord(gate.record_json), [gate.record_json]);
  if (!gate.verdict) {
    return (
      <Card>
        <EmptyState title={isTaskOver(state) ? "This gate ended without a verdict" : "No verdict yet"} cli={["why", gate.task]}>
          <Message text={gate.reason || "The gate decides when the evaluations of the candidate and the champion have finished."} />
        </EmptyState>
      </Card>
    );
  }
  return (
    <>
      <VerdictBanner gate={gate} record={record} isOver={isTaskOver(state)} />
      {record ? <GateEvidence gate={gate} record={record} run={run} /> : (
        <Card>
          <EmptyState title="The decision record cannot be read" cli={["gate", "show", gate.task]}>
            It is no longer stored, or a newer release wrote it. <Message text={gate.reason} />
          </EmptyState>
        </Card>
      )}
    </>
  );
}

function GateEvidence({ gate, record, run }: { gate: GateView; record: DecisionRecord; run: Run | undefined }) {
  const { candidate, champion, anchor, spec } = record;
  const [methods, setMethods] = useParam("methods");
  const isStage = spec.champion_evaluation === "stage";
  const deciding = record.checks.filter((it) => it.on_fail === "reject" && it.verdict !== null);
  const warnings = record.checks.filter((it) => it.on_fail === "warn" && it.verdict !== null && it.verdict !== "pass").length;
  const changes = checksByImportance(record).flatMap(({ name }) => recordedDiff(record, name) ?? [])[0];
  const showChanges = () => document.querySelector(".gate-section")?.scrollIntoView();
  const commit = run?.git?.commit ? `commit ${run.git.commit.slice(0, 8)}${run.git.dirty ? " with uncommitted changes" : ""}` : "";
  return (
    <>
      {gateWarnings(gate, record).map((text) => <Notice key={text}><Message text={text} /></Notice>)}
      {championConcerns(record).map((metric) => <ChampionScores key={metric.check} metric={metric} />)}
      <Stats
        items={[
          ["Candidate", <a href={links.run(runOf(gate.task))}>{candidate.label}</a>, [commit, errorRows(candidate)].filter(Boolean).join(", ")],
          [
            isStage ? "Baseline" : byAnchor(record).every(isAnchorTheChampion) ? "Champion and anchor" : "Champion",
            <Baseline side={champion} broken={record.champion_broken} isStage={isStage} />,
            baselineNote(champion, spec.champion_evaluation),
          ],
          ...anchorStats(record),
          [
            "Examples",
            candidate.examples === null ? "no rows" : formatCount(candidate.examples),
            spec.is_holdout && "a holdout, so none are shown",
          ],
          [
            "Examples that got worse",
            changes && <button type="button" class="gate-jump" title="Show them" onClick={showChanges}>{formatCount(changes.counts.worse)}</button>,
            changes && <>in <code>{changes.score}</code>; {formatCount(changes.counts.better)} got better</>,
          ],
          ["Checks passed", `${deciding.filter((it) => it.verdict === "pass").length} of ${deciding.length}`, warnings > 0 && plural(warnings, "warning")],
        ]}
      />
      <Differences gate={gate} />
      <div class="row gate-checks-head">
        <h2>Checks</h2>
        <PlotLegend />
        <button type="button" onClick={() => setMethods(methods ? "" : "1")}>{methods ? "Hide methods" : "Show methods"}</button>
      </div>
      <ConditionRemarks.Provider value={gate.condition_remarks}>
        {checksByImportance(record).map((check) => <CheckCard key={check.name} record={record} check={check} />)}
      </ConditionRemarks.Provider>
      {(champion ?? anchor) && candidate.examples !== null && !spec.is_holdout && <ChangedExamples gate={gate} record={record} />}
    </>
  );
}

/** Lists each anchor with its checks. A gate's only anchor is left out if it is the champion. */
function anchorStats(record: DecisionRecord): [string, ComponentChildren, string][] {
  const further = (record.further_anchors ?? []).map((it) => it.checks);
  const others = record.checks.filter((it) => it.conditions.some((own) => own.kind === "margin" && own.relative_margin === undefined) && !further.flat().includes(it.name));
  const names = [others.map((it) => it.name), ...further];
  return byAnchor(record).map((it, index) => [
    further.length > 0 ? `Anchor of ${names[index]?.join(", ")}` : "Anchor",
    (further.length > 0 || !isAnchorTheChampion(it)) && (it.anchor ?? it.anchor_broken) && <Baseline side={it.anchor} broken={it.anchor_broken} />,
    baselineNote(it.anchor, it.spec.anchor_evaluation),
  ]);
}

function errorRows(side: SideRecord | null): string {
  return side?.error_rows ? `no answer on ${plural(side.error_rows, "example")}` : "";
}

function baselineNote(side: SideRecord | null, evaluation: BaselineEvaluation): string {
  const source = side && evaluation && { as_released: "evaluated as released", earlier: "its last results", stage: "a stage of this run" }[evaluation];
  return [source, errorRows(side)].filter(Boolean).join(", ");
}

function Baseline({ side, broken, isStage = false }: { side: SideRecord | null; broken: string | null; isStage?: boolean }) {
  if (!side) return <span class="muted">{broken === null ? "none yet" : "not evaluated"}</span>;
  if (isStage) return <span>{side.label}</span>;
  const [name, version] = side.label.split("@");
  return <a href={links.model(name, { version })}>{side.label}</a>;
}
