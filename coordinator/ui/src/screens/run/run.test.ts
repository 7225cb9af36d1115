import assert from "node:assert/strict";
import { test } from "node:test";

import type { Attempt, Git, KeptFiles, Run, Stage, Task, Worker } from "../../api";
import { sortRows } from "../../components/sorting";
import { describeKeptSize, downloadArguments, keptEntries } from "./keptFiles";
import { forgeLinks } from "./origin";
import { defaultLogTask, directParents, findByKey, isSettled, rankTasks, runTimes, taskName } from "./tasks";
import { axisTicks, buildTimeline } from "./timeline";

function attempt(key: string, [placed_ms, started_ms, ended_ms]: number[], outcome = ""): Attempt {
  return { key: `r-1/${key}`, state: "running", outcome, placed_ms, started_ms, ended_ms, workers: [{ key: `r-1/${key}:0`, node: "n" } as Worker] } as Attempt;
}

function task(key: string, state: string, more: Partial<Task> = {}): Task {
  return { key: `r-1/${key}`, state, label: "", reason: "", trial: "", attempts: [], started_ms: 0, ended_ms: 0, ...more } as Task;
}

function stage(name: string, state: string, tasks: Task[], more: Partial<Stage> = {}): Stage {
  return { name, state, tasks, kind: "task", needs: [], ...more } as Stage;
}

function run(state: string, stages: Stage[]): Run {
  return { name: "r-1", state, stages, created_ms: 100, waiting_for: "" } as Run;
}

test("keys of tasks, attempts and workers are found, also in stages with a dot", () => {
  const tasks = [task("eval", "succeeded"), task("eval.champion", "running", { attempts: [attempt("eval.champion.1", [1, 2, 0])] })];
  const shown = run("running", [stage("eval", "running", tasks)]);
  assert.equal(findByKey(shown, "eval.champion")?.task, tasks[1]);
  assert.equal(findByKey(shown, "r-1/eval.champion.1")?.attempt?.key, "r-1/eval.champion.1");
  assert.equal(findByKey(shown, "eval.champion.1:0")?.worker?.key, "r-1/eval.champion.1:0");
  for (const key of ["", "eval.1", "eval.champion.2", "r-2/eval"]) assert.equal(findByKey(shown, key), undefined);
});

test("the default log is that of the earliest failure that is no trial", () => {
  const failed = (key: string, ended_ms: number) => task(key, "failed", { ended_ms, attempts: [attempt(`${key}.1`, [1, 2, ended_ms])] });
  assert.equal(defaultLogTask([failed("a[0]", 9), failed("a[1]", 5), { ...failed("tune[0]", 3), trial: "failed" }])?.key, "r-1/a[1]");
});

test("a long list starts with the failed shard and the run's final task", () => {
  const shards = Array.from({ length: 300 }, (_, index) => task(`a[${index}]`, index === 250 ? "failed" : "succeeded"));
  const ranks = rankTasks(run("failed", [stage("a", "failed", shards), stage("merge", "succeeded", [task("merge", "succeeded")])]));
  assert.deepEqual(sortRows([...ranks], ([, rank]) => rank).slice(0, 3).map(([{ key }]) => key), ["r-1/a[250]", "r-1/merge", "r-1/a[0]"]);
});

test("a stage without its shards shows no task that looks like one", () => {
  const tasks = [task("embed[0]", "waiting"), task("embed[0]", "queued", { label: "cats" }), task("tune[0]", "queued", { trial: "queued" })];
  assert.deepEqual(tasks.map(taskName), ["embed", "embed[0] cats", "tune[0]"]);
});

test("a run's duration includes its work before a retry", () => {
  const duration = (started_ms: number, ended_ms: number, earlier_ms: number) => {
    const { startedMs, endedMs } = runTimes({ started_ms, ended_ms, earlier_ms } as Run);
    return startedMs && endedMs - startedMs;
  };
  assert.deepEqual([duration(900, 901, 33), duration(0, 901, 33), duration(0, 0, 33), duration(0, 901, 0)], [34, 33, 0, 0]);
});

test("the graph puts an added evaluation before its gate, and omits implied edges", () => {
  const [evaluation, gate] = [{ kind: "evaluation" }, stage("gate", "running", [], { kind: "gate", needs: ["eval"] })];
  const shown = run("running", [stage("eval", "succeeded", [], evaluation), gate, stage("eval.champion", "running", [], evaluation)]);
  const edges = [...directParents(shown)].flatMap(([child, parents]) => parents.map((parent) => `${parent.name} > ${child.name}`));
  assert.deepEqual(edges, ["eval.champion > gate", "eval > eval.champion"]);
});

