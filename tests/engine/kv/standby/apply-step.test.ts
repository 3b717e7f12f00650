import { expect, test } from "bun:test";
import { encodeMessage } from "../../../../src/base/protobuf/message-writer.ts";
import { AuthState } from "../../../../src/engine/kv/auth/auth-state.ts";
import { decodeCommand, encodeCommand } from "../../../../src/engine/kv/commands/command-codec.ts";
import type { Command, CommandContent } from "../../../../src/engine/kv/commands/command.ts";
import {
  decodeCopiedVersionsAndLeases,
  encodeCopiedLease,
  encodeCopiedKeyVersion,
} from "../../../../src/engine/kv/standby/items.ts";
import { EMPTY_STANDBY_UPDATE, type StandbyUpdate } from "../../../../src/engine/kv/standby/standby-step.ts";
import { encodeAuthStateJson } from "../../../../src/engine/kv/standby/users.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { ChangeList } from "../../../../src/engine/watch/change-list.ts";
import { Stamped } from "../history/stamped.ts";
import { entriesOf } from "../machines.ts";
import { changesFrom } from "../stores.ts";

const set = (key: string, value: string, created: number, modified: number, version: number, lease = 0) =>
  encodeCopiedKeyVersion(
    encodeMessage([
      [1, key],
      [2, created],
      [3, modified],
      [4, version],
      [5, value],
      [6, lease],
    ]),
  );
const deleted = (key: string, revision: number) => set(key, "", 0, revision, 0);
const all = (...items: Buffer[]) => ({ items: Buffer.concat(items) });

function cluster() {
  const machine = new KvStateMachine();
  machine.setInitialClusterVersion(4);
  const run = (content: CommandContent) => {
    const index = machine.appliedIndex + 1;
    const command = {
      ...content,
      request: null,
      routed: { routerId: 1, routerCall: index, pending: 1 },
    } as Command;
    const result = machine.apply(index, decodeCommand(encodeCommand(command)));
    return result.kind === "refused" ? result.why : result.kind;
  };
  const step = (fields: Partial<StandbyUpdate>) => {
    const sequence = (machine.clusterInfo.standby?.sequence ?? 0) + 1;
    return run({ kind: "standby", step: { ...EMPTY_STANDBY_UPDATE, agent: 7, sequence, ...fields } });
  };
  return { machine, run, step };
}

/** It has a = 1 at revision 2. */
function standby() {
  const made = cluster();
  made.step({ action: "claim" });
  made.step({ action: "load", ...all(set("a", "1", 2, 2, 1)), revision: 2 });
  return made;
}

const WRITES: CommandContent[] = [
  { kind: "put", key: "k", value: "v" },
  { kind: "grantLease", lease: 1n, ttlSeconds: 5 },
  { kind: "auth", change: { kind: "addRole", role: "reader" } },
];

test.each(WRITES)("a cluster cannot become a standby after $kind", (content) => {
  const { run, step } = cluster();
  run(content);
  expect(step({ action: "claim" })).toBe("notEmpty");
});

test.each([...WRITES, { kind: "compact", revision: 2 } as const])(
  "Y1: a standby refuses $kind until it is open",
  (content) => {
    const { run, step } = standby();
    expect(run(content)).toBe("standby");
    step({ action: "open", revision: 2 });
    expect(run(content)).toBe("applied");
    expect([step({}), step({ action: "claim", agent: 8, formerAgent: 7 })]).toEqual([
      "superseded",
      "superseded",
    ]);
  },
);

test("Y1: revisions keep their order, also where a key changes twice in one", () => {
  const { machine, step } = standby();
  step({ action: "stage", ...all(set("z", "1", 3, 3, 1), set("a", "2", 2, 3, 2)) });
  expect(step({ parts: 1, ...all(deleted("a", 3), set("a", "3", 4, 4, 1)) })).toBe("applied");
  const changes = changesFrom(machine.store, 3);
  expect(changes.map(({ key, value, modRevision }) => `${modRevision} ${key} ${value}`)).toEqual([
    "3 z 1",
    "3 a 2",
    "3 a null",
    "4 a 3",
  ]);
  expect(machine.store.stagedStandbyChunks.count).toBe(0);
  // As in etcd, the former value of an event is that of the revision before.
  const formers = changes.map((change) => new ChangeList(machine.store).previousVersionId(change));
  expect(formers.map((id) => (id === null ? null : machine.store.keyVersionById(id).value))).toEqual([
    null,
    "1",
    "1",
    null,
  ]);
});

