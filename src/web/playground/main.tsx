import { Buffer } from "buffer/index.js";
import { render } from "preact";
import { Playground } from "./playground.tsx";

// The Raft core needs Buffer, which browsers lack. The polyfill is imported by its file, because "buffer" is a built-in
// of Bun.
Object.assign(globalThis, { Buffer });

render(<Playground />, document.body);
