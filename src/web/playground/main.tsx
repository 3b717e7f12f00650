import { Buffer } from "buffer/index.js";
import { render } from "preact";
import { Playground } from "./playground.tsx";

// The Raft core needs `Buffer`, which browsers lack. The polyfill is imported by file path, because the plain name
// "buffer" would resolve to Bun's built-in module.
Object.assign(globalThis, { Buffer });

render(<Playground />, document.body);
