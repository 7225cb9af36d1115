// The project's newest events.

import { getJson, useQuery, type Event } from "../../api";
import { Card, EventTable, Loaded, Page, SearchInput } from "../../components";
import { useParam } from "../../router";

const EVENTS_MAX = 500;

export function EventsScreen() {
  const [search, setSearch] = useParam("q");
  const query = useQuery(["events"], (signal) => getJson<{ items: Event[] }>("events", { last: EVENTS_MAX }, signal));
  const matches = ({ subject, kind, message }: Event) => `${subject} ${kind} ${message}`.toLowerCase().includes(search.toLowerCase());
  return (
    <Page title="Events" cli={["events"]} actions={<SearchInput label={`Search the newest ${EVENTS_MAX}`} value={search} onChange={setSearch} />}>
      <Loaded query={query}>{({ items }) => <Card flush><EventTable events={items.filter(matches)} /></Card>}</Loaded>
    </Page>
  );
}
