// Logging in with a token, a one-time link or single sign-on, and loading the session.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { postJson, send, useQuery } from "../api";
import { ErrorBox, Loading, Notice } from "../components";
import { links, navigate, type Route } from "../router";
import { currentProject, readableProject, sessionNotice, sessionStore, type Session } from "../session";
import { useStore } from "../store";

async function fetchSession(): Promise<Session> {
  return (await (await send("api/v1/me")).json()) as Session;
}

async function loadSession(): Promise<null> {
  const session = await fetchSession();
  const wanted = currentProject();
  const project = readableProject(session, wanted);
  sessionNotice.set("");
  if (project !== wanted) {
    const wasNamed = Boolean(new URLSearchParams(location.search).get("project"));
    history.replaceState(null, "", `?project=${encodeURIComponent(project)}${location.hash}`);
    if (wasNamed) {
      // In this project, the names in the address would mean other runs and models.
      navigate(links.home(), { replace: true });
      sessionNotice.set(`You have no role in the project ${wanted}, so this page shows ${project}.`);
    }
  }
  sessionStore.set(session);
  return null;
}

/** Keeps the session current. All tabs share one cookie, so a login in another tab changes this tab's user. */
export function useCurrentSession(): void {
  useQuery(["current session"], async () => {
    const [session, shown] = [await fetchSession(), sessionStore.get()];
    if (!shown || JSON.stringify(session) === JSON.stringify(shown)) return null;
    // For another user, the page starts again, without the data that it has loaded.
    sessionStore.set(session.principal === shown.principal ? session : undefined);
    return null;
  });
}

/** Asks the coordinator whether the browser is logged in, until it answers. */
export function SessionLoader() {
  const { error, refresh } = useQuery(["session"], loadSession);
  return <main class="login">{error ? <ErrorBox error={error} onRetry={refresh} /> : <Loading />}</main>;
}

/** Returns where a login by single sign-on begins, or `null` if it is not set up. */
async function loadSsoUrl(): Promise<string | null> {
  return ((await (await send("api/v1/sso")).json()) as { url: string | null }).url;
}

export function Login({ route }: { route: Route }) {
  const [error, setError] = useState<Error>();
  const [isPending, setPending] = useState(false);
  const notice = useStore(sessionNotice);
  const field = useRef<HTMLInputElement>(null);
  const code = route.screen === "login" ? route.params.get("code") : null;
  const next = route.params.get("next") ?? "";
  const destination = next.startsWith("/") && !next.startsWith("/login") ? `#${next}` : links.home();
  const ssoUrl = useQuery(["sso"], loadSsoUrl, { isSettled: () => true }).data;
  const afterSso = location.search + (route.screen === "login" ? destination : location.hash);

  const logIn = async (credentials: { token: string } | { code: string }) => {
    setPending(true);
    try {
      await postJson("login", credentials);
      sessionStore.set(undefined);
    } catch (thrown) {
      setError(thrown as Error);
      setPending(false);
      // A link that was used before still works in a browser that is logged in.
      if (!("code" in credentials) || !(await loadSession().then(() => true, () => false))) return;
    }
    if (route.screen === "login") navigate(destination, { replace: true });
  };
  useLayoutEffect(() => {
    document.title = "Log in · Runyard";
    if (!code) return;
    // The code must not stay in the browser's history.
    navigate(`#/login?next=${encodeURIComponent(next)}`, { replace: true });
    void logIn({ code });
  }, [code]);
  useEffect(() => field.current?.focus(), [isPending]);

  const submit = (event: Event) => {
    event.preventDefault();
    if (!field.current) return;
    void logIn({ token: field.current.value });
    field.current.value = "";
  };
  return (
    <main class="login">
      <form id="login" class="card stack" onSubmit={submit}>
        <img src="icon.svg" width={36} height={36} alt="" />
        <h1>Log in to Runyard</h1>
        {notice && !error && <Notice>{notice}</Notice>}
        {ssoUrl && <a id="sso" class="button primary" href={`${ssoUrl}?next=${encodeURIComponent(afterSso)}`}>Log in with single sign-on</a>}
        <label class="field">
          Token
          <input ref={field} id="token" type="password" autocomplete="current-password" placeholder="runyard_…" required disabled={isPending} />
        </label>
        {error && <ErrorBox error={error} />}
        <button type="submit" class={ssoUrl ? undefined : "primary"} disabled={isPending}>{isPending ? "Logging in…" : "Log in"}</button>
        <p class="muted">
          Or run <code>runyard open</code>, which opens this page logged in. An admin creates tokens with <code>runyard token create user NAME</code>.
        </p>
      </form>
    </main>
  );
}
