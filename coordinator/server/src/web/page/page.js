// The status page. Every text from the outside becomes a text node: `el` is the only way to make elements here.
"use strict";

const main = document.getElementById("main");
const LOG_LINES_MAX = 5000;
const LINE_CHARS_MAX = 65536;
const EVENTS_SHOWN = 200;
const TRIALS_SHOWN = 8;

function el(tag, props, ...children) {
  const node = document.createElement(tag);
  for (const [key, value] of Object.entries(props || {})) {
    if (value === undefined || value === null) continue;
    if (key === "class") node.className = value;
    else if (key === "onclick") node.addEventListener("click", value);
    else if (key === "href") node.href = link(value);
    else if (key === "title") node.title = value;
    else if (key === "value") node.value = value;
    else if (key === "max") node.max = value;
    else throw new Error("no such property: " + key);
  }
  for (const child of children.flat()) {
    if (child === undefined || child === null || child === "") continue;
    node.append(child instanceof Node ? child : document.createTextNode(clean(String(child))));
  }
  return node;
}

// Colours and cursor movements are a terminal's business, and no name may turn the reading direction of others.
const ESCAPES = /\u001b(?:\[[0-?]*[ -/]*[@-~]|\][^\u0007\u001b]*(?:\u0007|\u001b\\)?|[PX^_][^\u001b]*(?:\u001b\\)?|[ -/]*[0-~])/g;
const CONTROLS = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;

function clean(text) {
  return text.replace(ESCAPES, "").replace(CONTROLS, "");
}

// Links lead to places of this page only.
function link(to) {
  if (!to.startsWith("#/")) throw new Error("not a place of this page: " + to);
  return to;
}

function place(...parts) {
  return "#/" + parts.map(encodeURIComponent).join("/");
}

// ---- words

const GOOD = ["succeeded", "complete", "serving", "ready", "ok", "pass", "passed", "promoted", "approved"];
const BAD = ["failed", "error", "lost", "rolled_back", "wedged", "rejected", "fail"];
const BUSY = ["running", "starting", "preparing", "publishing", "canary", "warming", "placed"];
const WARN = ["unknown", "unreachable", "draining", "drained", "cordoned", "inconclusive", "waiting_approval"];

function state(word) {
  const kind = GOOD.includes(word) ? "good" : BAD.includes(word) ? "bad"
    : BUSY.includes(word) ? "busy" : WARN.includes(word) ? "warn" : "idle";
  return el("span", { class: "state " + kind }, word);
}

function duration(ms) {
  if (!(ms > 0)) return "";
  const s = Math.round(ms / 1000);
  if (s < 60) return s + " s";
  if (s < 3600) return Math.floor(s / 60) + " min " + (s % 60) + " s";
  if (s < 86400) return Math.floor(s / 3600) + " h " + Math.floor((s % 3600) / 60) + " min";
  return Math.floor(s / 86400) + " d " + Math.floor((s % 86400) / 3600) + " h";
}

function ago(ms) {
  if (!ms) return "";
  const passed = Date.now() - ms;
  return el("span", { title: new Date(ms).toLocaleString() }, passed < 1500 ? "now" : duration(passed) + " ago");
}

// As the terminal says it: decimal units, and tenths where there are some.
function bytes(n) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let at = 0;
  let size = 1;
  while (n >= size * 1000 && at < units.length - 1) { size *= 1000; at += 1; }
  return Math.floor(n * 10 / size) / 10 + " " + units[at];
}

function took(item) {
  return item.started_ms ? duration((item.ended_ms || Date.now()) - item.started_ms) : "";
}

function score(value) {
  return String(typeof value === "number" ? Number(value.toPrecision(5)) : value);
}

function sweepWords(sweep) {
  return sweep.finished + "/" + sweep.planned + " trials" + (sweep.best_task ? ", best " + score(sweep.best_value) : "");
}

function short(digest) {
  return digest ? el("code", { title: digest }, digest.slice(0, 12)) : "";
}

// ---- building blocks

