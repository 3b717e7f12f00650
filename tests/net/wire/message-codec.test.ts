import { expect, test } from "bun:test";
import protobuf from "protobufjs";
import { MessageCodec } from "../../../src/net/wire/message-codec.ts";

const { root } = protobuf.parse(
  `syntax = "proto3";
  enum Color { RED = 0; BLUE = 3; }
  message Part { string name = 1; int64 size = 2; }
  message Everything {
    int64 number = 1;
    bool flag = 2;
    Color color = 3;
    string text = 4;
    bytes data = 5;
    Part part = 6;
    repeated Part parts = 7;
    repeated bytes chunks = 16;
    optional int64 maybe = 300;
  }`,
  { keepCase: true },
);
const library = root.lookupType("Everything");
const codec = MessageCodec.of(library);

const NOTHING = {
  number: 0,
  flag: false,
  color: "RED",
  text: "",
  data: Buffer.alloc(0),
  part: null,
  parts: [],
  chunks: [],
};

const MESSAGES = [
  {},
  { flag: true, color: "BLUE", text: "é😀", data: Buffer.from([0, 255]), maybe: 0 },
  {
    part: { name: "a", size: 7 },
    parts: [
      { name: "b", size: 0 },
      { name: "", size: 1 },
    ],
    maybe: -1,
  },
  { chunks: [Buffer.alloc(0), Buffer.from("x".repeat(300)), Buffer.from("y")] },
  { data: Buffer.alloc(1_000_000, 7), text: "z".repeat(200) },
  ...[1, 127, 128, 2 ** 31, 2 ** 32 + 1, 2 ** 49, 2 ** 53 - 1].flatMap((number) => [
    { number },
    { number: -number },
  ]),
];

test("messages are decoded exactly, also by the library, and those of the library as well", () => {
  for (const message of MESSAGES) {
    const bytes = codec.encode(message);
    expect(codec.decode(bytes)).toEqual({ ...NOTHING, ...message });
    const options = { longs: Number, enums: String, defaults: true };
    expect(library.toObject(library.decode(bytes), options)).toEqual({ ...NOTHING, ...message });
    const others = Buffer.from(library.encode(library.fromObject(message)).finish());
    expect(codec.decode(others)).toEqual({ ...NOTHING, ...message });
  }
});

test("unknown fields, and fields of another type than expected, are skipped", () => {
  const unknown = [
    [0x40, 0xff, 0x01], // an integer
    [0x41, 1, 2, 3, 4, 5, 6, 7, 8], // 64 bits
    [0x45, 1, 2, 3, 4], // 32 bits
    [0x42, 2, 9, 9], // bytes
    [0x43, 0x08, 1, 0x44], // a group
    [0x0a, 1, 7], // `number` as bytes
  ];
  const bytes = Buffer.from([...unknown.flat(), 0x10, 1, ...unknown.flat()]);
  expect(codec.decode(bytes)).toEqual({ ...NOTHING, flag: true });
});

test("an unknown value of an enum is kept", () => {
  const bytes = Buffer.from([0x18, 9]);
  expect(codec.decode(bytes)).toHaveProperty("color", 9);
  expect(codec.encode(codec.decode(bytes))).toEqual(bytes);
});

test("I2: messages that end too early, or contain impossible numbers, are refused", () => {
  const complete = codec.encode({ number: 300, part: { name: "name", size: 300 } });
  const ends = new Set([3, complete.length]);
  for (let end = 1; end <= complete.length; end++) {
    const decode = () => codec.decode(complete.subarray(0, end));
    if (ends.has(end)) decode();
    else expect(decode).toThrow();
  }
  const endless = Buffer.from([0x08, ...Array<number>(10).fill(0xff), 1]);
  expect(() => codec.decode(endless)).toThrow();
  const negativeLength = Buffer.from([0x22, ...Array<number>(9).fill(0xff), 1]);
  expect(() => codec.decode(negativeLength)).toThrow();
});

test("I3: a message with more fields than any valid one is refused before it takes time and memory", () => {
  const chunks = Array<Buffer>(10_000).fill(Buffer.alloc(0));
  const largest = codec.encode({ chunks });
  expect(codec.decode(largest)).toEqual({ ...NOTHING, chunks });
  for (const field of [
    [0x08, 1],
    [0x2a, 0],
    [0x40, 1],
  ]) {
    expect(() => codec.decode(Buffer.concat([largest, Buffer.from(field)]))).toThrow(
      "more than 10000 fields",
    );
  }
});
