// What a screen shows in place of its data, or above it.

import type { ComponentChildren } from "preact";
import { ApiError, type Query } from "../api";
import { Age } from "./Age";
import { CliCommand } from "./CliCommand";
import { Icon } from "./Icon";
import { Message } from "./Message";
import type { Tone } from "./StateBadge";

/** A box with a symbol. Plain text in it is shown as a `Message`. */
export function Notice({ tone = "warn", children }: { tone?: Tone; children: ComponentChildren }) {
  return (
    <div class={`notice tone-${tone}`} role={tone === "bad" ? "alert" : "status"}>
      <Icon name={tone === "good" ? "check" : tone === "warn" || tone === "bad" ? "alert" : "clock"} />
      <div class="grow">{typeof children === "string" ? <Message text={children} /> : children}</div>
    </div>
  );
}

/** Says that there is nothing to show, and how to change that. */
export function EmptyState({ title, cli, children }: { title: string; cli?: string[]; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <h3>{title}</h3>
      {children && <div class="muted">{children}</div>}
      {cli && <CliCommand args={cli} />}
    </div>
  );
}

const ADVICE: Record<string, string> = {
  unreachable: "Check your connection and that the coordinator is running.",
  not_found: "Check the name and the project.",
  permission_denied: "Choose another project, or ask an admin for access.",
};

export function ErrorBox({ error, onRetry }: { error: Error; onRetry?: () => void }) {
  return (
    <Notice tone="bad">
      <div class="row">
        <p class="grow">
          <Message text={error.message} />
          {error instanceof ApiError && ADVICE[error.code] && <span class="advice">{ADVICE[error.code]}</span>}
        </p>
        {onRetry && <button type="button" onClick={onRetry}>Try again</button>}
      </div>
    </Notice>
  );
}

export function Loading() {
  return <div class="loading" role="status"><Icon name="spinner" /> Loading…</div>;
}

/** Renders a query's data, or its error, or that it is loading. Data that could not be refreshed stays, with its age. */
export function Loaded<T>({ query, children }: { query: Query<T>; children: (data: T) => ComponentChildren }) {
  const { data, error, updatedMs, refresh } = query;
  if (data === undefined) return error ? <ErrorBox error={error} onRetry={refresh} /> : <Loading />;
  return (
    <>
      {error && <Notice>Last updated <Age ms={updatedMs} />: <Message text={error.message} /></Notice>}
      {children(data)}
    </>
  );
}
