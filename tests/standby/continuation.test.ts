import * as changes from "../../src/standby/changes.ts";
import * as comparison from "../../src/standby/comparison.ts";
import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { GrpcError, STATUS } from "../../src/net/grpc/status.ts";
import { continuationOf } from "../../src/standby/continuation.ts";
import { SideError } from "../../src/standby/link.ts";

afterEach(() => mock.restore());

const failure = (status: number, text: string) =>
  new SideError({ name: "source" } as never, "s:1", new GrpcError(status, text));
const COMPACTED = failure(STATUS.outOfRange, "etcdserver: mvcc: required revision has been compacted");

/** A cluster that agrees with a standby at revision 100. */
const SIDE = {
  clusterId: "c",
  revision: 100,
  raftIndex: 110,
  compacted: 0,
  /** The revision that has other changes. */
  differsAt: 0,
  /** Of a watch without fragments. */
  error: null as Error | null,
  /** How many bytes of keys must be compared to find a difference. */
  keys: "equal" as "equal" | number | Error,
};

test.each<[string, Partial<typeof SIDE>, string]>([
  ["the same history", {}, "continued"],
  ["later changes", { revision: 105, differsAt: 101 }, "continued"],
  ["another id", { clusterId: "other" }, "parted"],
  ["fewer revisions", { revision: 99 }, "parted"],
  ["another last revision", { differsAt: 100 }, "parted"],
  ["another first revision of the overlap", { differsAt: 37 }, "parted"],
  ["another revision after its compaction", { compacted: 99, differsAt: 100 }, "parted"],
  ["a compaction at the standby's revision", { compacted: 100, differsAt: 101 }, "continued"],
  ["other keys after the same changes", { keys: 1 }, "different"],
  ["other keys far behind, and a short overlap", { compacted: 37, keys: 1e9 }, "parted"],
  ["a later compaction", { compacted: 101, keys: COMPACTED }, "compacted"],
  ["a later compaction, and a shorter log", { compacted: 101, keys: COMPACTED, raftIndex: 109 }, "parted"],
  ["changes that need fragments", { error: failure(STATUS.resourceExhausted, "too large") }, "continued"],
  ["watches that report no later compaction", { error: new changes.Compacted(1) }, "continued"],
  ["a failing watch", { error: failure(STATUS.unavailable, "down") }, "failed"],
  ["failing reads", { keys: failure(STATUS.unavailable, "down") }, "failed"],
])("Y3: a source with %s", async (_, fields, verdict) => {
  const side = { ...SIDE, ...fields };
  const source = {
    clusterId: side.clusterId,
    call: async () => ({ header: side, raftIndex: side.raftIndex }),
  } as never;
  spyOn(changes, "changesAfter").mockImplementation(async function* (link, last, inFragments) {
    const { compacted, differsAt, error } = link === source ? side : SIDE;
    if (last < compacted) throw new changes.Compacted(compacted);
    if (error !== null && !inFragments) throw error;
    for (let revision = last + 1; revision <= 101; revision++)
      yield { revision, items: [Buffer.of(revision === differsAt ? 0 : revision)] };
    throw new Error("the watch would wait for ever");
  });
  spyOn(comparison, "lookEqual").mockImplementation(async (_source, _standby, _revision, maxBytes = 1e6) => {
    if (side.keys instanceof Error) throw side.keys;
    return side.keys === "equal" || side.keys > maxBytes;
  });
  const claim = {
    standby: { atMember: (use: (link: object) => unknown) => use({}) },
    state: { revision: 100, compactedRevision: 0 },
    notes: { sourceClusterId: "c", surplusEntries: 10 },
  };
  expect(await continuationOf(source, claim as never).catch(() => "failed")).toBe(verdict);
});