test("the timeline shows each attempt's wait from when its task was ready", () => {
  const attempts = [attempt("b.1", [300, 350, 400], "failure"), attempt("b.2", [600, 650, 0])];
  const shown = run("running", [
    stage("a", "succeeded", [task("a", "succeeded", { cached: true, ended_ms: 200 })]),
    stage("b", "running", [task("b", "running", { attempts })], { needs: ["a"] }),
    stage("c", "waiting", [task("c", "waiting")], { needs: ["b"] }),
    stage("d", "queued", [task("d", "queued")]),
  ]);
  const bars = (fromMs?: number) =>
    buildTimeline(shown, 900, fromMs).map((row) => row.segments.map(({ phase, startMs, endMs }) => `${phase} ${startMs}-${endMs}`));
  assert.deepEqual(bars(), [
    ["running 200-200"],
    ["waiting 200-300", "preparing 300-350", "running 350-400", "waiting 400-600", "preparing 600-650", "running 650-900"],
    [],
    ["waiting 100-900"],
  ]);
  assert.deepEqual(bars(620).slice(0, 2), [[], ["preparing 620-650", "running 650-900"]]);
});

test("the pause before a manual retry is no wait", () => {
  const attempts = [attempt("a.1", [100, 100, 200], "failure"), attempt("a.2", [5010, 5010, 5100], "succeeded")];
  const shown = { ...run("succeeded", [stage("a", "succeeded", [task("a", "succeeded", { attempts, ended_ms: 5100 })])]), started_ms: 5000 };
  const waits = buildTimeline(shown, 6000).flatMap((row) => row.segments).filter(({ phase }) => phase === "waiting");
  assert.deepEqual(waits.map(({ startMs, endMs }) => [startMs, endMs]), [[5000, 5010]]);
});

test("an axis has a few round ticks at any scale", () => {
  assert.deepEqual(axisTicks(70_000), [0, 10_000, 20_000, 30_000, 40_000, 50_000, 60_000]);
  for (const span of [1, 1e3, 1e6, 1e9, 1e12]) assert.ok(axisTicks(span).length >= 1 && axisTicks(span).length <= 8);
});

test("only remotes on GitHub and GitLab become links", () => {
  const linksOf = (remote: string) => forgeLinks({ remote, commit: "abc123" } as Git, 7);
  assert.deepEqual(linksOf("git@github.com:org/repo.git"), { commit: "https://github.com/org/repo/commit/abc123", pullRequest: "https://github.com/org/repo/pull/7" });
  assert.equal(linksOf("https://gitlab.com/a/b/c").pullRequest, "https://gitlab.com/a/b/c/-/merge_requests/7");
  for (const remote of ["", "javascript:x", "https://github.com.example.org/a/b", "https://github.com/../b", "https://token@github.com/a/b"]) {
    assert.deepEqual(linksOf(remote), {});
  }
});

test("kept files name their kind, attempt and worker, and equal names get different addresses", () => {
  const kept = (kind: string, name: string, more: Partial<KeptFiles> = {}) =>
    ({ kind, name, attempt: "r-1/a.1", rank: 0, root: "ab", bytes: 1500, files: 0, saved_ms: 1, ...more }) as KeptFiles;
  const gang = { ...attempt("a.2", [1, 2, 3]), workers: [{}, {}] as Worker[] };
  const entries = keptEntries(task("a", "failed", {
    attempts: [attempt("a.1", [1, 2, 3]), gang],
    kept: [
      kept("partial", "model", { attempt: "r-1/a.2", rank: 1, files: 2 }),
      kept("partial", "model", { root: "" }),
      kept("logged_model", "model", { saved_ms: 9 }),
      kept("logged_model", "model"),
      kept("constructor", "", { expired: "" }),
    ],
  }));
  assert.deepEqual(entries.map(({ key, kindLabel, origin, files }) => [key, kindLabel, origin, describeKeptSize(files)]), [
    ["partial:r-1/a.2:1:model", "partial output", "a.2:1", "1.5 kB, 2 files"],
    ["partial:r-1/a.1:0:model", "partial output", "a.1", "not kept"],
    ["logged_model:r-1/a.1:0:model:2", "logged model", "a.1", "1.5 kB"],
    ["logged_model:r-1/a.1:0:model", "logged model", "a.1", "1.5 kB"],
    ["constructor:r-1/a.1:0:", "constructor", "a.1", "expired"],
  ]);
});

test("the command for kept files names their attempt and kind, and no name becomes a flag", () => {
  const command = (kind: string, name: string) => downloadArguments(task("a", "failed"), { kind, name, attempt: "r-1/a.2" } as KeptFiles).slice(2).join(" ");
  assert.deepEqual(
    [command("partial", "model"), command("changes", "changes"), command("logged_model", "--force")],
    ["r-1/a.2 model --partial", "r-1/a.2", "r-1/a.2 --logged-models"],
  );
});

test("a cached task's logged model names the run that logged it, and is downloaded from the cached task", () => {
  const model = { kind: "logged_model", name: "model", attempt: "r-0/a.1" } as KeptFiles;
  const cached = task("a", "succeeded", { kept: [model] });
  assert.deepEqual([keptEntries(cached)[0]?.origin, downloadArguments(cached, model)[2]], ["r-0/a.1", "r-1/a"]);
});

test("an ended run is not settled while its kept files are uploading", () => {
  const ended = (is_uploading_kept: boolean) => run("failed", [stage("a", "failed", [task("a", "failed", { logs: "sealed", is_uploading_kept })])]);
  assert.deepEqual([isSettled(ended(true)), isSettled(ended(false))], [false, true]);
});

