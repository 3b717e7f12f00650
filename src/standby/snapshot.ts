/** Downloads a snapshot of the source into a temporary file. Only a snapshot has both the key history and the password hashes. */
import { createHash } from "node:crypto";
import type { ScratchFile } from "../backup/archive/scratch-file.ts";
import { encodeMessage } from "../base/protobuf/message-writer.ts";
import { AuthState } from "../engine/kv/auth/auth-state.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { encodeCopiedLease, encodeCopiedKeyVersion } from "../engine/kv/standby/items.ts";
import { encodeAuthStateJson } from "../engine/kv/standby/users.ts";
import { KEY_VALUE_FIELDS } from "../engine/kv/txn/etcd-fields.ts";
import { pause, type Clock } from "../base/clock.ts";
import { BoltReader } from "../etcd-files/bbolt/reader.ts";
import { readKeyVersions } from "../etcd-files/import-keys.ts";
import { importAuthState } from "../etcd-files/import-users.ts";
import { checkSchema, readEtcdLeases } from "../etcd-files/import.ts";
import { compactedRevisionIn } from "../etcd-files/items.ts";
import { readRaftkvBucket } from "../etcd-files/raftkv-bucket.ts";
import { SNAPSHOT_HASH_BYTES } from "../etcd-files/schema.ts";
import { typedRpc } from "../client/commands/typed-rpc.ts";
import type { SnapshotPurpose } from "./rpc/budget.ts";
import { requireRootPermissions, STATUS_RPC } from "./rpc/calls.ts";
import type { RevisionChanges } from "./rpc/changes.ts";
import type { StandbySyncContext } from "./claim.ts";
import type { ClusterLink } from "./rpc/link.ts";
import type { StandbySyncDependencies } from "./dependencies.ts";

const SNAPSHOT_RPC = typedRpc("etcdserverpb.Maintenance", "Snapshot");
const TIME_SLICE_MS = 20;
/**
 * Snapshot downloads are throttled, because a download at full speed uses a whole CPU core of the etcd server and
 * delays other clients.
 */
const MAX_DOWNLOAD_BYTES_PER_MS = 40_000;
const MAX_DOWNLOAD_PACING_DRIFT_MS = 2;

type SnapshotKeyVersion = ReturnType<typeof readKeyVersions> extends Iterable<infer Each> ? Each : never;

/** Resolves to how long the agent must wait before its rate limiter allows another snapshot download. */
export async function timeUntilSnapshotAllowedMs(
  { dependencies, source }: StandbySyncContext,
  use: SnapshotPurpose,
): Promise<number> {
  return dependencies.source.budget.timeUntilSnapshotAllowedMs(await expectedSnapshotBytes(source), use);
}

async function expectedSnapshotBytes(source: ClusterLink): Promise<number> {
  const { dbSize, dbSizeInUse } = await source.call(STATUS_RPC, {});
  // etcd's snapshot includes the free pages of its database, and RaftKV's does not.
  return Number(source.isRaftKv ? dbSizeInUse : dbSize);
}

/** A downloaded snapshot. Its methods fail with RaftKvError. */
export class SourceSnapshot implements AsyncDisposable {
  readonly bolt: BoltReader;
  readonly compactedRevision: Revision;
  /** The snapshot's revision. It is valid only after `items` has been read to its end. */
  revision: Revision;
  readonly #dependencies: StandbySyncDependencies;

  private constructor(bolt: BoltReader, parts: StandbySyncDependencies) {
    this.#dependencies = parts;
    checkSchema(bolt);
    this.bolt = bolt;
    this.compactedRevision = compactedRevisionIn(bolt);
    this.revision = Math.max(1, this.compactedRevision);
  }

  static async download({ dependencies, source, writer }: StandbySyncContext): Promise<SourceSnapshot> {
    const bytes = await expectedSnapshotBytes(source);
    const file = await dependencies.createScratchFile(bytes);
    try {
      await requireRootPermissions(source);
      dependencies.source.budget.chargeSnapshot(bytes);
      // Store the rate limiter's state in the standby first, so that this download counts even if the agent crashes
      // during it.
      await writer.saveNotes();
      await downloadInto(file, source, dependencies.clock).catch((error: unknown) => {
        dependencies.source.budget.refundBytesNotDownloaded(bytes, file.size);
        throw error;
      });
      return new SourceSnapshot(
        new BoltReader(`the snapshot of the source at ${source.address}`, file),
        dependencies,
      );
    } catch (error) {
      await file.close();
      throw error;
    }
  }

