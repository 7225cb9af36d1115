// The home page: what is live and whether it is healthy, what waits for the user, and what is running.

import { useQuery, useRpc, type Query, type Run } from "../../api";
import { Age, Card, Elapsed, EmptyState, ErrorBox, Loaded, Message, Notice, Page, StateIcon, toneOf } from "../../components";
import { plural } from "../../format";
import { links } from "../../router";
import { roleIncludes, useRole } from "../../session";
import { SLOW_POLL } from "../models/shared";
import { RunCell } from "../runs/RunCell";
import { awaitsOwnDecision, findDecisions } from "./decisions";
import { ExperimentMark } from "./ExperimentMark";
import { Live } from "./Live";
import { loadFinishedRuns, loadGateChanges, loadOverview, type ProjectOverview } from "./load";
import { countStates, describeProblems } from "./production";
import { Section } from "./Section";
import { Waiting } from "./Waiting";
import "./home.css";

const RUNNING_SHOWN = 8;
const FINISHED_SHOWN = 5;

export function HomeScreen() {
  const overview = useQuery(["home"], loadOverview);
  const finished = useQuery(["finished-runs"], loadFinishedRuns, SLOW_POLL);
  const gateChanges = useQuery(["gate-changes"], loadGateChanges, SLOW_POLL);
  return (
    <div class="home">
      <Page title="Home">
        <RepositoryProblems />
        <Loaded query={overview}>{(shown) => <Sections overview={shown} finished={finished} gateChanges={gateChanges} />}</Loaded>
      </Page>
    </div>
  );
}

function Sections({ overview: { deployments, models, active }, finished, gateChanges }: { overview: ProjectOverview; finished: Query<Run[]>; gateChanges: Query<Run[]> }) {
  const role = useRole();
  if (deployments.length + models.length + active.length === 0 && finished.data?.length === 0) return <FirstRun />;

  const decisions = findDecisions(deployments, active, gateChanges.data ?? []);
  const mine = decisions.filter((it) => roleIncludes(role, it.role));
  const running = active.filter((run) => !awaitsOwnDecision(run)).sort((a, b) => Number(a.state === "queued") - Number(b.state === "queued"));
  const problems = describeProblems(deployments);
  const states = deployments.map((it) => (it.rollout ? "rolling out" : it.status)).sort();
  const tone = states.includes("degraded") || deployments.some((it) => it.stopped_release) ? "warn" : states.every((it) => toneOf(it) === "good") ? "good" : "busy";
  const failedSearch = [gateChanges, finished].find((it) => it.error && !it.data);
  const runItems = (runs: Run[]) => runs.map((run) => <RunItem key={run.name} run={run} />);
  return (
    <>
      <p class="home-summary">
        {deployments.length > 0 && <span class={problems ? "tone-bad" : `tone-${tone}`}>{problems || countStates("deployment", states)}</span>}
        <span class={mine.length > 0 ? "tone-warn" : "tone-idle"}>{mine.length > 0 ? plural(mine.length, "decision waits", "decisions wait") : "Nothing waits"} for you</span>
        {running.length > 0 && <span class="tone-busy">{countStates("run", running.map(({ state }) => (state === "running" ? "in progress" : state)))}</span>}
      </p>
      {failedSearch?.error && <ErrorBox error={new Error(`failed to list finished runs and pull requests: ${failedSearch.error.message}`)} onRetry={failedSearch.refresh} />}
      <div class="home-columns">
        <div><Live deployments={deployments} models={models} /></div>
        <div>
          <Waiting mine={mine} others={decisions.filter((it) => !mine.includes(it))} />
          <Section title="Running" class="home-runs" link={<a href={links.fleet({ tab: "queue" })}>Queue</a>} items={runItems(running)} limit={RUNNING_SHOWN} empty="Nothing is running." />
          {finished.data && finished.data.length > 0 && (
            <Section title="Finished" class="home-runs" link={<a href={links.runs()}>All runs</a>} items={runItems(finished.data.slice(0, FINISHED_SHOWN))} limit={FINISHED_SHOWN} />
          )}
        </div>
      </div>
    </>
  );
}

/** Without this, a repository that starts no runs would look like a quiet day. */
function RepositoryProblems() {
  const repositories = useRpc("Pipelines/List", {}, { isSettled: () => true }).data?.repositories ?? [];
  const notices = repositories.map(({ name, paused, problems, problems_persist, blocked }) => {
    const problem = (problems_persist && problems[0]?.error) || blocked.find((it) => it.affects_releases)?.message;
    return !paused && problem && <Notice key={name}><a href={links.pipelines()}>Repository {name}</a> needs attention: <Message text={problem} /></Notice>;
  });
  return <>{notices}</>;
}

function RunItem({ run }: { run: Run }) {
  const { outcome, state, principal, created_ms, started_ms, ended_ms } = run;
  return (
    <li>
      <StateIcon state={outcome || state} />
      <div class="grow"><RunCell run={run} showsGate={ended_ms > 0} />{!ended_ms && <ExperimentMark run={run} />}</div>
      <div class="home-run-time muted small">
        {started_ms && !ended_ms ? <Elapsed startedMs={started_ms} endedMs={0} /> : <Age ms={ended_ms || created_ms} />}
        <div class="truncate" title={principal}>{principal}</div>
      </div>
    </li>
  );
}

function FirstRun() {
  const maySubmit = roleIncludes(useRole(), "submitter");
  const nodes = useRpc("Fleet/ListNodes", {}).data?.items;
  return (
    <>
      {nodes?.length === 0 && <Notice>The cluster has no nodes, so runs will wait. <a href={links.fleet()}>Add a node</a>.</Notice>}
      <Card>
        <EmptyState title="No runs yet" cli={maySubmit ? ["run"] : undefined}>
          <p>This page will show what is live, what waits for you, and what is running.</p>
          {maySubmit
            ? <p>In your repository, run your training once, as in <code>runyard run -- python train.py</code>. <code>runyard init --from-run RUN</code> then writes a pipeline from it. Submit that with:</p>
            : <p>Starting a run needs the submitter role in this project.</p>}
        </EmptyState>
      </Card>
    </>
  );
}
