import { describe, expect, test } from "bun:test";
import type protobuf from "protobufjs";
import { schema } from "../../../src/net/wire/definition.ts";
import { MessageCodec, RAFT_PROTO_CODEC_OPTIONS } from "../../../src/net/wire/message-codec.ts";
import { FAST_CODECS } from "../../../src/net/wire/fast-codecs.ts";
import type { RepeatedFieldWriter } from "../../../src/net/wire/wire.ts";

const BY_SCHEMA = { ...RAFT_PROTO_CODEC_OPTIONS, shortcuts: {} };

const list: RepeatedFieldWriter = (out, number) => {
  for (const bytes of [0, 3, 2000]) out.writeField(number, Buffer.alloc(bytes, 8));
};

/** Returns values for a field. The first one is not its default. */
function valuesOf(field: protobuf.Field): readonly unknown[] {
  if (field.name === "withheld") return [[{ at: 1, error: "no" }]];
  if (field.repeated) return [list, [Buffer.from("x")]];
  if (field.type === "int64") return [1000 + field.id, 0, -1, 2 ** 53 - 1];
  if (field.type === "bool") return [true, false];
  if (field.type === "string") return ["cluster", "clusteR", "clusters", "clu", "é", ""];
  if (field.type === "bytes") return [Buffer.from("x")];
  return field.type === "Code" ? ["NOT_LEADER", "OK"] : [{ term: 7 }];
}

function isUsual({ type, name }: protobuf.Field): boolean {
  return ["int64", "bool"].includes(type) || ["clusterId", "entries", "commands"].includes(name);
}

function outcomeOf(codec: MessageCodec, bytes: Buffer): object {
  try {
    return codec.decode(bytes);
  } catch (error) {
    return { error: String(error) };
  }
}

describe.each(Object.keys(FAST_CODECS))("%s", (name) => {
  const type = schema.lookupType(name);
  const quick = MessageCodec.of(type);
  const general = MessageCodec.of(type, BY_SCHEMA);
  const usual = Object.fromEntries(
    type.fieldsArray.filter(isUsual).map((field) => [field.name, valuesOf(field)[0]]),
  );
  const single = type.fieldsArray.flatMap((field) =>
    valuesOf(field).map((value) => ({ [field.name]: value })),
  );
  const messages = [{}, { entries: list }, { commands: list }, usual].flatMap((base) =>
    single.map((field) => Object.assign({}, base, field)),
  );

  test("is encoded and decoded as its schema says, whichever fields it has", () => {
    const encoded = messages.map((message) => general.encode(message));
    expect(messages.map((message) => quick.encode(message))).toEqual(encoded);
    // The codec knows the id that it has sent last.
    quick.encode(usual);
    for (const bytes of encoded) expect(quick.decode(bytes)).toEqual(general.decode(bytes));
  });

  test("has the outcome of its schema when it is cut or damaged", () => {
    const bytes = general.encode({ ...usual, entries: [Buffer.from("x")], commands: [Buffer.from("x")] });
    for (let at = 0; at < bytes.length; at++) {
      const damaged = [0, 1, 2, 4, 8, 16, 32, 64, 128].map((bit) =>
        Buffer.from(bytes.with(at, bytes.readUInt8(at) ^ bit)),
      );
      for (const each of [bytes.subarray(0, at), ...damaged])
        expect(outcomeOf(quick, each)).toEqual(outcomeOf(general, each));
    }
  });

  test("is refused if it has too many fields", () => {
    const field = general.encode({ term: 1, checkedIndex: 1, accepted: 1, askerId: 1, index: 1 });
    const flood = Buffer.concat(Array.from({ length: 10_001 }, () => field));
    expect(() => quick.decode(flood)).toThrow("more than 10000 fields");
  });
});