test.each([
  ["a gap", set("c", "", 5, 5, 1)],
  ["an earlier revision", set("c", "", 2, 2, 1)],
  ["another version", set("a", "", 2, 4, 3)],
  ["the creation of a key that exists", set("a", "", 4, 4, 1)],
  ["the deletion of a missing key", deleted("c", 4)],
  ["malformed bytes", Buffer.of(10, 200)],
])("Y1: a step with %s changes nothing", (_, item) => {
  const { machine, step } = standby();
  expect(step(all(set("b", "", 3, 3, 1), item))).toBe("misfit");
  expect([machine.revision, entriesOf(machine)]).toEqual([2, [["a", "1"]]]);
});

test("Y1: a repeated step has no effect, and a claim ends the former agent's steps but keeps its notes", () => {
  const { machine, step } = standby();
  const staging = { action: "stage", sequence: 3, notes: "kept", ...all(deleted("a", 3)) } as const;
  expect([step(staging), step(staging), machine.store.stagedStandbyChunks.count]).toEqual([
    "applied",
    "applied",
    1,
  ]);
  expect(step({ action: "claim", agent: 8, formerAgent: 6 })).toBe("superseded");
  step({ action: "claim", agent: 8, formerAgent: 7 });
  expect([step({ parts: 1 }), step({ agent: 8, parts: 1 })]).toEqual(["superseded", "misfit"]);
  expect(machine.clusterInfo.standby?.notes).toBe("kept");
});

test("Y2: the data stays until a load is complete", () => {
  const { machine, step } = standby();
  step({ action: "stage", ...all(set("b", "1", 5, 8, 2)) });
  const rest = { action: "load", parts: 1, compactedRevision: 10, revision: 11 } as const;
  expect(step(rest)).toBe("misfit");
  expect(entriesOf(machine)).toEqual([["a", "1"]]);
  expect(step({ ...rest, ...all(set("b", "2", 5, 11, 3)) })).toBe("applied");
  expect([machine.revision, entriesOf(machine), machine.store.getAtRevision("b", 10)?.value]).toEqual([
    11,
    [["b", "2"]],
    "1",
  ]);
});

test("a lease is known by its keys first, and outlasts them", () => {
  const { machine, step } = standby();
  const ended = encodeCopiedLease({ id: 9n, ttlSeconds: 0 });
  const ttls = [
    set("b", "", 3, 3, 1, 9),
    encodeCopiedLease({ id: 9n, ttlSeconds: 5 }),
    ended,
    deleted("b", 4),
    ended,
  ].map((items) => {
    step({ items });
    return machine.store.leases.get(9n)?.ttlSeconds;
  });
  expect(ttls).toEqual([60, 5, 5, 5, undefined]);
});

test("the users of a restored source get a later revision, and only a new password ends tokens", () => {
  const { machine, step } = standby();
  const revisions = (
    [
      [9, "x"],
      [5, "x"],
      [5, "y"],
    ] as const
  ).map(([revision, passwordHash]) => {
    const users = new Map([["root", { passwordHash, passwordRevision: revision, roles: ["root"] }]]);
    step({
      users: encodeAuthStateJson(
        new AuthState({ revocations: [], revision, tokenKey: `${revision}`, users, roles: new Map() }),
      ),
    });
    return [machine.auth.revision, machine.auth.users.get("root")?.passwordRevision, machine.auth.tokenKey];
  });
  expect(revisions).toEqual([
    [9, 9, "9"],
    [10, 9, "9"],
    [11, 11, "9"],
  ]);
});

test("the agent is not the author of any revision that it copies", () => {
  const machine = new Stamped(4);
  const steps: Partial<StandbyUpdate>[] = [
    { action: "claim" },
    { action: "load", ...all(set("a", "1", 2, 2, 1)), revision: 2 },
    all(set("a", "2", 2, 3, 2), set("a", "3", 2, 4, 3)),
  ];
  for (const [at, fields] of steps.entries()) {
    const step = { ...EMPTY_STANDBY_UPDATE, agent: 7, sequence: at + 1, ...fields };
    machine.run({ kind: "standby", step }, 1000, "10.0.0.1 agent");
  }
  expect([3, 4].map((revision) => machine.store.stamps.at(revision)?.author)).toEqual(["", ""]);
});

test("an item with a negative version is malformed", () => {
  expect([...decodeCopiedVersionsAndLeases(set("a", "1", 2, 2, 1))]).toMatchObject([
    { key: "a", version: 1 },
  ]);
  expect(() => [...decodeCopiedVersionsAndLeases(set("a", "1", 2, 2, -1))]).toThrow("a version is malformed");
});
