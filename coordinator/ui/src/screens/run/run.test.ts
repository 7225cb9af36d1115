import assert from "node:assert/strict";
import { test } from "node:test";

import type { Attempt, Git, Run, Stage, Task, Worker } from "../../api";
import { findActivity, findFailures } from "./findings";
import { forgeLinks } from "./origin";
import { cachedAttempt, defaultLogTask, directParents, findByKey, taskState } from "./tasks";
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

test("failures that are alike are explained once, the earliest first, and trials not at all", () => {
  const failed = (key: string, reason: string, ended_ms: number) => task(key, "failed", { reason, ended_ms, attempts: [attempt(`${key}.1`, [1, 2, ended_ms])] });
  const shown = run("failed", [
    stage("a", "failed", [failed("a[0]", "exit status 1", 9), failed("a[1]", "out of memory", 5), failed("a[2]", "exit status 1", 9)]),
    stage("tune", "succeeded", [{ ...failed("tune[0]", "NaN", 3), trial: "failed" }]),
  ]);
  assert.deepEqual(findFailures(shown).map(({ target, alike }) => [target, alike]), [["r-1/a[1]", 0], ["r-1/a[0]", 1]]);
  assert.equal(defaultLogTask(shown.stages.flatMap(({ tasks }) => tasks))?.key, "r-1/a[1]");
});

test("activity leaves out tasks that only wait for their needs or an approver", () => {
  const gate = task("gate", "running", { reason: "inconclusive, waits for `runyard gate approve r-1/gate`: x" });
  const shown = run("running", [
    stage("a", "running", [task("a[0]", "running"), task("a[1]", "queued"), task("a[2]", "queued")]),
    stage("b", "waiting", [task("b", "waiting")], { needs: ["a"] }),
    stage("image", "waiting", [task("image", "waiting")]),
    stage("gate", "running", [gate], { kind: "gate" }),
    stage("ship", "waiting", [task("ship", "waiting")], { approval: { state: "waiting" } as Stage["approval"] }),
  ]);
  assert.equal(taskState(gate), "waiting_approval");
  assert.deepEqual(findActivity(shown).map(({ target }) => target), ["r-1/a[1]", "r-1/a[0]", "r-1/image"]);
});

test("the graph puts an added evaluation before its gate, and omits implied edges", () => {
  const [evaluation, gate] = [{ kind: "evaluation" }, stage("gate", "running", [], { kind: "gate", needs: ["eval"] })];
  const shown = run("running", [stage("eval", "succeeded", [], evaluation), gate, stage("eval.champion", "running", [], evaluation)]);
  const edges = [...directParents(shown)].flatMap(([child, parents]) => parents.map((parent) => `${parent.name} > ${child.name}`));
  assert.deepEqual(edges, ["eval.champion > gate", "eval > eval.champion"]);
});

test("a cached task leads to the attempt that ran", () => {
  const cache_reason = "no dependency has changed since r-0/eval.champion[2].11";
  assert.equal(cachedAttempt(task("a", "succeeded", { cached: true, cache_reason })), "r-0/eval.champion[2].11");
  assert.equal(cachedAttempt(task("a", "succeeded", { cached: false, cache_reason })), undefined);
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
