// The logged-in user, and the project that the page shows.

import { createStore, useStore } from "./store";

const ROLES = ["viewer", "submitter", "operator", "admin"] as const;
export type Role = (typeof ROLES)[number];

/** The response of `GET me`. */
export interface Session {
  principal: string;
  projects: { name: string; role: Role }[];
  cluster_role?: Role | "" | null;
}

/** `undefined` until the coordinator has answered, and `null` when logged out. */
export const sessionStore = createStore<Session | null | undefined>(undefined);

/** Why the login form or the home page is shown in place of the page that the user asked for. */
export const sessionNotice = createStore("");

export const DEFAULT_PROJECT = "default";

/** Returns the project in the address, as in `/?project=vision`. Changing it reloads the page. */
export function currentProject(): string {
  return new URLSearchParams(location.search).get("project") || DEFAULT_PROJECT;
}

/** Returns `wanted` if the user may read it, and otherwise a project that the user may read, if there is one. */
export function readableProject({ projects, cluster_role }: Session, wanted: string): string {
  const has = (project: string) => projects.some(({ name }) => name === project);
  if (cluster_role || has(wanted)) return wanted;
  return has(DEFAULT_PROJECT) ? DEFAULT_PROJECT : (projects[0]?.name ?? wanted);
}

/** Returns the user's role in the current project, or in all projects. */
export function useRole(scope: "project" | "cluster" = "project"): Role | undefined {
  const session = useStore(sessionStore);
  const project = scope === "project" ? session?.projects.find(({ name }) => name === currentProject()) : undefined;
  return project?.role ?? (session?.cluster_role || undefined);
}

export function roleIncludes(role: Role | undefined, needed: Role): boolean {
  return role !== undefined && ROLES.indexOf(role) >= ROLES.indexOf(needed);
}
