// The current route, and the screen state that is kept in it.

import { href, joinList, parseRoute, splitList, type Route, type RouteParams } from "./routes";
import { createStore, useStore } from "./store";

export { href, links, runOf, type Route, type RouteParams } from "./routes";

const routeStore = createStore(parseRoute(location.hash));
/** Differs from `location.hash` between a click on a link and its `hashchange` event. */
let shownHash = location.hash;
addEventListener("hashchange", () => {
  shownHash = location.hash;
  routeStore.set(parseRoute(shownHash));
});

export function useRoute(): Route {
  return useStore(routeStore);
}

/** Goes to an address from `links` or `href`. With `replace`, the browser's history does not grow. */
export function navigate(to: string, { replace = false } = {}): void {
  // The screen is updated first, because Safari throws if the history changes too often.
  routeStore.set(parseRoute(to));
  history[replace ? "replaceState" : "pushState"](null, "", to);
  shownHash = location.hash;
}

/** Returns the current address with some parameters changed or, if `undefined`, removed. */
export function hrefWith(changes: RouteParams): string {
  const { screen, name, params } = routeStore.get();
  return href(screen, name, { ...Object.fromEntries(params), ...changes });
}

/** Changes parameters of the current screen, unless it is being left: that would undo the navigation. */
export function setParams(changes: RouteParams): void {
  if (location.hash === shownHash) navigate(hrefWith(changes), { replace: true });
}

/** Like `useState`, but kept in the URL. The default value is left out of it. */
export function useParam(name: string, defaultValue = ""): [string, (value: string) => void] {
  const value = useRoute().params.get(name) ?? defaultValue;
  return [value, (next) => setParams({ [name]: next === defaultValue ? undefined : next })];
}

/** Like `useParam`, for a list. The third result adds a value or removes it. */
export function useListParam(name: string): [string[], (values: string[]) => void, (value: string) => void] {
  const [text, setText] = useParam(name);
  const values = splitList(text);
  const set = (next: string[]) => setText(joinList(next));
  return [values, set, (value) => set(values.includes(value) ? values.filter((other) => other !== value) : [...values, value])];
}
