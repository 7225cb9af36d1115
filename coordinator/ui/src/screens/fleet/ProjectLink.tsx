import type { ComponentChildren } from "preact";
import { links } from "../../router";
import { currentProject } from "../../session";
import { parseWorker } from "./gpus";

/** Stands for the projects that the user may not read. */
export const OTHER_PROJECTS = "(other projects)";

/** Links to a screen of any project. The fleet runs the work of all of them. */
export function ProjectLink({ project, to, title, children }: { project: string; to: string; title?: string; children: ComponentChildren }) {
  return <a title={title} href={project === currentProject() ? to : `?project=${encodeURIComponent(project)}${to}`}>{children}</a>;
}

/** Links to a worker's log. */
export function WorkerLink({ name }: { name: string }) {
  const worker = parseWorker(name);
  if (!worker) return <span class="muted">{name}</span>;
  return <ProjectLink project={worker.project} to={links.logs(worker.key)} title={name}>{name.replace(/\.\d+:0$/, "")}</ProjectLink>;
}
