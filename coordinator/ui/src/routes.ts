// The addresses of the screens. They are in the URL's fragment, as in `#/runs/NAME?tab=logs`.

export interface Route {
  /** The first path segment, such as `runs`; empty for the home page. */
  screen: string;
  /** The rest of the path, decoded; empty for a list. */
  name: string;
  params: URLSearchParams;
}

/** Parameters that are `undefined` or empty are left out. */
export type RouteParams = Record<string, string | number | undefined>;

export function href(screen: string, name = "", params: RouteParams = {}): string {
  const path = [screen, ...(name ? name.split("/") : [])].map(encodeURIComponent).join("/");
  const query = new URLSearchParams();
  for (const [key, value] of Object.entries(params)) {
    if (value !== undefined && value !== "") query.set(key, String(value));
  }
  const text = query.toString().replaceAll("%2C", ",").replaceAll("%2F", "/");
  return `#/${path}${text && "?"}${text}`;
}

/** Joins values into one parameter. The values may contain commas. */
export function joinList(values: readonly string[]): string {
  return values.map((value) => value.replace(/[%,]/g, encodeURIComponent)).join(",");
}

/** Reverses `joinList`, without duplicates. */
export function splitList(text: string): string[] {
  return [...new Set(text.split(",").filter(Boolean).map(decode))];
}

/** Returns the run of a stage, task, attempt or worker key. */
export function runOf(key: string): string {
  return key.split("/")[0] ?? "";
}

export const links = {
  home: () => href(""),
  runs: (params?: RouteParams) => href("runs", "", params),
  run: (name: string, params?: RouteParams) => href("runs", name, params),
  /** `target` is the key of a task, an attempt or a worker. */
  logs: (target: string) => href("runs", runOf(target), { tab: "logs", task: target }),
  gate: (task: string) => href("gates", task),
  pipelines: () => href("pipelines"),
  /** `stage` is RUN/STAGE. */
  sweep: (stage: string) => href("sweeps", stage),
  compare: (targets: string[]) => href("compare", "", { runs: joinList(targets) }),
  mlflow: (id = "") => href("mlflow", id),
  model: (name = "", params?: RouteParams) => href("models", name, params),
  dataset: (name = "", params?: RouteParams) => href("datasets", name, params),
  deployment: (name = "", params?: RouteParams) => href("deployments", name, params),
  fleet: (params?: RouteParams) => href("fleet", "", params),
  events: (params?: RouteParams) => href("events", "", params),
};

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** Parses a URL fragment. The addresses of release 0.1.0, and those that MLflow's client prints, lead to the matching screens. */
export function parseRoute(hash: string): Route {
  const [path = "", ...query] = hash.replace(/^#\/?/, "").split("?");
  const [screen = "", ...rest] = path.split("/").map(decode);
  const name = rest.join("/");
  if (screen === "nodes") return parseRoute(links.fleet());
  if (screen === "experiments") return parseRoute(links.mlflow(rest[1] === "runs" ? rest[2] : ""));
  if (screen === "logs") return parseRoute(links.logs(name));

  // Up to release 0.3.0 the first page was the list of runs. The home page has no parameters, so any are that list's.
  const params = new URLSearchParams(query.join("?"));
  return { screen: screen || (params.toString() && "runs"), name, params };
}