function table(heads, rows, empty) {
  if (rows.length === 0) return el("div", { class: "card" }, el("p", { class: "muted" }, "\u00a0\u00a0" + empty));
  const head = heads.map((text) => el("th", { class: text.startsWith("#") ? "num" : null }, text.replace("#", "")));
  const body = rows.map((cells) => el("tr", null, cells.map((cell, at) => {
    const shown = cell instanceof HTMLTableCellElement ? cell
      : el("td", { class: heads[at].startsWith("#") ? "num" : null }, cell);
    // On a narrow screen there are no headings, and a number alone says nothing.
    shown.dataset.head = heads[at].replace("#", "");
    return shown;
  })));
  return el("div", { class: "card" }, el("table", null, el("thead", null, el("tr", null, head)), el("tbody", null, body)));
}

function wide(...children) {
  return el("td", { class: "wide" }, ...children);
}

function facts(pairs) {
  const kept = pairs.filter(([, value]) => value !== "" && value !== undefined && value !== null);
  return el("dl", { class: "facts" }, kept.flatMap(([name, value]) => [el("dt", null, name), el("dd", null, value)]));
}

// What the terminal would say, to copy.
function cli(command) {
  const copy = el("button", { class: "quiet", onclick: () => navigator.clipboard.writeText(command) }, "copy");
  return el("p", { class: "cli" }, el("code", null, command), copy);
}

// ---- asking

class Refused extends Error {
  constructor(status, message) { super(message); this.status = status; }
}

// The page shows the project that its address names, as in `/?project=vision`, or else the default one.
function inProject(path) {
  const project = new URLSearchParams(location.search).get("project");
  return project ? path + (path.includes("?") ? "&" : "?") + "project=" + encodeURIComponent(project) : path;
}

async function ask(path) {
  const answer = await fetch(inProject(path), { headers: { accept: "application/json" }, cache: "no-store" });
  const body = await answer.json().catch(() => null);
  if (!answer.ok) throw new Refused(answer.status, body?.error?.message || "the coordinator returned HTTP " + answer.status);
  return body;
}

// ---- views: each gives the nodes to show

