// A hyperparameter sweep: its best result, how the parameters affect the score, and its trials.

import "./sweep.css";

import { useMemo, useState } from "preact/hooks";
import { useRpc, type Sweep } from "../../api";
import { Card, Loaded, Message, MetricCharts, Notice, Page, StateBadge, Tabs, toneOf } from "../../components";
import { plural } from "../../format";
import { links, runOf, useParam } from "../../router";
import { CompareButton } from "../runs/Selection";
import { dimensionsOf, formatBrushes, isWithinBrushes, parseBrushes } from "./dimensions";
import { ParallelCoordinates } from "./ParallelCoordinates";
import { BestParameters, BestSoFar, Headlines } from "./Progress";
import { TrialTable } from "./TrialTable";

const TABS = [{ id: "trials", label: "Trials" }, { id: "curves", label: "Curves" }];

function Trials({ sweep }: { sweep: Sweep }) {
  const [brushText, setBrushText] = useParam("range");
  const [hovered, setHovered] = useState<string>();
  const dimensions = useMemo(() => dimensionsOf(sweep), [sweep]);
  const brushes = parseBrushes(brushText);
  const trials = sweep.trials.filter((trial) => isWithinBrushes(trial, dimensions, brushes));
  const brushHelp = brushes.size > 0
    ? <button type="button" onClick={() => setBrushText("")}>Clear ranges</button>
    : <span class="muted small">Drag along an axis to select trials</span>;
  return (
    <>
      {sweep.trials.length > 0 && (
        <Card title="Parameters and score" actions={brushHelp} flush>
          <ParallelCoordinates
            dimensions={dimensions}
            trials={sweep.trials}
            bestTask={sweep.best?.task ?? ""}
            highlight={hovered}
            onHover={setHovered}
            brushes={brushes}
            onBrush={(next) => setBrushText(formatBrushes(next))}
          />
        </Card>
      )}
      <Card title={(brushes.size > 0 ? `${trials.length} of ` : "") + plural(sweep.trials.length, "trial")} actions={<CompareButton />} flush>
        <TrialTable label="Trials" sweep={sweep} trials={trials} onHover={setHovered} />
      </Card>
      {sweep.confirmations.length > 0 && (
        <Card title="Confirmation runs" flush><TrialTable label="Confirmation runs" sweep={sweep} trials={sweep.confirmations} /></Card>
      )}
    </>
  );
}

/** `stage` is RUN/STAGE, or a run that has one sweep. */
export function SweepScreen({ stage }: { stage: string }) {
  const [tab] = useParam("tab", "trials");
  const run = runOf(stage);
  const query = useRpc("Sweeps/GetSweep", { run, stage: stage.slice(run.length + 1) });
  const { name = stage, state, method } = query.data ?? {};
  return (
    <Page
      title={name.slice(run.length + 1) || "Sweep"}
      crumbs={[{ label: "Runs", href: links.runs() }, { label: run, href: links.run(run) }]}
      badge={state && <StateBadge state={state} />}
      subtitle={method && `Hyperparameter sweep, method ${method}`}
      cli={["sweep", "show", name]}
    >
      <Loaded query={query}>
        {(sweep) => (
          <>
            {sweep.reason && <Notice tone={toneOf(sweep.state) === "bad" ? "bad" : "idle"}><Message text={sweep.reason} /></Notice>}
            {sweep.warnings.map((warning) => <Notice key={warning}><Message text={warning} /></Notice>)}
            <Headlines sweep={sweep} />
            <Tabs tabs={TABS} current={tab} />
            {tab === "curves" ? <MetricCharts targets={[sweep.name]} live={sweep.state === "running"} /> : (
              <>
                <div class="sweep-summary">
                  <BestSoFar sweep={sweep} />
                  <BestParameters sweep={sweep} />
                </div>
                <Trials sweep={sweep} />
              </>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}
