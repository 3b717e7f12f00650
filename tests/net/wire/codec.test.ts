import { describe, expect, test } from "bun:test";
import protobuf from "protobufjs";
import protoText from "../../../proto/raft.proto" with { type: "text" };
import { RaftKvError } from "../../../src/base/errors.ts";
import { encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import type { Command, PutCommand } from "../../../src/engine/kv/commands/command.ts";
import type { Configuration } from "../../../src/engine/raft/configuration.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import type { AppendEntries } from "../../../src/engine/raft/message.ts";
import {
  appendEntriesRequestFromWire,
  appendEntriesReplyFromWire,
  appendEntriesReplyToWire,
  appendEntriesRequestToWire,
  readIndexReplyFromWire,
  requestVoteFromWire,
  timeoutNowRequestFromWire,
  timeoutNowReplyFromWire,
} from "../../../src/net/wire/codec.ts";
import { services } from "../../../src/net/wire/definition.ts";
import type {
  AppendEntriesArgs,
  WireAppendEntriesReply,
  WireMember,
  MessageToSend,
} from "../../../src/net/wire/wire.ts";
import { encodeWrite } from "../../../src/engine/kv/commands/write-codec.ts";

function put(index: number, term: number, command: Omit<PutCommand, "kind">): Entry {
  return entry(index, term, { kind: "put", ...command });
}

function entry(index: number, term: number, command: Command): Entry {
  return { index, term, payload: { kind: "command", command: encodeCommand(command) } };
}

/** LogEntry as the library encodes it, with strings as bytes. */
const logEntry = protobuf
  .parse(protoText.replaceAll(/string (key|value)/g, "bytes $1"), { keepCase: true })
  .root.lookupType("raft.LogEntry");

function encoded(fields: object): Buffer {
  return Buffer.from(logEntry.encode(logEntry.fromObject(fields)).finish());
}

/** Encodes and decodes the message. */
function overTheWire(args: MessageToSend<AppendEntriesArgs>): AppendEntriesArgs {
  const rpc = services.KeyValueStore["AppendEntries"];
  if (rpc === undefined) throw new TypeError("no AppendEntries");
  return rpc.requestDeserialize(rpc.requestSerialize(args)) as AppendEntriesArgs;
}

function encodedEntries(args: MessageToSend<AppendEntriesArgs>): Buffer[] {
  return overTheWire(args).entries.map(({ bytes, offset, end }) => bytes.subarray(offset, end));
}

function replyOverTheWire(reply: MessageToSend<WireAppendEntriesReply>): WireAppendEntriesReply {
  const rpc = services.KeyValueStore["AppendEntries"];
  if (rpc === undefined) throw new TypeError("no AppendEntries");
  return rpc.responseDeserialize(rpc.responseSerialize(reply)) as WireAppendEntriesReply;
}

/** Returns the fields that the message contains, as the library decodes them. */
function fieldsOf(message: Buffer | undefined): unknown {
  return logEntry.toObject(logEntry.decode(message ?? Buffer.alloc(0)), { longs: Number, enums: String });
}

const ODD_TEXTS = [
  "__proto__",
  "constructor",
  "\0",
  "\n",
  '"',
  "\ud800",
  "\ud83d\ude00",
  "x",
  "\ufeff",
  "é".repeat(50),
];

const CONFIGURATION: Configuration = [
  { id: 0, address: "", voter: true },
  { id: 2, address: "[fd00::2]:9001", voter: true },
  { id: 7, address: "db-7.local:80", voter: false },
];

const request: AppendEntries = {
  kind: "appendEntries",
  term: 7,
  leaderId: 0,
  prevLogIndex: 3,
  prevLogTerm: 2,
  leaderCommit: 3,
  round: 0,
  entries: [
    { index: 4, term: 2, payload: { kind: "noop" } },
    put(5, 6, { key: "k", value: "", request: null, routed: null }),
    put(6, 7, {
      key: "k",
      value: "v",
      request: { clientId: -5, requestId: 0 },
      routed: { routerId: 2 ** 48, routerCall: 9, pending: 4 },
    }),
    { index: 7, term: 7, payload: { kind: "configuration", configuration: CONFIGURATION } },
    ...ODD_TEXTS.map((text, i) =>
      put(8 + i, 7, { key: text, value: text, request: { clientId: 0, requestId: i + 1 }, routed: null }),
    ),
    entry(8 + ODD_TEXTS.length, 7, {
      kind: "putMany",
      writes: [...ODD_TEXTS, "x".repeat(300)].map((text) => ({ key: text, value: text.repeat(2) })),
      request: { clientId: 3, requestId: -1 },
      routed: { routerId: 2 ** 47, routerCall: 2, pending: 1 },
    }),
    entry(9 + ODD_TEXTS.length, 7, {
      kind: "putMany",
      writes: [{ key: "k", value: "" }],
      request: null,
      routed: null,
    }),
  ],
};

const plainArgs: MessageToSend<AppendEntriesArgs> = {
  term: 2,
  leaderId: 1,
  prevLogIndex: 0,
  prevLogTerm: 0,
  entries: [],
  leaderCommit: 0,
  clusterId: "",
};

function refusal(args: MessageToSend<AppendEntriesArgs>): string {
  try {
    appendEntriesRequestFromWire(overTheWire({ ...plainArgs, ...args }));
  } catch (error) {
    if (error instanceof RaftKvError && error.code === "invalidArgument") return error.message;
    throw error;
  }
  return "accepted";
}

function configurationRefusal(members: readonly WireMember[]): string {
  return refusal({ entries: [encoded({ term: 1, kind: "CONFIGURATION", members })] });
}

/** Returns why an entry is refused that consists of a term and these bytes. */
function entryRefusal(...bytes: readonly number[]): string {
  return refusal({ entries: [Buffer.from([0x08, 1, ...bytes])] });
}

/** Returns why a PUT_MANY with this batch is refused. */
function batchRefusal(...batch: readonly number[]): string {
  return entryRefusal(0x80, 0x01, 3, 0xaa, 0x01, batch.length, ...batch);
}

describe("messages between servers", () => {
  test("I1: an AppendEntries is decoded exactly, with any keys and values", () => {
    expect(appendEntriesRequestFromWire(overTheWire(appendEntriesRequestToWire(request, "c")))).toEqual(
      request,
    );
  });

  test("L3: the round of an AppendEntries is not transmitted", () => {
    const received = appendEntriesRequestFromWire(
      overTheWire(appendEntriesRequestToWire({ ...request, round: 9 }, "c")),
    );
    expect(received.round).toBe(0);
  });

  test("I2: an invalid configuration is refused", () => {
    const one = { id: 1, address: "", voter: true };
    expect(configurationRefusal([one])).toBe("accepted");
    expect(configurationRefusal([])).toMatch(/no voters/);
    expect(configurationRefusal([{ ...one, voter: false }])).toMatch(/no voters/);
    expect(configurationRefusal([one, one])).toMatch(/not ascending/);
    expect(configurationRefusal([one, { ...one, id: 0 }])).toMatch(/not ascending/);
    expect(configurationRefusal([{ ...one, id: -1 }])).toMatch(/member id is -1/);
    expect(configurationRefusal([{ ...one, address: "a b:1" }])).toMatch(/member 1 has an invalid address/);
    expect(configurationRefusal([{ ...one, address: "a".repeat(301) }])).toMatch(/invalid address/);
  });

  test("TimeoutNow and its reply are decoded exactly", () => {
    const request = { kind: "timeoutNow", term: 3, leaderId: 0 } as const;
    expect(timeoutNowRequestFromWire({ ...request, clusterId: "c", isRequested: false })).toEqual(request);
    const reply = { kind: "timeoutNowReply", term: 4, success: true } as const;
    expect(timeoutNowReplyFromWire(reply)).toEqual(reply);
    expect(() =>
      timeoutNowRequestFromWire({ term: -3, leaderId: 0, clusterId: "", isRequested: false }),
    ).toThrow(/term is -3/);
  });

  test("L1: a reply with an error contains no read index", () => {
    expect(
      readIndexReplyFromWire({ index: 9, indexTerm: 0, appliedIndex: 0, error: "", code: "OK" }).readIndex,
    ).toBe(9);
    expect(
      readIndexReplyFromWire({ index: 9, indexTerm: 0, appliedIndex: 0, error: "no", code: "NOT_LEADER" })
        .readIndex,
    ).toBeNull();
  });

  test("a RequestVote is decoded exactly", () => {
    const vote = {
      kind: "requestVote",
      term: 3,
      candidateId: 0,
      lastLogIndex: 9,
      lastLogTerm: 2,
      preVote: true,
    } as const;
    expect(requestVoteFromWire({ ...vote, clusterId: "c", history: null, ranks: [] })).toEqual(vote);
  });

  test("R10, P6: an AppendEntries reply contains the conflict hint and whether the disk is full", () => {
    for (const conflict of [{ index: 4, term: 0 }, { index: 2, term: 1 }, null]) {
      for (const diskFull of [false, true]) {
        const reply = { kind: "appendEntriesReply", term: 4, success: false, conflict, diskFull } as const;
        expect(appendEntriesReplyFromWire(replyOverTheWire(appendEntriesReplyToWire(reply)))).toEqual(reply);
      }
    }
  });

  test("an entry with only the original fields is a put", () => {
    const entry = { term: 1, key: Buffer.from("k"), value: Buffer.from("v") };
    const decoded = appendEntriesRequestFromWire(overTheWire({ ...plainArgs, entries: [encoded(entry)] }));
    expect(decoded.entries).toEqual([put(1, 1, { key: "k", value: "v", request: null, routed: null })]);
  });

  test("I2: negative and too large numbers are refused", () => {
    expect(refusal({ term: -1 })).toMatch(/term is -1/);
    expect(refusal({ prevLogIndex: 2 ** 60 })).toMatch(/prevLogIndex/);
    expect(refusal({ leaderCommit: -7 })).toMatch(/leaderCommit/);
  });

  test("the fields of an entry may have any order", () => {
    const [put, term] = [encoded({ key: Buffer.from("k") }), encoded({ term: 9 })];
    const args = { ...plainArgs, entries: [Buffer.concat([put, term])] };
    const [received] = appendEntriesRequestFromWire(overTheWire(args)).entries;
    expect(received).toMatchObject({ index: 1, term: 9, payload: { kind: "command" } });
    const sent = appendEntriesRequestToWire(
      { ...request, entries: received === undefined ? [] : [received] },
      "c",
    );
    const [again] = encodedEntries(sent);
    expect(fieldsOf(again)).toEqual({ term: 9, key: Buffer.from("k") });
  });

  test("entries are encoded as raft.proto says", () => {
    const [noop, , routed, configuration] = encodedEntries(appendEntriesRequestToWire(request, "c"));
    expect(noop).toEqual(encoded({ term: 2, kind: "NOOP" }));
    const ids = { clientId: -5, routerId: 2 ** 48, routerCall: 9, routerPending: 4 };
    const fields = { term: 7, key: Buffer.from("k"), value: Buffer.from("v"), ...ids };
    expect(fieldsOf(routed)).toEqual(fields);
    const members = [
      { voter: true },
      { id: 2, voter: true, address: "[fd00::2]:9001" },
      { id: 7, address: "db-7.local:80" },
    ];
    expect(fieldsOf(configuration)).toEqual({ term: 7, kind: "CONFIGURATION", members });
  });

  test("I2: a batch that is empty or malformed is refused", () => {
    const write = [...encodeWrite({ key: "k", value: "v\xff" })];
    expect(batchRefusal(0x0a, write.length, ...write)).toBe("accepted");
    expect(batchRefusal()).toMatch(/empty/);
    expect(batchRefusal(0x0a, 3, 0x0a, 9, 1)).toMatch(/malformed/);
    expect(batchRefusal(0x0a, write.length + 1, ...write)).toMatch(/malformed/);
  });

  test("I2: a malformed entry is refused", () => {
    expect(entryRefusal(0x12, 1, 0x6b)).toBe("accepted");
    expect(entryRefusal(0x12, 1, 0xff)).toBe("accepted");
    for (const bytes of [[0x12], [0x12, 2, 0x6b], [0x13], [0x20, ...Array<number>(10).fill(0xff)]]) {
      expect(entryRefusal(...bytes)).toMatch(/malformed/);
    }
    expect(entryRefusal(0x20, ...Array<number>(8).fill(0xff), 1)).toMatch(/clientId must be/);
    expect(entryRefusal(0x88, 0x01, 7)).toMatch(/routerPending is 0/);
  });

  test("I2: an entry of an unknown kind is refused", () => {
    expect(entryRefusal(0x80, 0x01, 99)).toMatch(/entry kind 99 is not known to this version/);
  });
});