const views = {
  async runs() {
    const list = await ask("api/v1/runs?all=true&limit=200");
    const rows = list.items.map((run) => [
      el("a", { href: place("runs", run.name) }, run.name),
      state(run.state),
      el("td", null, el("div", { class: "chips" }, run.stages.map((stage) =>
        el("span", { class: "chip", title: stage.state }, stage.name, " ", state(stage.state),
          stage.sweep && stage.state === "running" ? " " + sweepWords(stage.sweep) : "")))),
      wide(run.git?.subject || "", run.git?.commit ? el("span", { class: "muted" }, " " + run.git.commit.slice(0, 8)) : ""),
      run.principal,
      ago(run.created_ms),
      took(run),
    ]);
    return [
      el("h1", null, "Runs"), cli("runyard ps -a"),
      table(["Run", "State", "Stages", "Change", "By", "Submitted", "#Duration"], rows, "No runs yet. Submit one with: runyard run"),
    ];
  },

  async nodes() {
    const list = await ask("api/v1/nodes");
    const cards = list.items.map((node) => el("section", { class: "card node" },
      el("h2", null, node.name, state(node.liveness), node.eligibility === "open" ? "" : state(node.eligibility),
        node.health === "ok" ? "" : el("span", { class: "bad" }, node.health),
        el("small", null, [
          (node.cpu_milli_used / 1000) + " of " + (node.cpu_milli / 1000) + " cores",
          bytes(node.memory_bytes_used) + " of " + bytes(node.memory_bytes),
          node.workers.length + " workers", "runyard " + node.version,
        ].join(" · ")), kept(node).map((why) => el("small", null, why))),
      node.devices.length === 0 ? el("p", { class: "muted" }, "\u00a0\u00a0No GPUs.") : el("div", { class: "gpus" }, node.devices.map(gpu))));
    return [
      el("h1", null, "Nodes"), cli("runyard nodes ls"),
      cards.length ? cards : table([""], [], "No nodes yet. Create a join token with: runyard token create agent"),
    ];
  },

  async models() {
    const list = await ask("api/v1/models");
    const rows = list.items.flatMap((model) => model.versions.slice().reverse().map((version) => [
      model.name + " " + version.version,
      el("td", null, el("div", { class: "chips" }, model.aliases.filter((alias) => alias.version === version.version)
        .map((alias) => el("span", { class: "chip" }, alias.name + (alias.protected ? " (protected)" : ""))))),
      version.status,
      version.run ? el("a", { href: place("runs", version.run) }, version.run) : "",
      short(version.commit), short(version.root), ago(version.created_ms),
    ]));
    return [
      el("h1", null, "Models"), cli("runyard models ls"),
      table(["Version", "Aliases", "Status", "Run", "Commit", "Tree", "Registered"], rows, "No models registered."),
    ];
  },

  async deployments() {
    const list = await ask("api/v1/deployments");
    const parts = list.items.flatMap((own) => [
      el("h2", null, own.name, " ", state(own.state)),
      el("p", { class: "muted" }, own.model, own.alias ? "@" + own.alias : "", " ", el("span", { class: "mono" }, own.addresses.join("  "))),
      table(["Revision", "State", "#Model version", "#Traffic", "#Requests", "#Errors", "Replicas", "Run", "Created", ""],
        own.revisions.slice().reverse().slice(0, 20).map((revision) => [
          el("b", null, revision.number), state(revision.state), revision.model_version,
          (revision.weight_permille / 10) + " %", revision.requests, revision.errors,
          revision.replicas.map((one) => one.node + (one.ready ? "" : " (" + one.state + ")")).join(", "),
          revision.run ? el("a", { href: place("runs", revision.run) }, revision.run) : "",
          ago(revision.created_ms), wide(revision.reason),
        ]), "No revisions."),
    ]);
    return [
      el("h1", null, "Deployments"), cli("runyard deploy ls"),
      parts.length ? parts : table([""], [], "No deployments yet. Add a deploy stage to a pipeline to create one."),
    ];
  },

  async events() {
    const list = await ask("api/v1/events?last=" + EVENTS_SHOWN);
    return [el("h1", null, "Events"), cli("runyard events"), eventTable(list.items)];
  },
};

function triggerFacts({ name, trigger }) {
  if (!trigger) return [];
  const event = trigger.kind === "pull_request"
    ? "pull request #" + trigger.pull_request + " into " + trigger.base_branch + (trigger.fork ? ", from a fork" : "")
    : trigger.data ? trigger.data + ", version " + trigger.data_version
    : trigger.kind + " (" + trigger.ref + ")";
  const pending = "; the status stays pending until an operator runs `runyard approve " + name + "`";
  return [
    ["Trigger", event], ["Repository", trigger.repository && trigger.repository + ", " + trigger.file], ["Approved by", trigger.approver],
    ["Changed gates", trigger.changed_gates.join(", ") + (trigger.awaits_gate_approval ? pending : "")],
    ["Withheld secrets", trigger.withheld_secrets.join(", ")],
    ...(trigger.warnings || []).map((warning) => ["Warning", warning]),
  ];
}

function taskRow(stage, task) {
  const last = task?.attempts.at(-1);
  const metrics = Object.entries(task?.metrics || {}).map(([key, value]) =>
    el("span", { class: "chip" }, key + " ", el("b", null, score(value))));
  const stageWords = [stage.sweep && stage.tasks.length ? sweepWords(stage.sweep) : "", stage.reason].filter(Boolean).join("; ");
  return [
    task ? task.key.split("/").slice(1).join("/") + (task.label ? " (" + task.label + ")" : "") : stage.name,
    state(task ? task.trial || task.state : stage.state),
    last ? last.workers.map((worker) => worker.node).join(", ") : "",
    task ? took(task) : "",
    wide(task?.cached ? el("span", { class: "chip", title: task.cache_reason }, "cached") : "",
      task?.reason || last?.reason || (task?.trial ? "" : stageWords), el("div", { class: "chips" }, metrics)),
    el("td", null, (last?.workers || []).map((worker, rank) =>
      el("a", { href: place("logs", worker.key) }, last.workers.length > 1 ? "log " + rank + " " : "log"))),
  ];
}

