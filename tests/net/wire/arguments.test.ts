import { describe, expect, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import {
  checkPut,
  checkPutManyAndCountBytes,
  MAX_PUT_MANY_WRITES,
  parseKey,
  parsePut,
  parsePutMany,
} from "../../../src/net/wire/arguments.ts";
import { encodeWtf8 } from "../../../src/base/text.ts";
import type { KeyValue, PutManyArgs } from "../../../src/net/wire/wire.ts";
import { encodeWrite } from "../../../src/engine/kv/commands/write-codec.ts";
import { validateRequestId } from "../../../src/engine/kv/commands/write-ids.ts";

const limits = { maxKeyBytes: 8, maxValueBytes: 16 };

const IDS = { clientId: 0, requestId: 0, routerId: 0, routerCall: 0, routerPending: 0 };

const AWKWARD = ["\0", "\n", '"', "__proto__", "\ud800", "\ufeff", "🙂"];

function putOf(fields: Partial<KeyValue>): KeyValue {
  const answer = { found: false, error: "", code: "OK" } as const;
  return { key: Buffer.from("k"), value: Buffer.from("v"), ...IDS, ...answer, ...fields };
}

function batchOf(writes: readonly Buffer[], fields: Partial<PutManyArgs> = {}): PutManyArgs {
  return { writes, ...IDS, ...fields };
}

function byteStringOf(text: string): string {
  return encodeWtf8(text).toString("latin1");
}

/** Returns the message of an "invalidArgument". */
function refusal(run: () => unknown): string {
  try {
    run();
  } catch (error) {
    if (error instanceof RaftKvError && error.code === "invalidArgument") return error.message;
    throw error;
  }
  return "accepted";
}

describe("a Put", () => {
  test("I2: with an empty key, or a key or value over its limit, is refused", () => {
    expect(refusal(() => parseKey(Buffer.alloc(0), limits))).toBe("the key is empty");
    expect(refusal(() => parseKey(encodeWtf8("ééééé"), limits))).toBe(
      "the key has 10 bytes; the maximum is 8",
    );
    expect(refusal(() => parsePut(putOf({ value: Buffer.alloc(17, "v") }), limits))).toBe(
      "the value has 17 bytes; the maximum is 16",
    );
    expect(parseKey(encodeWtf8("éééé"), limits)).toBe(byteStringOf("éééé"));
    expect(parsePut(putOf({ value: Buffer.alloc(0) }), limits).value).toBe("");
  });

  test("I2: with invalid UTF-8 is refused", () => {
    expect(refusal(() => parseKey(Buffer.from([0xff]), limits))).toBe("the key is not valid UTF-8");
    const put = putOf({ value: Buffer.from([0x80]) });
    expect(refusal(() => parsePut(put, limits))).toBe("the value is not valid UTF-8");
  });

  test.each(["clientId", "requestId", "routerId", "routerCall", "routerPending"])(
    "I2: with a %s above 2^53 is refused",
    (name) => {
      expect(refusal(() => parsePut(putOf({ [name]: 2 ** 53 }), limits))).toContain(name);
    },
  );

  test("I2: is checked by a frontend, except for what the leader checks", () => {
    expect(refusal(() => checkPut(putOf({ key: Buffer.from([0xff]) }), limits))).toBe(
      "the key is not valid UTF-8",
    );
    expect(refusal(() => checkPut(putOf({ value: Buffer.alloc(17, "v") }), limits))).toBe(
      "the value has 17 bytes; the maximum is 16",
    );
    expect(refusal(() => checkPut(putOf({ requestId: 2 ** 53 }), limits))).toContain("requestId");
    const value = Buffer.from([0x80]);
    expect(refusal(() => checkPut(putOf({ value, routerCall: 2 ** 53 }), limits))).toBe("accepted");
  });

  test("I1: keeps awkward keys and values exactly", () => {
    for (const text of AWKWARD) {
      const put = putOf({ key: encodeWtf8(text), value: encodeWtf8(text) });
      expect(parsePut(put, { maxKeyBytes: 9, maxValueBytes: 9 })).toMatchObject({
        key: byteStringOf(text),
        value: byteStringOf(text),
      });
    }
  });

  test("C1: has no request id if clientId and requestId are both 0", () => {
    expect(validateRequestId({ clientId: 0, requestId: 0 })).toBeNull();
    expect(validateRequestId({ clientId: 0, requestId: 7 })).toEqual({ clientId: 0, requestId: 7 });
    expect(validateRequestId({ clientId: -5, requestId: 0 })).toEqual({ clientId: -5, requestId: 0 });
  });

  test("C1: came from a frontend if it has a routerId", () => {
    expect(parsePut(putOf({ routerId: 0, routerCall: 3 }), limits).routed).toBeNull();
    const routed = putOf({ routerId: 9, routerCall: 3, routerPending: 2 });
    expect(parsePut(routed, limits).routed).toEqual({ routerId: 9, routerCall: 3, pending: 2 });
  });

  test("I2: must have a routerPending from 1 to routerCall", () => {
    for (const routerPending of [4, 0, -1]) {
      const put = putOf({ routerId: 9, routerCall: 3, routerPending });
      expect(refusal(() => parsePut(put, limits))).toContain(`routerPending is ${routerPending}`);
    }
  });
});

function write(key: string, value: string): Buffer {
  return encodeWrite({ key: encodeWtf8(key), value: encodeWtf8(value) });
}

/** Returns the errors of a frontend and of a server. */
function refusals(writes: readonly Buffer[], textLimits = limits): readonly string[] {
  return [
    refusal(() => checkPutManyAndCountBytes(batchOf(writes), textLimits)),
    refusal(() => parsePutMany(batchOf(writes), textLimits)),
  ];
}

describe("a PutMany", () => {
  test("I2: without writes, or with too many writes or bytes, is refused by frontends and servers", () => {
    for (const message of refusals([])) expect(message).toBe("the batch is empty");
    const many = Array.from({ length: MAX_PUT_MANY_WRITES + 1 }, (_, n) => write(`${n}`, ""));
    for (const message of refusals(many)) expect(message).toBe("the batch has more than 4096 writes");
    expect(refusals(many.slice(1))).toEqual(["accepted", "accepted"]);
    const large = { maxKeyBytes: 4096, maxValueBytes: 1 << 20 };
    const largest = write("k".repeat(4096), "v".repeat(1 << 20));
    expect(refusals([largest], large)).toEqual(["accepted", "accepted"]);
    for (const message of refusals([largest, write("key", "value")], large)) {
      expect(message).toBe("the batch has 1052691 bytes; the maximum is 1052688");
    }
  });

  test("I2: with an invalid write is refused, and the error says which write it is", () => {
    const invalid: readonly (readonly [Buffer, string])[] = [
      [write("", "v"), "the key is empty"],
      [write("ééééé", "v"), "the key has 10 bytes; the maximum is 8"],
      [write("k", "v".repeat(17)), "the value has 17 bytes; the maximum is 16"],
      [encodeWrite({ key: Buffer.from("k"), value: Buffer.from([0x80]) }), "the value is not valid UTF-8"],
      [Buffer.from([0x0a, 9]), "a message is malformed"],
    ];
    for (const [bytes, what] of invalid) {
      const batch = batchOf([write("a", ""), write("b", ""), bytes, bytes]);
      const message = refusal(() => parsePutMany(batch, limits));
      expect(message).toStartWith(`write 3 of the batch: ${what}`);
    }
  });

  test("I1, C1: keeps its writes exactly and in their order, and its ids", () => {
    const writes = [...AWKWARD, "k", "k"].map((text, n) => {
      return { key: byteStringOf(text), value: byteStringOf(`${text}${n}`) };
    });
    const ids = { clientId: 1, requestId: 2, routerId: 3, routerCall: 4, routerPending: 4 };
    expect(
      parsePutMany(batchOf(writes.map(encodeWrite), ids), { maxKeyBytes: 9, maxValueBytes: 10 }),
    ).toEqual({
      kind: "putMany",
      writes,
      request: { clientId: 1, requestId: 2 },
      routed: { routerId: 3, routerCall: 4, pending: 4 },
    });
  });
});
