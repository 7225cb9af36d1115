import type { Event } from "../api";
import { links } from "../router";
import { Age } from "./Age";
import { DataTable, type Column } from "./DataTable";
import { Message } from "./Message";
import { EmptyState } from "./Notices";

const COLUMNS: Column<Event>[] = [
  { key: "time", title: "Time", class: "muted", render: (event) => <Age ms={event.at_ms} /> },
  { key: "subject", title: "Subject", render: ({ subject, attributes: { run } }) => (run ? <a href={links.run(run)}>{subject}</a> : subject) },
  { key: "kind", title: "Kind", class: "mono muted", render: (event) => event.kind },
  { key: "message", title: "Message", wide: true, render: (event) => <Message text={event.message} /> },
];

/** Shows events, which are given oldest first, with the newest at the top. */
export function EventTable({ events }: { events: Event[] }) {
  const rowKey = (event: Event) => `${event.index}.${event.n}`;
  return <DataTable label="Events" columns={COLUMNS} rows={events.toReversed()} rowKey={rowKey} empty={<EmptyState title="No events" />} />;
}
