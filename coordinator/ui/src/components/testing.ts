import { isValidElement, toChildArray, type ComponentChildren } from "preact";

/** Returns the text that components without hooks show. */
export function textOf(children: ComponentChildren): string {
  const texts = toChildArray(children).map((child) => {
    if (!isValidElement(child)) return String(child);
    const { type, props } = child;
    return textOf(typeof type === "string" ? props.children : (type as (props: object) => ComponentChildren)(props));
  });
  return texts.join("");
}
