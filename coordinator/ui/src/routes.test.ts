import assert from "node:assert/strict";
import { test } from "node:test";
import { href, joinList, links, parseRoute, splitList } from "./routes";

function parts(hash: string) {
  const { screen, name, params } = parseRoute(hash);
  return [screen, name, Object.fromEntries(params)];
}

test("names and parameters survive the address", () => {
  const text = "a?b#c&d=e%2C+ /[0]";
  assert.deepEqual(parts(href("runs", text, { q: text, empty: "" })), ["runs", text, { q: text }]);
  assert.equal(links.compare(["a-1", "b-2/train"]), "#/compare?runs=a-1,b-2/train");
});

test("list items may contain commas", () => {
  const items = ["a,b", "100%", "%2C"];
  assert.deepEqual(splitList(joinList(items)), items);
});

test("addresses of release 0.1.0 and of MLflow's client lead to a screen", () => {
  assert.deepEqual(parts("#/nodes"), ["fleet", "", {}]);
  assert.deepEqual(parts("#/logs/digits-1%2Ftrain.1%3A0"), ["runs", "digits-1", { tab: "logs", task: "digits-1/train.1:0" }]);
  assert.deepEqual(parts("#/experiments/3/runs/abc"), ["mlflow", "abc", {}]);
  assert.deepEqual(parts("#/experiments/3"), ["mlflow", "", {}]);
});

test("the bare address is the home page, and a search there still lists runs", () => {
  for (const hash of ["", "#", "#/?", links.home()]) assert.deepEqual(parts(hash), ["", "", {}]);
  assert.deepEqual(parts("#/?q=fit"), ["runs", "", { q: "fit" }]);
});

test("a malformed escape stays as it is", () => {
  assert.deepEqual(parts("#/runs/%E0%"), ["runs", "%E0%", {}]);
});
