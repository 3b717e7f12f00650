/** A snapshot of the source, in a temporary file. Nothing else has the history and the hashes of passwords. */
import { createHash } from "node:crypto";
import type { ScratchFile } from "../backup/archive/scratch-file.ts";
import { encodeMessage } from "../base/protobuf/message-writer.ts";
import { AuthState } from "../engine/kv/auth/auth-state.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { leaseItem, versionItem } from "../engine/kv/standby/items.ts";
import { usersText } from "../engine/kv/standby/users.ts";
import { KEY_VALUE } from "../engine/kv/txn/etcd-fields.ts";
import { BoltReader } from "../etcd-files/bbolt/reader.ts";
import { versionsIn } from "../etcd-files/import-keys.ts";
import { importUsers } from "../etcd-files/import-users.ts";
import { checkSchema, leasesIn } from "../etcd-files/import.ts";
import { compactedRevisionIn } from "../etcd-files/items.ts";
import { raftkvContent } from "../etcd-files/raftkv-bucket.ts";
import { SNAPSHOT_HASH_BYTES } from "../etcd-files/schema.ts";
import { rpc } from "../sdk/rpcs.ts";
import type { Link } from "./link.ts";
import type { FollowParts } from "./parts.ts";
import { USER_LIST } from "./calls.ts";

const SNAPSHOT = rpc("etcdserverpb.Maintenance", "Snapshot");

/** Everything fails with RaftKvError. */
export class SourceSnapshot implements AsyncDisposable {
  readonly bolt: BoltReader;
  readonly compactedRevision: Revision;
  /** That of the snapshot, once `items` has ended. */
  revision: Revision;

  private constructor(bolt: BoltReader) {
    checkSchema(bolt);
    this.bolt = bolt;
    this.compactedRevision = compactedRevisionIn(bolt);
    this.revision = Math.max(1, this.compactedRevision);
  }

  static async download(source: Link, { createScratch }: FollowParts): Promise<SourceSnapshot> {
    await source.call(USER_LIST, {});
    const file = await createScratch();
    try {
      await fill(file, source);
      return new SourceSnapshot(new BoltReader(`the snapshot of the source at ${source.address}`, file));
    } catch (error) {
      await file.close();
      throw error;
    }
  }

  /** Resolves to the field `users` of a step, and to its note. */
  async users({ newSecret }: FollowParts): Promise<{ readonly users: string; readonly usersDigest: string }> {
    const imported = importUsers(this.bolt);
    // etcd's buckets have no place for some hashes of RaftKV.
    const own = (await raftkvContent(this.bolt))?.state.auth;
    const { revision, users, roles, isEnabled } = own?.revision === imported.revision ? own : imported;
    const textWith = (key: string): string =>
      usersText(new AuthState({ revision, users, roles, tokenKey: isEnabled ? key : null }));
    return {
      users: textWith(newSecret()),
      usersDigest: createHash("sha256").update(textWith("key")).digest("base64"),
    };
  }

  *items(): Generator<Buffer, void, void> {
    for (const lease of leasesIn(this.bolt)) yield leaseItem(lease);
    for (const [{ key, version, modRevision }, item] of versionsIn(this.bolt)) {
      this.revision = Math.max(this.revision, modRevision);
      yield versionItem(
        version > 0
          ? item.value
          : encodeMessage([
              [KEY_VALUE.key, key],
              [KEY_VALUE.mod_revision, modRevision],
            ]),
      );
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.bolt.file.close();
  }
}

async function fill(file: ScratchFile, source: Link): Promise<void> {
  const hash = createHash("sha256");
  let tail: Buffer = Buffer.alloc(0);
  for await (const message of source.stream(SNAPSHOT, {})) {
    const bytes = Buffer.concat([tail, SNAPSHOT.responseDeserialize(message).blob]);
    const content = bytes.subarray(0, -SNAPSHOT_HASH_BYTES);
    hash.update(content);
    file.append(content);
    tail = bytes.subarray(content.length);
  }
  if (!hash.digest().equals(tail)) throw source.failure("its snapshot does not match its SHA-256");
}
