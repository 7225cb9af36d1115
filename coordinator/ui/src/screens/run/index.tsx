// The screen of one run. The URL parameter `tab` chooses its view.

import { useRef } from "preact/hooks";
import { getJson, rpc, useQuery, type Event, type Query, type Run } from "../../api";
import { Card, EventTable, Loaded, Page, RunStateBadge, Tabs } from "../../components";
import { LogViewer } from "../../logs/LogViewer";
import { hrefWith, links, useParam, useRoute } from "../../router";
import { RepeatButton } from "../pipelines/StartButtons";
import { RunActions } from "./Actions";
import { ArtifactsTab } from "./ArtifactsTab";
import { Headline } from "./Headline";
import { LogsTab } from "./LogsTab";
import { MetricsTab } from "./MetricsTab";
import { Overview } from "./Overview";
import "./run.css";
import { allTasks, isSettled } from "./tasks";
import { TimelineTab } from "./TimelineTab";

const EVENTS_SHOWN = 200;
const PAUSE_MS_MAX = 10_000;

const TABS = [
  { id: "overview", label: "Overview", View: Overview, cli: ["describe"] },
  { id: "logs", label: "Logs", View: LogsTab, cli: ["logs"] },
  { id: "metrics", label: "Metrics", View: MetricsTab, cli: ["metrics"] },
  { id: "artifacts", label: "Artifacts", View: ArtifactsTab, cli: ["artifacts", "ls"] },
  { id: "timeline", label: "Timeline", View: TimelineTab, cli: ["describe"] },
  { id: "events", label: "Events", View: EventsTab, cli: ["events"] },
] as const;

export function RunScreen({ name }: { name: string }) {
  return name.includes("@") ? <ReplicaLog revision={name} /> : <RunPage name={name} />;
}

function RunPage({ name }: { name: string }) {
  const query = useRun(name);
  const [tabId] = useParam("tab");
  const { id, View, cli } = TABS.find((tab) => tab.id === tabId) ?? TABS[0];
  const run = query.data;
  return (
    <Page
      title={name}
      crumbs={[{ label: "Runs", href: links.runs() }]}
      badge={run && <RunStateBadge run={run} />}
      subtitle={run && <Headline run={run} />}
      cli={[...cli, name]}
      actions={run && <><RepeatButton run={run.name} /><RunActions run={run} /></>}
    >
      <Loaded query={query}>
        {(loaded) => (
          <>
            {/* A line number belongs to one log, and another tab may select another task. */}
            <Tabs tabs={TABS.map((tab, index) => ({ ...tab, href: hrefWith({ tab: index === 0 ? undefined : tab.id, line: undefined }) }))} current={id} />
            <View run={loaded} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

/** Polls a run. Every cluster event asks for a reload, so a large run gets a pause of 1 ms per task between two. */
function useRun(name: string): Query<Run> {
  const last = useRef({ isSettled: false, notBeforeMs: 0 });
  const load = async (signal: AbortSignal) => {
    const pauseMs = last.current.notBeforeMs - performance.now();
    if (pauseMs > 0) await new Promise((resolve) => setTimeout(resolve, pauseMs));
    const run = await rpc("Runs/Get", { run: name }, signal);
    last.current = { isSettled: isSettled(run), notBeforeMs: performance.now() + Math.min(allTasks(run).length, PAUSE_MS_MAX) };
    return run;
  };
  return useQuery(["run", name], load, { intervalMs: last.current.isSettled ? 30_000 : 3000 });
}

function EventsTab({ run }: { run: Run }) {
  const params = { subject: run.name, last: EVENTS_SHOWN };
  const query = useQuery(["events", params], (signal) => getJson<{ items: Event[] }>("events", params, signal));
  return (
    <Loaded query={query}>
      {({ items }) => (
        <Card flush>
          <EventTable events={items} />
          {items.length >= EVENTS_SHOWN && <div class="table-foot">These are the last {EVENTS_SHOWN} events.</div>}
        </Card>
      )}
    </Loaded>
  );
}

/** The log of a deployment's replica, whose key starts with DEPLOYMENT@REVISION in place of a run. */
function ReplicaLog({ revision }: { revision: string }) {
  const worker = useRoute().params.get("task") ?? revision;
  const deployment = revision.slice(0, revision.indexOf("@"));
  return (
    <Page title={worker} crumbs={[{ label: deployment, href: links.deployment(deployment) }]} cli={["logs", worker]}>
      <Card flush>
        <div class="run-panes"><LogViewer key={worker} worker={worker} /></div>
      </Card>
    </Page>
  );
}
