// What surrounds every screen: the navigation, the cluster's warnings and its version.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { postJson, useRpc, type StatusResponse } from "../api";
import { ErrorBox, Icon, Notice } from "../components";
import { formatTime } from "../format";
import { href, links, useRoute } from "../router";
import { currentProject, sessionNotice, sessionStore, useRole, type Session } from "../session";
import { useStore } from "../store";
import { toggleTheme, useTheme } from "../theme";
import { useLiveEvents } from "./liveEvents";
import { useCurrentSession } from "./Login";
import { SECTIONS, ShortcutHelp, useShortcuts } from "./Shortcuts";

function ProjectPicker({ session }: { session: Session }) {
  const { screen } = useRoute();
  const names = [...new Set([...session.projects.map(({ name }) => name), currentProject()])].sort();
  const open = (project: string) => {
    const section = SECTIONS.find(({ screens }) => screens.some((name) => name === screen)) ?? SECTIONS[0];
    location.assign(`?project=${encodeURIComponent(project)}${href(section.screens[0])}`);
  };
  return (
    <select class="project-picker" aria-label="Project" title="Project" value={currentProject()} onChange={(event) => open(event.currentTarget.value)}>
      {names.map((name) => <option key={name} value={name}>{name}</option>)}
    </select>
  );
}

function clusterWarnings(status: StatusResponse): string[] {
  return [
    status.trouble,
    ["reserve", "full"].includes(status.disk) ? "The coordinator is low on disk space. Run `runyard doctor` for details." : "",
    ...status.ending.slice(0, 3).map(({ kind, name, until_ms, remedy }) => `The ${kind} certificate ${name} is valid until ${formatTime(until_ms)}: ${remedy}`),
  ].filter(Boolean);
}

export function Frame({ session, children }: { session: Session; children: ComponentChildren }) {
  const { screen } = useRoute();
  const [showsHelp, setShowsHelp] = useState(false);
  const [logoutError, setLogoutError] = useState<Error>();
  const status = useRpc("Fleet/Status", {}, { intervalMs: 30_000 }).data;
  const isLive = useLiveEvents();
  const otherTheme = useTheme() === "dark" ? "light" : "dark";
  const role = useRole();
  const notice = useStore(sessionNotice);
  useCurrentSession();
  useShortcuts(() => setShowsHelp(true));
  const showLogin = () => {
    sessionNotice.set("");
    sessionStore.set(null);
  };
  const logOut = () => void postJson("logout", {}).then(showLogin, setLogoutError);
  return (
    <>
      <button type="button" class="skip-link" onClick={() => document.querySelector("main")?.focus()}>Skip to the content</button>
      <header class="top-bar">
        <a class="brand" href={links.home()}><img src="icon.svg" width={22} height={22} alt="" />Runyard</a>
        <ProjectPicker session={session} />
        <nav aria-label="Sections">
          {SECTIONS.map(({ label, screens }) => (
            <a key={label} href={href(screens[0])} aria-current={screens.some((name) => name === screen) ? "page" : undefined}>{label}</a>
          ))}
        </nav>
        <span id="live" class={isLive ? "live tone-good" : "live tone-warn"} role="status">{isLive ? "Connected" : "Connecting"}</span>
        <button type="button" class="quiet" title={`Use the ${otherTheme} theme`} aria-label={`Use the ${otherTheme} theme`} onClick={toggleTheme}>
          <Icon name={otherTheme === "dark" ? "moon" : "sun"} />
        </button>
        <button type="button" class="quiet shortcut-help" title="Keyboard shortcuts" aria-label="Keyboard shortcuts" onClick={() => setShowsHelp(true)}><kbd>?</kbd></button>
        <span class="principal truncate" title={role ? `Role in this project: ${role}` : "No role in this project"}>{session.principal}</span>
        <button id="logout" type="button" class="quiet" onClick={logOut}>Log out</button>
      </header>
      <main class="stack" tabIndex={-1}>
        {logoutError && <ErrorBox error={new Error(`failed to log out: ${logoutError.message}`)} onRetry={logOut} />}
        {notice && screen === "" && <Notice>{notice}</Notice>}
        {status && clusterWarnings(status).map((warning) => <Notice key={warning}>{warning}</Notice>)}
        {children}
      </main>
      <footer class="bottom-bar">
        {status && <span title={`Cluster ${status.group}: ${status.role}, term ${status.term}, index ${status.applied_index}`}>Runyard {status.version}</span>}
      </footer>
      {showsHelp && <ShortcutHelp onClose={() => setShowsHelp(false)} />}
    </>
  );
}