  /** Resolves to the snapshot's users and roles, encoded for the standby, and to a digest for detecting changes. */
  async readEncodedUsers(): Promise<{ readonly users: string; readonly usersDigest: string }> {
    const imported = importAuthState(this.bolt);
    // A snapshot from RaftKV holds the users twice: in etcd's format and in RaftKV's. Prefer RaftKV's format, because
    // etcd's cannot represent every password hash.
    const own = (await readRaftkvBucket(this.bolt))?.state.auth;
    const { revision, users, roles, isEnabled } = own?.revision === imported.revision ? own : imported;
    const revocations = own?.revocations ?? [];
    const textWith = (key: string): string =>
      encodeAuthStateJson(
        new AuthState({ revision, users, roles, revocations, tokenKey: isEnabled ? key : null }),
      );
    return {
      users: textWith(this.#dependencies.generateAuthTokenKey()),
      usersDigest: createHash("sha256").update(textWith("key")).digest("base64"),
    };
  }

  *encodedLeasesAndKeyVersions(): Generator<Buffer, void, void> {
    for (const lease of readEtcdLeases(this.bolt)) yield encodeCopiedLease(lease);
    for (const version of readKeyVersions(this.bolt)) {
      this.revision = Math.max(this.revision, version[0].modRevision);
      yield encodeKeyVersion(version);
    }
  }

  /**
   * Yields all key versions in revision order. It pauses regularly, so that the agent can keep reading its watch of the
   * source.
   */
  async *keyVersions(): AsyncGenerator<SnapshotKeyVersion, void> {
    const { clock } = this.#dependencies;
    let endMs = clock.nowMs() + TIME_SLICE_MS;
    for (const version of readKeyVersions(this.bolt)) {
      yield version;
      if (clock.nowMs() < endMs) continue;
      await pause(clock, 0);
      endMs = clock.nowMs() + TIME_SLICE_MS;
    }
  }

  /** Yields the revisions after `last`, in batches of about `maxWriteBytes`. */
  async *changesAfter(last: Revision): AsyncGenerator<readonly RevisionChanges[], void> {
    let [batch, bytes] = [[] as RevisionChanges[], 0];
    for await (const version of this.keyVersions()) {
      const revision = version[0].modRevision;
      if (revision <= last) continue;
      const item = encodeKeyVersion(version);
      if (batch.at(-1)?.revision !== revision) {
        if (bytes + item.length > this.#dependencies.maxWriteBytes) {
          yield batch;
          [batch, bytes] = [[], 0];
        }
        batch.push({ revision, encodedKeyVersions: [] });
      }
      batch.at(-1)?.encodedKeyVersions.push(item);
      bytes += item.length;
    }
    yield batch;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.bolt.file.close();
  }
}

function encodeKeyVersion([{ key, version, modRevision }, item]: SnapshotKeyVersion): Buffer {
  if (version > 0) return encodeCopiedKeyVersion(item.value);
  return encodeCopiedKeyVersion(
    encodeMessage([
      [KEY_VALUE_FIELDS.key, key],
      [KEY_VALUE_FIELDS.mod_revision, modRevision],
    ]),
  );
}

async function downloadInto(file: ScratchFile, source: ClusterLink, clock: Clock): Promise<void> {
  let dueMs = 0;
  const hash = createHash("sha256");
  let tail: Buffer = Buffer.alloc(0);
  for await (const message of source.stream(SNAPSHOT_RPC, {})) {
    const bytes = Buffer.concat([tail, SNAPSHOT_RPC.responseDeserialize(message).blob]);
    const content = bytes.subarray(0, -SNAPSHOT_HASH_BYTES);
    hash.update(content);
    file.append(content);
    tail = bytes.subarray(content.length);
    dueMs =
      Math.max(dueMs, clock.nowMs() - MAX_DOWNLOAD_PACING_DRIFT_MS) +
      message.length / MAX_DOWNLOAD_BYTES_PER_MS;
    if (dueMs > clock.nowMs() + MAX_DOWNLOAD_PACING_DRIFT_MS) await pause(clock, dueMs - clock.nowMs());
  }
  if (!hash.digest().equals(tail)) throw source.unavailableError("its snapshot does not match its SHA-256");
}