// A sweep's result, and a few of its trials: the best, the running ones and the first that failed.
function sweepSection(run, stage) {
  const { sweep, tasks } = stage;
  const confirmed = sweep.confirmed;
  const first = (status) => tasks.filter((task) => task.trial === status).slice(0, TRIALS_SHOWN);
  const shown = [...tasks.filter((task) => task.key === sweep.best_task), ...first("running"), ...first("failed")];
  return [
    el("h2", null, "Sweep ", stage.name), cli("runyard sweep show " + run.name + "/" + stage.name),
    facts([
      ["Trials", sweep.finished + " of " + sweep.planned + " finished: " + sweep.complete + " complete, " +
        sweep.stopped + " stopped early, " + sweep.failed + " failed"],
      ["Best", sweep.best_task ? sweep.metric + " " + score(sweep.best_value) : ""],
      ["Parameters", Object.entries(sweep.best_params).map(([key, value]) => key + "=" + value).join("  ")],
      ["Confirmed", !confirmed ? "" : score(confirmed.value) +
        (confirmed.runs > 1 ? " (95% interval " + score(confirmed.low) + " to " + score(confirmed.high) + ")" : "")],
    ]),
    table(["Trial", "Status", "Node", "#Duration", "", ""], shown.map((task) => taskRow(stage, task)), "No trial is running."),
  ];
}

async function runView(name) {
  const [run, events] = await Promise.all([
    ask("api/v1/runs/" + encodeURIComponent(name)),
    ask("api/v1/events?last=50&subject=" + encodeURIComponent(name)).catch(() => ({ items: [] })),
  ]);
  const rows = run.stages.flatMap((stage) =>
    (stage.tasks.length && !stage.sweep ? stage.tasks : [null]).map((task) => taskRow(stage, task)));
  return [
    el("h1", null, run.name, " ", state(run.state)), cli("runyard describe " + run.name),
    facts([
      ["Change", [run.git?.subject || "", run.git?.dirty ? " (with uncommitted changes)" : ""].join("")],
      ["Commit", run.git?.commit ? el("code", null, run.git.commit) : ""],
      ["Branch", run.git?.branch], ["Submitted", el("span", null, "by ", run.principal, ", ", ago(run.created_ms))],
      ["Duration", took(run)], ["GPU time", duration(run.device_ms)], ["CPU time", duration(run.cpu_ms)],
      ["Parameters", Object.entries(run.params).map(([key, value]) => key + "=" + value).join("  ")],
      ["Reason", run.reason], ["Waiting for", run.waiting_for], ...triggerFacts(run),
      ["Promotion", run.no_promote ? "skipped: " + run.no_promote : ""],
    ]),
    table(["Task", "State", "Node", "#Duration", "", ""], rows, "No tasks."),
    ...run.stages.filter((stage) => stage.sweep && stage.tasks.length).flatMap((stage) => sweepSection(run, stage)),
    el("h2", null, "Events"), eventTable(events.items),
  ];
}

// Why a node takes not all work, or soon none.
function kept(node) {
  const ahead = node.maintenance_ms - Date.now();
  return [
    node.reason,
    node.warning,
    node.taints.length ? "only runs stages that tolerate " + node.taints.join(", ") : "",
    // Of what is under way the reason says until when.
    ahead > 0 ? "maintenance in " + duration(ahead) : "",
  ].filter(Boolean);
}

