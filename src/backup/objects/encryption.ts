/**
 * Encryption of an object as an age file (https://age-encryption.org/v1): a header, a nonce, and chunks of 64 KiB that
 * ChaCha20-Poly1305 protects. The library age-encryption handles keys and the header. The chunks go through WebCrypto, which is
 * several times faster than the library's JavaScript, and runs on other threads.
 */
import { hash, hkdfSync } from "node:crypto";
import { readFile, stat } from "node:fs/promises";
import type { Recipient } from "age-encryption";
import { describeError, RaftKvError } from "../../base/errors.ts";
import { decodeTextFile } from "../../base/text-encoding.ts";
import { ChunkReader } from "./chunk-reader.ts";

const AGE_FILE_MAGIC = "age-encryption.org/v1\n";
/**
 * The name of an extra stanza in the `age` header. The stanza lists the fingerprints of the keys that can decrypt the
 * object, so that a reader can tell a damaged header from a wrong key. Other programs ignore the stanza.
 */
const KEY_FINGERPRINTS_STANZA_NAME = "raftkv-keys";
const MAX_HEADER_BYTES = 64 * 1024;
const MAX_KEY_FILE_BYTES = 64 * 1024;
const MAX_KEYS_PER_KEY_FILE = 20;
const NONCE_BYTES = 16;
const CHUNK_BYTES = 64 * 1024;
const AUTH_TAG_BYTES = 16;
const MAX_CONCURRENT_CHUNKS = 16;
const CIPHER = "ChaCha20-Poly1305";

/** Thrown if an object is encrypted and the matching decryption key was not provided. */
export class MissingArchiveKeyError extends RaftKvError {
  constructor(message: string) {
    super("failedPrecondition", message);
  }
}

/**
 * The encryption keys from one `age` key file. An object is encrypted to all of the keys, and any one can decrypt it.
 * The keys are in private fields so that they cannot end up in a log.
 */
export class ArchiveKeyring {
  readonly file: string;
  /** Maps each secret key to its public key. */
  #publicKeysBySecretKey: ReadonlyMap<string, string>;
  #recipientPublicKeys: readonly string[];

  private constructor(file: string, identities: ReadonlyMap<string, string>, recipients: readonly string[]) {
    this.file = file;
    this.#publicKeysBySecretKey = identities;
    this.#recipientPublicKeys = recipients;
  }

  /** Reads a key file as age-keygen writes it. Rejects with RaftKvError, whose message never includes the file's content. */
  static async read(file: string): Promise<ArchiveKeyring> {
    if (/AGE-SECRET-KEY-/i.test(file) && /[a-z\d]{58}/i.test(file)) {
      throw new RaftKvError("invalidArgument", "give the name of a file with the key, not the key itself");
    }
    const bytes = await readEncryptionKeyFile(file);
    return ArchiveKeyring.parse(file, decodeTextFile(bytes));
  }

