import { describe, expect, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import { MAX_CHECKPOINT_CHUNK_BYTES, type SnapshotChunk } from "../../../src/engine/node/peer-message.ts";
import { services } from "../../../src/net/wire/definition.ts";
import {
  chunkFromWire,
  chunkReplyFromWire,
  chunkToWire,
  snapshotInfoFromWire,
  snapshotInfoToWire,
} from "../../../src/net/wire/snapshot-codec.ts";
import type {
  InstallSnapshotArgs,
  WireInstallSnapshotReply,
  MessageToSend,
} from "../../../src/net/wire/wire.ts";

const chunk: SnapshotChunk = {
  kind: "snapshotChunk",
  term: 9,
  leaderId: 0,
  info: { position: { index: 812, term: 7 }, totalBytes: 1_000_000, checksum: "00c0ffee" },
  offset: 500_000,
  data: new Uint8Array([0, 1, 127, 128, 255]),
};

/** Encodes and decodes the message. */
function overTheWire(args: MessageToSend<InstallSnapshotArgs>): InstallSnapshotArgs {
  const rpc = services.KeyValueStore["InstallSnapshot"];
  if (rpc === undefined) throw new TypeError("no InstallSnapshot");
  return rpc.requestDeserialize(rpc.requestSerialize(args)) as InstallSnapshotArgs;
}

function refusal(change: MessageToSend<InstallSnapshotArgs>): string {
  try {
    chunkFromWire(overTheWire({ ...chunkToWire(chunk, "c"), ...change }));
  } catch (error) {
    if (error instanceof RaftKvError && error.code === "invalidArgument") return error.message;
    throw error;
  }
  return "accepted";
}

describe("a chunk of a snapshot", () => {
  test("S5: is decoded exactly, into a buffer of its own", () => {
    const args = overTheWire(chunkToWire(chunk, "c"));
    const received = chunkFromWire(args);
    expect(received).toEqual(chunk);
    args.data.fill(0);
    expect(received.data).toEqual(chunk.data);
    expect(args.clusterId).toBe("c");
  });

  test("has a reply that is decoded exactly", () => {
    const rpc = services.KeyValueStore["InstallSnapshot"];
    const reply = { kind: "snapshotChunkReply", term: 3, nextOffset: 77, installed: true } as const;
    const bytes = rpc?.responseSerialize(reply) ?? Buffer.alloc(0);
    expect(chunkReplyFromWire(rpc?.responseDeserialize(bytes) as WireInstallSnapshotReply)).toEqual(reply);
  });

  test("I2: is refused if a field is invalid", () => {
    expect(refusal({})).toBe("accepted");
    expect(refusal({ term: -1 })).toMatch(/term is -1/);
    expect(refusal({ offset: -1 })).toMatch(/offset is -1/);
    expect(refusal({ offset: 2 ** 60 })).toMatch(/offset/);
    expect(refusal({ offset: 999_999 })).toMatch(/ends at byte 1000004, but the snapshot has 1000000/);
    expect(refusal({ lastIncludedIndex: 0 })).toMatch(/must be at least 1/);
    expect(refusal({ lastIncludedTerm: 10 })).toMatch(/above the leader's term, which is 9/);
    expect(refusal({ totalBytes: 0 })).toMatch(/totalBytes is 0/);
    expect(refusal({ totalBytes: 2 ** 45 })).toMatch(/totalBytes/);
    expect(refusal({ data: new Uint8Array(MAX_CHECKPOINT_CHUNK_BYTES + 1) })).toMatch(
      /the maximum is 2097152/,
    );
    for (const checksum of ["", "00C0FFEE", "00c0ffee0", "zzzzzzzz"]) {
      expect(refusal({ checksum })).toMatch(/checksum/);
    }
  });

  test("is refused if all fields are missing", () => {
    expect(() => chunkFromWire(overTheWire({}))).toThrow(/must be at least 1/);
  });

  test("is identified by fields that are decoded exactly", () => {
    expect(snapshotInfoFromWire(snapshotInfoToWire(chunk.info))).toEqual(chunk.info);
  });
});