function gpu(device) {
  const last = device.last;
  const sick = device.health !== "ok";
  const used = last && last.memory_used_bytes !== undefined && last.memory_used_bytes !== null ? last.memory_used_bytes : null;
  const use = last && typeof last.utilization_ratio === "number" ? Math.round(last.utilization_ratio * 100) + " %" : "";
  const heat = last && typeof last.temperature_celsius === "number" ? Math.round(last.temperature_celsius) + " °C" : "";
  const power = last && typeof last.power_watts === "number" ? Math.round(last.power_watts) + " W" : "";
  return el("div", { class: "gpu" + (sick ? " sick" : device.held_by ? " held" : ""), title: device.uuid },
    el("div", null, el("b", null, device.index), " ", device.model,
      device.simulated && !device.model.includes("simulated") ? " (simulated)" : ""),
    used === null ? el("div", { class: "muted" }, bytes(device.memory_bytes))
      : [el("meter", { max: device.memory_bytes, value: used }), el("div", { class: "muted" }, bytes(used) + " of " + bytes(device.memory_bytes))],
    el("div", { class: "muted" }, [use, heat, power].filter(Boolean).join(" · ")),
    sick ? el("div", { class: "bad" }, device.health) : device.shares?.length ? device.shares.map(gpuShare) : device.held_by
      ? holder(device.held_by) : el("span", { class: "muted" }, "free"));
}

function gpuShare(share) {
  const used = share.memory_used_bytes === undefined || share.memory_used_bytes === null
    ? "" : ", " + bytes(share.memory_used_bytes) + " of " + bytes(share.memory_bytes);
  return el("div", null, holder(share.worker), el("span", { class: "muted" }, " (" + share.thousandths / 1000 + used + ")"));
}

// This page has the logs of one project; work of another is named behind that: PROJECT/RUN/TASK.
function holder(worker) {
  return worker.split("/").length !== 2 ? worker : el("a", { href: place("logs", worker) }, worker);
}

function eventTable(items) {
  const rows = items.slice().reverse().map((event) => [
    ago(event.at_ms), event.attributes.run
      ? el("a", { href: place("runs", event.attributes.run) }, event.subject) : event.subject, event.kind, wide(event.message),
  ]);
  return table(["Time", "Subject", "Kind", "Message"], rows, "No events yet.");
}

// ---- logs

let openLog = null;

function showLog(target) {
  const log = el("pre", { class: "card log" });
  const follow = el("input");
  follow.type = "checkbox";
  follow.checked = true;
  const word = el("span", { class: "muted" }, "connecting …");
  let tail = "";
  let lines = [];
  let lost = 0;
  let drawing = false;

  const draw = () => {
    drawing = false;
    const notes = lost > 0 ? [el("div", { class: "note" }, lost + " earlier lines not shown; see runyard logs " + target)] : [];
    log.replaceChildren(...notes, ...lines.map((line) => el("div", { class: line.kind }, line.text || "\u00a0")), el("div", null, tail));
    if (follow.checked) log.scrollTop = log.scrollHeight;
  };
  const push = (kind, text) => {
    lines.push({ kind, text });
    if (lines.length > LOG_LINES_MAX) { lost += lines.length - LOG_LINES_MAX; lines = lines.slice(-LOG_LINES_MAX); }
  };
  const take = (record) => {
    if (record.cut_bytes > 0) push("note", record.cut_bytes + " bytes dropped here");
    const parts = (tail + record.text).replace(/\r\n/g, "\n").split("\n");
    tail = parts.pop();
    for (const part of parts) push(record.stderr ? "err" : null, part.slice(part.lastIndexOf("\r") + 1));
    tail = tail.slice(tail.lastIndexOf("\r", tail.length - 2) + 1);
    if ((record.end && tail) || tail.length > LINE_CHARS_MAX) { push(null, tail); tail = ""; }
    if (!drawing) { drawing = true; requestAnimationFrame(draw); }
  };

  const path = "api/v1/logs/" + target.split("/").map(encodeURIComponent).join("/") + "?follow=true&tail=" + LOG_LINES_MAX;
  const source = new EventSource(inProject(path));
  openLog = source;
  source.addEventListener("open", () => { word.textContent = "following"; });
  source.addEventListener("record", (message) => take(JSON.parse(message.data)));
  source.addEventListener("end", () => { source.close(); word.textContent = "complete"; });
  source.addEventListener("failed", (message) => { source.close(); word.textContent = JSON.parse(message.data).message; });
  source.addEventListener("error", () => {
    word.textContent = source.readyState === EventSource.CLOSED ? "log not found, or you are logged out" : "reconnecting …";
  });
  const run = target.split("/")[0];
  main.replaceChildren(el("h1", null, el("a", { href: place("runs", run) }, run), target.slice(run.length)),
    cli("runyard logs -f " + target),
    el("div", { class: "bar" }, el("label", null, follow, " follow"), word), log);
}

