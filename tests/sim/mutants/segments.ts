import type { SimulationSettings } from "../../../src/sim/settings.ts";
import { SNAPSHOT_CRASHES, targeting } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Segments that are soon collected, and work that takes many steps. */
const TINY_STORE: Partial<SimulationSettings> = {
  store: { segmentBytes: 300, chunkBytes: 64, stepKeys: 1 },
  history: { revisions: 30, bytes: 1_000_000 },
  firstVersion: 5,
  upgradeAtUs: 0,
  rangeClients: 2,
  faultPhaseUs: 6_000_000,
};

const CHECKPOINTS: Partial<SimulationSettings> = {
  ...SNAPSHOT_CRASHES,
  ...TINY_STORE,
  clients: 2,
  thinkTimeUs: 20_000,
};

/** Reads in many steps, while other clients delete and compact. */
const RANGES: Partial<SimulationSettings> = {
  ...TINY_STORE,
  servers: 1,
  faults: [],
  faultPhaseUs: 2_000_000,
  rangeClients: 30,
  history: { revisions: 1, bytes: 1000 },
  network: {
    latencyMinUs: 100,
    latencyMaxUs: 200,
    loss: 0,
    duplication: 0,
    delay: 0,
    delayMaxUs: 50_000,
    holdBack: 0,
    lateCalls: 0,
  },
  disk: { latencyMinUs: 50, latencyMaxUs: 100, fsyncError: 0, slow: 0, slowMaxUs: 50_000 },
};

const DAMAGE: Partial<SimulationSettings> = {
  ...CHECKPOINTS,
  servers: 5,
  faults: ["segmentDamage"],
  history: { revisions: 200, bytes: 1_000_000 },
  watchers: 1,
  historians: 1,
};

/** Rules G1 to G10: value segments, checkpoints, and work in steps. */
export const segmentMutants: readonly Mutant[] = [
  {
    name: "segments-not-synced",
    seed: 3914,
    rule: "G1",
    violates: "Recovery",
    what: "A checkpoint names segments that were not synced.",
    file: "src/engine/storage/values/value-files.ts",
    find: "      await file.sync();\n",
    replace: "",
    focus: CHECKPOINTS,
  },
  {
    name: "space-waits-for-writes",
    seed: 1357,
    rule: "G5",
    violates: "Bounded files",
    what: "No checkpoint is taken to delete collected segments.",
    file: "src/engine/node/snapshots/snapshot-taker.ts",
    find: "!this.needsCheckpointAfterGc && ",
    replace: "",
    focus: targeting("checkIdleServers"),
  },
  {
    name: "never-scrubbed",
    seed: 1,
    rule: "G7",
    violates: "Damage is found",
    what: "Damage in data that nobody reads is not found.",
    file: "src/engine/node/repair/scrub-scheduler.ts",
    find: "[\n      { scrubNextChunk: () => node.storage.scrubNextChunk(), chunkPauseMs: SEGMENT_SCRUB_PAUSE_MS },\n    ]",
    replace: "[]",
    focus: DAMAGE,
  },
  {
    name: "page-hides-more",
    seed: 3914,
    rule: "G9",
    violates: "Revisions",
    what: "A page does not say that there are more keys.",
    file: "src/engine/kv/txn/range-read.ts",
    find: "? limit + 1 : Infinity",
    replace: "? limit : Infinity",
    focus: RANGES,
  },
];
