import { Buffer } from "buffer/index.js";
import { render } from "preact";
import { Playground } from "./playground.tsx";

// The commands in the log of raft/ are Buffers, which browsers lack. The import names a file: "buffer" is built into Bun.
Object.assign(globalThis, { Buffer });

render(<Playground />, document.body);
