import { describe, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import {
  Decrypter,
  Encrypter,
  generateHybridIdentity,
  generateX25519Identity,
  identityToRecipient,
} from "age-encryption";
import { ChunkReader } from "../../../src/backup/objects/chunk-reader.ts";
import { ArchiveKeyring, decryptStream, encryptStream } from "../../../src/backup/objects/encryption.ts";
import { EnvelopeStore } from "../../../src/backup/objects/envelope.ts";
import { contentToBuffer } from "../../../src/backup/objects/object-store.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { FaultyObjectStore } from "../../../src/sim/backup/faulty-store.ts";
import { chunksOf } from "./store-contract.ts";

const MIB = 1024 * 1024;
const [SECRET, OTHER_SECRET] = [await generateX25519Identity(), await generateX25519Identity()];
const PUBLIC = await identityToRecipient(SECRET);
const KEY_FILE = `# created: 2026-01-01T00:00:00Z\n# public key: ${PUBLIC}\n${SECRET}\n`;
const KEY = await ArchiveKeyring.parse("key.txt", KEY_FILE);

async function stored(key: ArchiveKeyring | null, content: Uint8Array, name = "a/b"): Promise<Buffer> {
  const store = new FaultyObjectStore();
  await new EnvelopeStore(store, key).put(name, chunksOf(content, 300_000));
  return contentToBuffer(store.get(name));
}

async function opened(key: ArchiveKeyring | null, bytes: Uint8Array): Promise<Buffer> {
  const store = new FaultyObjectStore(bytes.length);
  await store.put("a/b", bytes);
  return contentToBuffer(new EnvelopeStore(store, key).get("a/b"));
}

describe.each([
  ["without a key", null],
  ["with a key", KEY],
])("%s", (_, key) => {
  test.each([0, 1, MIB, 2 * MIB + 1])("%d bytes come back", async (size) => {
    const content = randomBytes(size);
    expect((await opened(key, await stored(key, content))).equals(content)).toBe(true);
  });

  test("a cut, a flipped bit or an added byte anywhere is refused by name", async () => {
    const bytes = await stored(key, Buffer.from("some content"));
    for (let at = 0; at < bytes.length; at += key === null ? 1 : 7) {
      const flipped = bytes.with(at, bytes.readUInt8(at) ^ (1 << (at % 8)));
      for (const damaged of [bytes.subarray(0, at), flipped])
        await expect(opened(key, damaged)).rejects.toMatchObject({
          code: "corruption",
          message: expect.stringContaining("fake/a/b"),
        });
    }
    await expect(opened(key, Buffer.concat([bytes, Buffer.of(0)]))).rejects.toMatchObject({
      code: "corruption",
    });
  });

  test("an object under another name is refused", async () => {
    const message = "fake/a/b was renamed or swapped: it was written as a/c";
    await expect(opened(key, await stored(key, Buffer.of(1), "a/c"))).rejects.toMatchObject({
      code: "corruption",
      message,
    });
  });

  test("a failure of the store is no damage", async () => {
    const store = new FaultyObjectStore(1);
    const envelopes = new EnvelopeStore(store, key);
    await envelopes.put("a", randomBytes(200_000));
    store.failureRate = 0.8;
    const codes = new Set<string>();
    for (let n = 0; n < 20; n += 1)
      await contentToBuffer(envelopes.get("a")).catch(({ code }) => codes.add(code));
    expect([...codes]).toEqual(["unavailable"]);
  });
});

test("blocks that have changed places are refused", async () => {
  const bytes = await stored(null, randomBytes(2 * MIB));
  const head = 8 + bytes.readUInt32LE(4);
  const block = 48 + bytes.readUInt32LE(head + 8);
  const [first, second] = [
    bytes.subarray(head, head + block),
    bytes.subarray(head + block, head + 2 * block),
  ];
  const swapped = Buffer.concat([bytes.subarray(0, head), second, first, bytes.subarray(head + 2 * block)]);
  await expect(opened(null, swapped)).rejects.toThrow("a checksum differs");
});

test("an object is compressed, and zstd opens it", async () => {
  const content = Buffer.alloc(3 * MIB, "text");
  const bytes = await stored(null, content);
  expect(bytes.length).toBeLessThan(2000);
  expect(Bun.zstdDecompressSync(bytes).equals(content)).toBe(true);
});

test.each([0, 65_535, 65_536, 65_537, MIB, MIB + 1])(
  "the age library agrees on a file of %d bytes",
  async (size) => {
    const content = randomBytes(size);
    const [encrypter, decrypter] = [new Encrypter(), new Decrypter()];
    encrypter.addRecipient(PUBLIC);
    decrypter.addIdentity(SECRET);
    const written = await contentToBuffer(encryptStream(KEY, chunksOf(content, 50_000)));
    expect(content.equals(await decrypter.decrypt(written))).toBe(true);
    const read = await contentToBuffer(
      decryptStream(KEY, new ChunkReader(await encrypter.encrypt(content)), "file"),
    );
    expect(read.equals(content)).toBe(true);
  },
);

test("a missing key and a wrong key are named, and a file with an old and a new key opens everything", async () => {
  const bytes = await stored(KEY, Buffer.from("content"));
  await expect(opened(null, bytes)).rejects.toThrow(
    "fake/a/b is encrypted: give its key with --archive-key FILE",
  );
  const wrong = await ArchiveKeyring.parse("other.txt", OTHER_SECRET);
  await expect(opened(wrong, bytes)).rejects.toThrow("the key in other.txt does not open fake/a/b");
  const both = await ArchiveKeyring.parse("both.txt", `${OTHER_SECRET}\n${SECRET}`);
  for (const each of [
    bytes,
    await stored(wrong, Buffer.from("content")),
    await stored(null, Buffer.from("content")),
  ]) {
    expect((await opened(both, each)).toString()).toBe("content");
  }
});

test("a key file can be rotated from an X25519 key to a post-quantum key", async () => {
  const postQuantum = await generateHybridIdentity();
  const both = await ArchiveKeyring.parse("both.txt", `${SECRET}\n${postQuantum}`);
  const bytes = await stored(both, Buffer.from("content"));
  for (const key of [KEY, await ArchiveKeyring.parse("new.txt", postQuantum)])
    expect((await opened(key, bytes)).toString()).toBe("content");
});

test.each([
  ["CRLF and a byte order mark", Buffer.from(`\uFEFF${KEY_FILE.replaceAll("\n", "\r\n")}`)],
  ["UTF-16", Buffer.from(`\uFEFF${KEY_FILE}`, "utf16le")],
  ["what the terminal showed", Buffer.from(`Public key: ${PUBLIC}\n\n  ${SECRET}\u00A0 # backup`)],
  ["quotes and lower case", Buffer.from(`"${SECRET.toLowerCase()}"`)],
])("a key file with %s is read", async (_, bytes) => {
  await using directory = await temporaryDirectory();
  await Bun.write(`${directory.path}/key`, bytes);
  const key = await ArchiveKeyring.read(`${directory.path}/key`);
  expect((await opened(key, await stored(KEY, Buffer.from("content")))).toString()).toBe("content");
});

test("a wrong key file is refused, and no error or printed value shows a key", async () => {
  const refusals = [
    [() => ArchiveKeyring.parse("k", ""), "has no secret key"],
    [() => ArchiveKeyring.parse("k", PUBLIC), "has no secret key"],
    [() => ArchiveKeyring.parse("k", `#\n${SECRET.slice(0, -1)}`), "no valid age key in line 2"],
    [() => ArchiveKeyring.parse("k", "-----BEGIN AGE ENCRYPTED FILE-----"), "is itself encrypted"],
    [() => ArchiveKeyring.read(SECRET), "not the key itself"],
    [() => ArchiveKeyring.read("/no/such/key"), "cannot read the key file /no/such/key"],
  ] as const;
  for (const [read, reason] of refusals) {
    const printed = await read().catch(({ message, cause }) => `${message} ${cause}`);
    expect(printed).toContain(reason);
    expect(printed).not.toContain(SECRET.slice(20, 40));
  }
  expect(Bun.inspect(KEY) + JSON.stringify(KEY)).not.toContain(SECRET.slice(20, 40));
});
