// The project's newest events, or the newest that match a search.

import { getJson, useQuery, type Event } from "../../api";
import { Card, EventTable, Loaded, Page, SearchInput } from "../../components";
import { useParam } from "../../router";

const EVENTS_MAX = 500;

export function EventsScreen() {
  const [search, setSearch] = useParam("q");
  const load = (signal: AbortSignal) => getJson<{ items: Event[] }>("events", { last: EVENTS_MAX, search }, signal);
  // A search may read the whole history, so it is repeated less often.
  const query = useQuery(["events", search], load, { keepPrevious: true, isSettled: () => search !== "" });
  return (
    <Page title="Events" cli={["events"]} actions={<SearchInput label="Search events" value={search} onChange={setSearch} />}>
      <Loaded query={query}>
        {({ items }) => (
          <Card flush>
            <EventTable events={items} />
            {items.length >= EVENTS_MAX && <div class="table-foot">These are only the newest events. {search ? "Narrow the search" : "Search"} to find older ones.</div>}
          </Card>
        )}
      </Loaded>
    </Page>
  );
}
