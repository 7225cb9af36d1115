// The frame of a screen, and the containers within it.

import { Fragment, type ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { cleanText } from "../format";
import { CliCommand } from "./CliCommand";

interface PageProps {
  title: string;
  /** Links to the screens above this one. */
  crumbs?: { label: string; href: string }[];
  /** Shown beside the title, such as a `StateBadge`. */
  badge?: ComponentChildren;
  subtitle?: ComponentChildren;
  /** The arguments of the `runyard` command that shows the same. */
  cli?: string[];
  actions?: ComponentChildren;
  children?: ComponentChildren;
}

export function Page({ title, crumbs = [], badge, subtitle, cli, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${cleanText(title)} · Runyard`;
  }, [title]);
  return (
    <div class="page stack">
      <div class="page-head">
        <div class="page-title">
          {crumbs.map((crumb) => <a key={crumb.href} class="crumb" href={crumb.href}>{crumb.label}</a>)}
          <h1>{title}</h1>
          {badge}
        </div>
        <div class="row page-actions">
          {cli && <CliCommand args={cli} />}
          {actions}
        </div>
        {subtitle && <div class="page-subtitle">{subtitle}</div>}
      </div>
      {children}
    </div>
  );
}

interface CardProps {
  title?: ComponentChildren;
  actions?: ComponentChildren;
  /** Leaves out the padding, as for a `DataTable`. */
  flush?: boolean;
  class?: string;
  children?: ComponentChildren;
}

export function Card({ title, actions, flush = false, class: className = "", children }: CardProps) {
  return (
    <section class={`card ${className}`}>
      {(title || actions) && (
        <div class="card-head">
          <h2>{title}</h2>
          <div class="row">{actions}</div>
        </div>
      )}
      <div class={flush ? "card-flush" : "card-body"}>{children}</div>
    </section>
  );
}

type NamedValue = [name: string, value: ComponentChildren];

function withValues(items: NamedValue[]): NamedValue[] {
  return items.filter(([, value]) => value || value === 0);
}

/** A list of names and values. Items without a value are left out. */
export function Facts({ items }: { items: NamedValue[] }) {
  return (
    <dl class="facts">
      {withValues(items).map(([name, value], index) => (
        <Fragment key={index}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </Fragment>
      ))}
    </dl>
  );
}

/** A row of headline figures, each with an optional note. Items without a value are left out. */
export function Stats({ items }: { items: [name: string, value: ComponentChildren, note?: ComponentChildren][] }) {
  return (
    <dl class="stats card">
      {items.filter(([, value]) => value || value === 0).map(([name, value, note]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
          {note && <dd class="stat-note">{note}</dd>}
        </div>
      ))}
    </dl>
  );
}
