// Parts that the screens of models, datasets and deployments have in common.

import type { ComponentChildren } from "preact";
import { useLayoutEffect } from "preact/hooks";
import { getJson, useQuery, type Alias, type Event, type Model, type ModelVersion } from "../../api";
import { Card, Chip, CopyButton, EventTable, Icon, Loaded } from "../../components";
import { formatCount } from "../../format";
import { hrefWith, links, useParam } from "../../router";
import "./registry.css";

/** Registries change rarely, and cluster events refresh them anyway. */
export const SLOW_POLL = { intervalMs: 30_000 };
/** The number of a subject's newest events that are searched for its history. */
const EVENTS_LOADED = 1000;
const EVENTS_SHOWN = 8;
const VERSIONS_SHOWN = 20;

/** `alias` has the details of a model's alias. */
export function AliasChip({ name, alias, version }: { name: string; alias?: Alias; version?: number }) {
  const notes = [
    alias?.protected && "Protected: moved only by its gate, by a rollback, or by an admin's override",
    alias?.pending && "Pending: it returns unless this version reaches production",
  ];
  return (
    <Chip tone={alias?.pending ? "warn" : alias?.protected ? "busy" : "idle"} title={notes.filter(Boolean).join("\n") || undefined}>
      {alias?.protected && <Icon name="lock" size={11} />}
      {name}
      {alias?.protected && <span class="visually-hidden"> (protected)</span>}
      {version !== undefined && ` → ${version}`}
      {alias?.pending && " (pending)"}
    </Chip>
  );
}

/** Marks a version that did not become the latest. */
export function OutdatedChip({ list, version }: { list: VersionList<{ version: number; outdated: boolean }>; version: number }) {
  const isOutdated = list.versions.some((it) => it.version === version && it.outdated);
  return isOutdated ? <Chip tone="warn" title="A newer run had already registered a version">outdated</Chip> : null;
}

export function latestVersion(model: Model): ModelVersion | undefined {
  return model.versions.findLast((it) => !it.outdated);
}

/** Shows `NAME@VERSION`. A long name is cut, so that the columns after it stay in view. */
export function VersionName({ name, version }: { name: string; version: number }) {
  return <b class="version-name" title={name}><span>{name}</span>@{version}</b>;
}

/** Shows the start of a digest or commit. */
export function ShortHash({ hash, copy = false }: { hash: string; copy?: boolean }) {
  if (!hash) return null;
  return <span class="short-hash"><code title={hash}>{hash.slice(0, 12)}</code>{copy && <CopyButton text={hash} />}</span>;
}

export function RunLink({ run }: { run: string }) {
  return run ? <a href={links.run(run)}>{run}</a> : null;
}

/** Shows parameters or tags. Returns nothing for an empty map, so that `Facts` leaves its row out. */
export function pairChips(pairs: Record<string, string>): ComponentChildren {
  const chips = Object.entries(pairs).map(([key, value]) => <span key={key} class="pair">{key}{value && <> = <b>{value}</b></>}</span>);
  return chips.length > 0 && <span class="row pairs">{chips}</span>;
}

export async function loadEvents(subject: string, signal: AbortSignal): Promise<Event[]> {
  return (await getJson<{ items: Event[] }>("events", { subject, last: EVENTS_LOADED }, signal)).items;
}

/** Shows events, the newest few at first. */
export function HistoryCard({ events }: { events: Event[] }) {
  const [extent, setExtent] = useParam("history");
  return (
    <Card title="History" flush class="history">
      <EventTable events={extent === "all" ? events : events.slice(-EVENTS_SHOWN)} />
      {events.length > EVENTS_SHOWN && (
        <div class="table-foot">
          {formatCount(events.length)} events
          <button type="button" onClick={() => setExtent(extent === "all" ? "" : "all")}>{extent === "all" ? "Show fewer" : "Show all"}</button>
        </div>
      )}
    </Card>
  );
}

/** Shows a subject's events of some `kinds`. A model and a deployment often have the same name. */
export function SubjectHistory({ subject, kinds }: { subject: string; kinds: RegExp }) {
  const query = useQuery(["history", subject], (signal) => loadEvents(subject, signal), SLOW_POLL);
  return <Loaded query={query}>{(events) => <HistoryCard events={events.filter((event) => kinds.test(event.kind))} />}</Loaded>;
}

/** Returns the version or alias that the URL selects. Each has a page of its own, which starts at the top. */
export function useVersionSelector(): string {
  const [selector] = useParam("version");
  useLayoutEffect(() => scrollTo(0, 0), [selector]);
  return selector;
}

/** Returns the `before` of the request for the page of versions that the URL selects. */
export function useVersionsBefore(): number {
  const before = Number(useParam("before")[0]);
  return Number.isSafeInteger(before) && before > 0 ? before : 0;
}

interface VersionList<T> {
  versions: T[];
  versions_total: number;
  next_before: number;
}

/** Returns the versions to show, newest first. */
export function versionPage<T>({ versions }: VersionList<T>): T[] {
  return versions.slice(-VERSIONS_SHOWN).reverse();
}

export function VersionPager({ list }: { list: VersionList<{ version: number }> }) {
  const before = useVersionsBefore();
  const page = versionPage(list);
  const hasOlder = list.versions.length > page.length || list.next_before > 0;
  if (!hasOlder && before === 0) return null;
  return (
    <div class="table-foot">
      {page.length} of {formatCount(list.versions_total)} versions
      <span class="row">
        {before > 0 && <a class="button" href={hrefWith({ before: undefined })}>Newest</a>}
        {hasOlder && <a class="button" href={hrefWith({ before: page.at(-1)?.version })}>Older</a>}
      </span>
    </div>
  );
}
