import assert from "node:assert/strict";
import { test } from "node:test";
import { formatXTick, linearTicks, logTicks, nearestIndex, padRange, xTicks } from "./axes";
import { fitYRange, traceBand, traceSeries, type ChartSeries, type PlotFrame } from "./geometry";
import { curvePoints, gpuPanels, metricPanels, parseRange, smooth } from "./panels";
import { testCurve, testRun } from "./testing";

test("ticks are round, and whole on an integer axis", () => {
  assert.deepEqual(linearTicks([0.05, 0.62], 4), [0.2, 0.4, 0.6]);
  assert.deepEqual(xTicks("integer", [0, 2], 10), [0, 1, 2]);
  assert.deepEqual(xTicks("duration", [0, 200_000], 4).map((tick) => formatXTick("duration", tick, 60_000)), ["0", "1 min", "2 min", "3 min"]);
});

test("a logarithmic axis has ticks however narrow or wide it is", () => {
  for (const range of [[-0.04, -0.01], [-1.2, 0.3], [-4.5, -1.5], [-300, 300]] as [number, number][]) {
    const ticks = logTicks(range, 6);
    assert.ok(ticks.length >= 2 && ticks.length <= 8, `${range.join()}: ${ticks.join()}`);
  }
});

test("extreme ranges give no endless list of ticks", () => {
  for (const range of [[0, 0], [-1e308, 1e308], [1, 1 + 1e-16], [NaN, 1]] as [number, number][]) assert.ok(linearTicks(range, 5).length < 10);
  assert.deepEqual(padRange([0, 0], 0.1), [-1, 1]);
});

test("the y axis fits the visible points that it can show", () => {
  const series = [{ label: "", x: [0, 1, 2, 3, 4], y: [1000, 0, NaN, 10, 100] }];
  assert.deepEqual(fitYRange(series, [1, 4], false), padRange([0, 100], 0.06));
  assert.deepEqual(fitYRange(series, [1, 4], true), padRange([1, 2], 0.06));
  assert.equal(fitYRange(series, [1, 2], true), undefined);
});

test("NaN interrupts a line", () => {
  const frame = { left: 0, top: 0, width: 3, height: 1, xRange: [0, 3] as [number, number], yRange: [0, 1] as [number, number], logY: false };
  let commands = "";
  traceSeries(frame, { label: "", x: [0, 1, 2, 3], y: [0, 1, NaN, 1] }, { moveTo: () => (commands += "M"), lineTo: () => (commands += "L") });
  assert.equal(commands, "MLLML");
});

test("the cursor finds the nearest point", () => {
  assert.deepEqual([-5, 4, 6, 99].map((x) => nearestIndex([0, 10, 20], x)), [0, 0, 1, 2]);
});

test("smoothing keeps a constant and recovers from NaN", () => {
  assert.deepEqual(smooth([2, 2, NaN, 2], 0.5), [2, 2, NaN, 2]);
});

test("smoothing does not make a sparse curve lag", () => {
  const [panel] = metricPanels([testRun("a-1", [testCurve("loss", [9, 5, 1])])]);
  assert.equal(curvePoints(panel!.curves[0]!, "step", 0.9).y.at(-1)?.toFixed(3), "1.000");
});

test("a run has one colour in all panels, and losses come first", () => {
  const panels = metricPanels([testRun("a-1", [testCurve("acc", [1, 2]), testCurve("size", [1])]), testRun("b-1", [testCurve("acc", [1]), testCurve("val/loss", [2, 1])])]);
  assert.deepEqual(
    panels.map(({ name, isScalar, curves }) => [name, isScalar, curves.map(({ label, colorIndex }) => `${label} ${colorIndex}`)]),
    [["val/loss", false, ["b-1 1"]], ["acc", false, ["a-1 0", "b-1 1"]], ["size", true, ["a-1 0"]]],
  );
});

test("a task's metrics and GPU samples share the origin of elapsed time", () => {
  const gpus = ["gpu0", "gpu1"].map((device) => testCurve(`${device}/utilization`, [0, 1], { times_ms: [4000, 6000] }));
  const items = [testRun("run-1", [testCurve("loss", [3, 2], { times_ms: [7000, 5000] })], gpus)];
  assert.deepEqual(curvePoints(metricPanels(items)[0]!.curves[0]!, "elapsed", 0), { x: [1000, 3000], y: [2, 3] });
  assert.deepEqual(gpuPanels(items).map(({ name, curves }) => [name, curves.map(({ label }) => label)]), [["utilization", ["train gpu0", "train gpu1"]]]);
});

test("an invalid zoom in the address is ignored", () => {
  assert.deepEqual(["-5..10", "5..5", "a..b", ""].map(parseRange), [[-5, 10], undefined, undefined, undefined]);
});

test("a band widens the y axis, breaks at a gap, and reaches the edge where it is unbounded", () => {
  const series: ChartSeries = { label: "", x: [2, 5, 8], y: [5, NaN, 5], band: [[4, 6], [NaN, NaN], [2, Infinity]] };
  const [low = NaN, high = NaN] = fitYRange([series], [0, 10], false) ?? [];
  assert.ok(low < 2 && high > 6 && high < 7);

  const frame: PlotFrame = { left: 0, top: 0, width: 100, height: 10, xRange: [0, 10], yRange: [0, 10], logY: false };
  const outlines: number[][] = [];
  traceBand(frame, series, { moveTo: (_, y) => outlines.push([y]), lineTo: (_, y) => outlines.at(-1)?.push(y) });
  assert.deepEqual(outlines.map((tops) => [Math.min(...tops), Math.max(...tops)]), [[4, 6], [0, 8]]);
});

test("folds of one task have their own labels and colours", () => {
  const [panel] = metricPanels([testRun("run-1", ["a", "b"].map((source) => testCurve("loss", [1, 2], { source })))]);
  assert.deepEqual(panel!.curves.map(({ label, colorIndex }) => [label, colorIndex]), [["train a", 0], ["train b", 1]]);
});
