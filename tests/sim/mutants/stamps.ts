import { PARTITIONS } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

const DRIFTING = { ...PARTITIONS, clockDrift: 0.1 };

/** Rules H1 to H5: times and authors. */
export const stampMutants: readonly Mutant[] = [
  {
    name: "time-goes-backwards",
    seed: 3914,
    rule: "H2",
    what: "A revision gets the time of its leader, although an earlier one has a later time.",
    file: "src/engine/kv/store/stamps.ts",
    find: "if (timeMs > this.#timeMs) this.#timeMs = timeMs;",
    replace: "if (timeMs > 0) this.#timeMs = timeMs;",
    focus: DRIFTING,
  },
  {
    name: "leader-applies-no-time",
    seed: 3914,
    rule: "H1",
    what: "The leader applies a forwarded operation as it was before it got its time.",
    file: "src/engine/kv/commands/command-codec.ts",
    find: "if (command.timeMs === 0) command.timeMs = bytes.readDoubleLE(2);",
    replace: "",
    focus: DRIFTING,
  },
  {
    name: "stamps-not-in-checkpoint",
    seed: 3914,
    rule: "H3",
    what: "A checkpoint lacks the newest stamps.",
    file: "src/engine/kv/store/stamps.ts",
    find: "this.#newest?.encode() ?? Buffer.alloc(0)",
    replace: "Buffer.alloc(0)",
    focus: DRIFTING,
  },
  {
    name: "stamps-freed-early",
    seed: 4681,
    rule: "H3",
    what: "A block of stamps goes with the first of its versions.",
    file: "src/engine/kv/store/stamps.ts",
    find: "if (held.versions > 0) return;",
    replace: "if (versions > 0) return;",
    focus: { ...DRIFTING, history: { revisions: 100, bytes: 100_000 } },
  },
  {
    name: "wrong-clock-trusted",
    seed: 3914,
    rule: "H5",
    what: "A leader uses its own clock, although the other voters contradict it.",
    file: "src/engine/node/checks/time-of-day.ts",
    find: "isOverruled ? medianMs : ownMs",
    replace: "ownMs",
    focus: DRIFTING,
  },
];
