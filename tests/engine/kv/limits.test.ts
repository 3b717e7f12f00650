import { expect, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import type { ClusterInfoChange } from "../../../src/engine/kv/cluster-info.ts";
import { decodeCommand, encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import { limitValidationError, type UsageLimit } from "../../../src/engine/kv/limits.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { KvStateLoader } from "../../../src/engine/kv/state/kv-state-loader.ts";
import { restoredInitialState } from "../../../src/engine/storage/recovery/restored-state.ts";

const LIMIT: UsageLimit = { scope: "prefix", name: "a/\xff", keys: 0, writesPerSecond: 5, isDryRun: false };

function after(...changes: readonly ClusterInfoChange[]): KvStateMachine {
  const machine = new KvStateMachine();
  machine.setInitialClusterVersion(3);
  for (const change of changes) {
    const bytes = encodeCommand({ kind: "clusterInfo", change, request: null, routed: null });
    machine.apply(machine.appliedIndex + 1, decodeCommand(bytes));
  }
  return machine;
}

test("D2: the hash covers limits, and a removed one leaves no trace", () => {
  const set: ClusterInfoChange = { kind: "limit", limit: LIMIT };
  const machines = [
    after(),
    after(set, { kind: "noLimit", subject: LIMIT }),
    after(set),
    after({ kind: "limit", limit: { ...LIMIT, keys: 1 } }),
  ];
  const hashes = machines.map((machine) => machine.startHashing().advanceAndGetHashIfDone());
  expect(hashes.map((hash) => hashes.indexOf(hash))).toEqual([0, 0, 2, 3]);
});

test("a snapshot and a restore keep the limits, at a cluster version that knows them", () => {
  const loader = new KvStateLoader(1);
  for (const section of after({ kind: "limit", limit: LIMIT }).openFrozenView().sections())
    expect(loader.loadSectionOrReturnError(section)).toBeNull();
  const backup = {
    info: { position: { index: 1, term: 1 } },
    state: requireDefined(loader.finish(), "a state"),
  };
  const { snapshot } = restoredInitialState(backup, { clusterId: "new", members: [] });
  expect(snapshot.state.clusterInfo).toMatchObject({ limits: [LIMIT], version: 5 });
});

test("a limit that cannot hold is refused with its cause", () => {
  expect(limitValidationError(LIMIT)).toBeNull();
  expect(limitValidationError({ ...LIMIT, scope: "user" })).toContain("keys have no owner");
  expect(limitValidationError({ ...LIMIT, writesPerSecond: 0 })).toContain("at least 1");
  expect(limitValidationError({ scope: "prefix", name: "a/", isDryRun: false })).toContain(
    "one quota or rate",
  );
  expect(limitValidationError({ ...LIMIT, keys: -1 })).toContain("not negative");
});
