// The light or dark theme. It follows the system's setting until the user chooses the other one.

import { createStore, useStore } from "./store";

export type Theme = "light" | "dark";

const STORAGE_KEY = "runyard-theme";
const SERIES_COLORS = 10;

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = (): Theme => (prefersDark.matches ? "dark" : "light");
const themeStore = createStore<Theme>("light");

function apply(theme: Theme): void {
  document.documentElement.dataset.theme = theme;
  themeStore.set(theme);
}

function savedTheme(): Theme {
  const saved = localStorage.getItem(STORAGE_KEY);
  return saved === "light" || saved === "dark" ? saved : systemTheme();
}

apply(savedTheme());
prefersDark.addEventListener("change", () => apply(savedTheme()));

export function useTheme(): Theme {
  return useStore(themeStore);
}

export function toggleTheme(): void {
  const theme = themeStore.get() === "dark" ? "light" : "dark";
  if (theme === systemTheme()) localStorage.removeItem(STORAGE_KEY);
  else localStorage.setItem(STORAGE_KEY, theme);
  apply(theme);
}

/** Returns the token of the `index`th colour of the chart palette, such as `--series-0`. */
export function seriesColor(index: number): string {
  return `--series-${index % SERIES_COLORS}`;
}