  static async parse(file: string, text: string): Promise<ArchiveKeyring> {
    const refusal = (why: string): RaftKvError =>
      new RaftKvError("invalidArgument", `the key file ${file} ${why}`);
    if (text.startsWith(AGE_FILE_MAGIC) || text.includes("BEGIN AGE ENCRYPTED FILE")) {
      throw refusal('is itself encrypted: decrypt it with "age -d"');
    }
    const { Encrypter, identityToRecipient } = await import("age-encryption");
    const [identities, recipients] = [new Map<string, string>(), new Set<string>()];
    for (const [at, line] of text.split(/\r\n?|\n/).entries()) {
      // Ignore "Public key: …" lines. age-keygen prints such a line to the terminal, and users paste it along with the
      // secret key.
      const key = line.replaceAll(/#.*|^\s*public key:.*|[\s"'\u200B]|\p{Cc}/giu, "");
      if (key === "") continue;
      try {
        const isSecret = /^AGE-SECRET-KEY-/i.test(key);
        const recipient = isSecret ? await identityToRecipient(key.toUpperCase()) : key;
        new Encrypter().addRecipient(recipient);
        recipients.add(recipient);
        if (isSecret) identities.set(key.toUpperCase(), recipient);
      } catch {
        // Drop the library's error, because it would reveal the key.
        throw refusal(`has no valid age key in line ${at + 1}: "age-keygen -o FILE" creates a key file`);
      }
    }
    if (identities.size === 0) throw refusal("has no secret key, which begins with AGE-SECRET-KEY-");
    if (recipients.size > MAX_KEYS_PER_KEY_FILE) throw refusal(`has more than ${MAX_KEYS_PER_KEY_FILE} keys`);
    return new ArchiveKeyring(file, identities, [...recipients]);
  }

  /**
   * Rereads the key file, and resolves to the keys as text, one per line. If the file is a pipe or is gone, the keys
   * already in memory are used. Rejects like `read`.
   */
  async reloadAndSerialize(): Promise<string> {
    if ((await stat(this.file).catch(() => null))?.isFile() === true) {
      const present = await ArchiveKeyring.read(this.file);
      [this.#publicKeysBySecretKey, this.#recipientPublicKeys] = [
        present.#publicKeysBySecretKey,
        present.#recipientPublicKeys,
      ];
    }
    return [...this.#publicKeysBySecretKey.keys(), ...this.#recipientPublicKeys].join("\n");
  }

  /** Begins a file in the `age` encryption format. Returns the file's first bytes (header and nonce) and its file key. */
  async newHeader(): Promise<{ readonly start: Uint8Array; readonly fileKey: Uint8Array }> {
    const { Encrypter, Stanza } = await import("age-encryption");
    const parser = new Encrypter();
    for (const recipient of this.#recipientPublicKeys) parser.addRecipient(recipient);
    // The library parses public keys only into this private field.
    const recipients: readonly Recipient[] = parser["recipients"];
    const fingerprints = this.#recipientPublicKeys.map(publicKeyFingerprint);
    const encrypter = new Encrypter();
    let fileKey: Uint8Array = new Uint8Array();
    // One recipient writes all stanzas, and captures the file key, which the library exposes in no other way. The library
    // refuses separate recipients if only some are post-quantum. It counts the fingerprints as such, and a key file has
    // both kinds while it is rotated from one to the other.
    encrypter.addRecipient({
      wrapFileKey: async (key) => {
        fileKey = key;
        const wrapped = await Promise.all(recipients.map(async (recipient) => recipient.wrapFileKey(key)));
        return [
          ...wrapped.flat(),
          new Stanza([KEY_FINGERPRINTS_STANZA_NAME, ...fingerprints], new Uint8Array()),
        ];
      },
    });
    const emptyFile = await encrypter.encrypt(new Uint8Array());
    return { start: emptyFile.subarray(0, -AUTH_TAG_BYTES), fileKey };
  }

  /** Returns whether an encrypted object's header lists exactly the fingerprints of this keyring's public keys. */
  matchesFingerprintsInHeader(header: string): boolean {
    const named = new RegExp(`\n-> ${KEY_FINGERPRINTS_STANZA_NAME} (.*)`).exec(header)?.[1]?.split(" ") ?? [];
    return named.toSorted().join() === this.#recipientPublicKeys.map(publicKeyFingerprint).toSorted().join();
  }

  /**
   * Decrypts the file key in an age header. Resolves to "otherKey" if the file was encrypted for other keys, and to
   * "altered" if the header is damaged.
   */
  async decryptFileKey(header: Uint8Array): Promise<Uint8Array | "otherKey" | "altered"> {
    const decrypter = new (await import("age-encryption")).Decrypter();
    let isUnmatched = false;
    for (const identity of this.#publicKeysBySecretKey.keys()) decrypter.addIdentity(identity);
    // This dummy identity is tried last, so it runs only if no real key fits. It looks for the fingerprints of the real
    // keys in the header. If it finds one, that key should have worked, so the header was altered.
    decrypter.addIdentity({
      unwrapFileKey: (stanzas) => {
        const named = stanzas.find(({ args }) => args[0] === KEY_FINGERPRINTS_STANZA_NAME)?.args ?? [];
        isUnmatched = ![...this.#publicKeysBySecretKey.values()].some((recipient) =>
          named.includes(publicKeyFingerprint(recipient)),
        );
        return null;
      },
    });
    return decrypter.decryptHeader(header).catch(() => (isUnmatched ? "otherKey" : "altered"));
  }
}

function publicKeyFingerprint(recipient: string): string {
  return hash("sha256", recipient).slice(0, 16);
}

async function readEncryptionKeyFile(file: string): Promise<Buffer> {
  try {
    if ((await stat(file)).size <= MAX_KEY_FILE_BYTES) return await readFile(file);
  } catch (cause) {
    throw new RaftKvError("io", `cannot read the key file ${file}: ${describeError(cause)}`, { cause });
  }
  throw new RaftKvError("invalidArgument", `${file} is too large for a key file`);
}

export async function isEncrypted(reader: ChunkReader): Promise<boolean> {
  return (await reader.peek(AGE_FILE_MAGIC.length)).toString("latin1") === AGE_FILE_MAGIC;
}

/**
 * Resolves to true if the object is encrypted with another key than `key`, or is unencrypted although `key` is given.
 * Rejects with MissingArchiveKeyError if the object is encrypted and `key` is null.
 */
export async function objectEncryptionDiffersFrom(
  key: ArchiveKeyring | null,
  reader: ChunkReader,
  path: string,
): Promise<boolean> {
  if (!(await isEncrypted(reader))) return key !== null;
  if (key === null) throw missingEncryptionKeyError(path);
  return !key.matchesFingerprintsInHeader((await reader.peek(MAX_HEADER_BYTES)).toString("latin1"));
}

function missingEncryptionKeyError(path: string): MissingArchiveKeyError {
  return new MissingArchiveKeyError(`${path} is encrypted: give its key with --archive-key FILE`);
}

export async function* encryptStream(
  key: ArchiveKeyring,
  content: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  await using reader = new ChunkReader(content);
  const { start, fileKey } = await key.newHeader();
  yield start;
  yield* encryptOrDecryptPayload("encrypt", fileKey, start.subarray(-NONCE_BYTES), reader, (cause) => {
    throw cause;
  });
}

/** Yields the plaintext of a file in the `age` encryption format. `path` is for error messages. */
export async function* decryptStream(
  key: ArchiveKeyring | null,
  reader: ChunkReader,
  path: string,
): AsyncGenerator<Uint8Array> {
  if (key === null) throw missingEncryptionKeyError(path);
  const refuse = (): never => {
    throw new RaftKvError("corruption", `${path} is truncated or altered: it cannot be decrypted`);
  };
  const lastLine = /\n--- .*\n/.exec((await reader.peek(MAX_HEADER_BYTES)).toString("latin1")) ?? refuse();
  const fileKey = await key.decryptFileKey(await reader.read(lastLine.index + lastLine[0].length));
  if (fileKey === "altered") return refuse();
  if (fileKey === "otherKey") {
    const message = `the key in ${key.file} does not open ${path}: it was encrypted with another key`;
    throw new MissingArchiveKeyError(message);
  }
  yield* encryptOrDecryptPayload("decrypt", fileKey, await reader.read(NONCE_BYTES), reader, refuse);
}

/**
 * Encrypts or decrypts the rest of `reader` in chunks. A chunk's nonce consists of its sequence number and a byte that
 * says whether it is the last chunk.
 */
async function* encryptOrDecryptPayload(
  operation: "encrypt" | "decrypt",
  fileKey: Uint8Array,
  nonce: Uint8Array,
  reader: ChunkReader,
  fail: (cause: unknown) => never,
): AsyncGenerator<Uint8Array> {
  const secret = hkdfSync("sha256", fileKey, nonce, "payload", 32);
  // The cast is needed because WebCrypto's type definitions lack the format "raw-secret".
  const key = await crypto.subtle.importKey("raw-secret" as "raw", secret, CIPHER, false, [operation]);
  const chunkBytes = operation === "encrypt" ? CHUNK_BYTES : CHUNK_BYTES + AUTH_TAG_BYTES;
  for (let count = 0, isLast = false; !isLast;) {
    const inputs: { readonly iv: Buffer<ArrayBuffer>; readonly chunk: Buffer }[] = [];
    for (; !isLast && inputs.length < MAX_CONCURRENT_CHUNKS; count += 1) {
      const chunk = await reader.read(chunkBytes);
      isLast = await reader.isAtEnd();
      const iv = Buffer.alloc(12);
      iv.writeUIntBE(count, 5, 6);
      iv[11] = isLast ? 1 : 0;
      inputs.push({ iv, chunk });
    }
    const outputs = inputs.map(({ iv, chunk }) =>
      crypto.subtle[operation]({ name: CIPHER, iv }, key, chunk as Buffer<ArrayBuffer>),
    );
    yield Buffer.concat((await Promise.all(outputs).catch(fail)).map((output) => new Uint8Array(output)));
  }
}
