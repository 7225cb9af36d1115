import { createStore } from "../../store";

/** The warnings of the last start, repeat or retry. They outlast the screen, because its run may be a new one. */
export const startWarnings = createStore<{ run: string; warnings: string[] }>({ run: "", warnings: [] });
