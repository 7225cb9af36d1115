import "./theme.css";

import { options, render } from "preact";
import { App } from "./app/App";
import { cleanText } from "./format";

// Cleaning every text node and tooltip here means that no screen can forget to.
const nextHook = options.vnode?.bind(options);
options.vnode = (node) => {
  const props: unknown = node.props;
  if (typeof props === "string") {
    Object.assign(node, { props: cleanText(props) });
  } else if (typeof node.type === "string" && "title" in node.props && typeof node.props.title === "string") {
    node.props.title = cleanText(node.props.title);
  }
  nextHook?.(node);
};

render(<App />, document.getElementById("app") ?? document.body);