// ---- showing

let shown = 0;

function here() {
  const [view, ...rest] = location.hash.replace(/^#\/?/, "").split("/").map(decodeURIComponent);
  return [view || "runs", rest.join("/")];
}

async function show() {
  const turn = ++shown;
  const [view, name] = here();
  for (const item of document.querySelectorAll("nav a")) item.classList.toggle("here", item.getAttribute("href") === "#/" + view);
  document.title = (name || view) + " · Runyard";
  if (openLog) { openLog.close(); openLog = null; }
  try {
    if (view === "logs") { showLog(name); return; }
    const make = view === "runs" && name ? runView : Object.hasOwn(views, view) ? views[view] : views.runs;
    const parts = await make(name);
    if (turn === shown) main.replaceChildren(...parts.flat());
  } catch (error) {
    if (turn !== shown) return;
    if (error.status === 401) { loggedOut(); return; }
    main.replaceChildren(el("p", { class: "bad" }, error.message));
  }
}

// ---- the present

const live = document.getElementById("live");
let watching = null;
let refreshing = null;

function refreshSoon() {
  if (refreshing || here()[0] === "logs" || document.hidden) return;
  refreshing = setTimeout(() => { refreshing = null; show(); }, 1000);
}

function watch() {
  if (watching) watching.close();
  watching = new EventSource(inProject("api/v1/events/stream"));
  watching.addEventListener("open", () => { live.classList.add("on"); live.textContent = "live"; });
  watching.addEventListener("event", refreshSoon);
  watching.addEventListener("failed", () => { watching.close(); setTimeout(() => { watch(); refreshSoon(); }, 2000); });
  watching.addEventListener("end", () => { watching.close(); setTimeout(watch, 2000); });
  watching.addEventListener("error", () => {
    live.classList.remove("on");
    live.textContent = "reconnecting";
    if (watching.readyState === EventSource.CLOSED) setTimeout(start, 3000);
  });
}

// ---- who

const login = document.getElementById("login");
const loggedIn = ["nav", "live", "logout"].map((id) => document.getElementById(id));

function loggedOut() {
  if (watching) { watching.close(); watching = null; }
  for (const part of loggedIn) part.hidden = true;
  main.hidden = true;
  login.hidden = false;
  document.getElementById("footer").textContent = "";
  document.getElementById("token").focus();
}

async function start() {
  try {
    const group = await ask("api/v1/status");
    login.hidden = true;
    main.hidden = false;
    for (const part of loggedIn) part.hidden = false;
    document.getElementById("footer").textContent =
      "Runyard " + group.version + " · cluster " + group.group + " · " + group.role + ", term " + group.term +
      ", index " + group.applied_index + " · " + group.principal;
    watch();
    await show();
  } catch (error) {
    if (error.status === 401) { loggedOut(); return; }
    live.hidden = false;
    live.classList.remove("on");
    live.textContent = "the coordinator is not responding";
    setTimeout(start, 3000);
  }
}

login.addEventListener("submit", async (event) => {
  event.preventDefault();
  const field = document.getElementById("token");
  const said = document.getElementById("login-error");
  said.textContent = "";
  const answer = await fetch("login", {
    method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ token: field.value }),
  }).catch(() => null);
  field.value = "";
  if (answer?.ok) { start(); return; }
  const body = await answer?.json().catch(() => null);
  said.textContent = body?.error?.message || "the coordinator is not responding";
});

document.getElementById("logout").addEventListener("click", async () => {
  await fetch("logout", { method: "POST" }).catch(() => null);
  loggedOut();
});

window.addEventListener("hashchange", show);
document.addEventListener("visibilitychange", refreshSoon);
// Samples of devices are not events.
setInterval(() => { if (here()[0] === "nodes" && login.hidden) refreshSoon(); }, 5000);
start();
