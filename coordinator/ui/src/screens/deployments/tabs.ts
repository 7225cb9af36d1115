// The tabs of a deployment's page.

/** A link without `tab` leads to the tab whose `params` it has. */
export const TABS = [
  { id: "", label: "Overview", params: [] },
  { id: "releases", label: "Releases", params: ["releases"] },
  { id: "revisions", label: "Revisions", params: ["revision", "revisions"] },
  { id: "events", label: "Events", params: ["history"] },
];

export function chosenTab(params: URLSearchParams): string {
  const tab = TABS.find(({ id }) => id === params.get("tab")) ?? TABS.find((it) => it.params.some((name) => params.has(name)));
  return tab?.id ?? "";
}
