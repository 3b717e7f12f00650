/**
 * Finds the members of etcd's cluster. The database alone is not enough: after a restore by etcd 3.4 it still has the members
 * of the old cluster, and lacks the new ones until they have started. So Raft's last snapshot and the log say who they are.
 */
import { z } from "zod";
import type { ByteString } from "../../../base/byte-string.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { bytesTag, integerTag, MessageCursor } from "../../../base/message-cursor.ts";
import type { MemberAttributes } from "../../kv/cluster-info.ts";
import type { FileSystem } from "../file-system.ts";
import type { BoltReader } from "./bbolt/reader.ts";
import { etcdIdOf, fieldOf, type EtcdId } from "./items.ts";
import { BUCKETS } from "./schema.ts";
import type { EtcdLog } from "./wal.ts";

const memberShape = z.object({
  peerURLs: z.array(z.string()).nullish(),
  clientURLs: z.array(z.string()).nullish(),
  name: z.string().default(""),
  isLearner: z.boolean().default(false),
});

/** The keys of the API v2 are the children of the directory "1". */
const v2Shape = z.object({
  Root: z.object({ Children: z.object({ 1: z.object({ Children: z.record(z.string(), z.unknown()) }) }) }),
});

export interface RaftSnapshot {
  readonly index: number;
  readonly memberIds: readonly EtcdId[];
  readonly hasV2Keys: boolean;
}

/** `directory` is member/snap. Rejects with RaftKvError. */
export async function readRaftSnapshot(
  fs: FileSystem,
  directory: string,
  { snapshot }: EtcdLog,
): Promise<RaftSnapshot> {
  const [index = 0, term = 0] = [1, 2].map((field) => fieldOf(snapshot, integerTag(field))?.integer() ?? 0);
  if (index === 0) return { index, memberIds: [], hasV2Keys: false };
  const path = `${directory}/${[term, index].map((number) => number.toString(16).padStart(16, "0")).join("-")}.snap`;
  const content = inner(Buffer.from((await fs.readFile(path)) ?? []), 2);
  const configuration = inner(snapshot, 3) ?? inner(inner(content, 2), 1);
  if (configuration === null) throw new RaftKvError("corruption", `${path} is missing or damaged`);
  const memberIds: EtcdId[] = [];
  const cursor = new MessageCursor(configuration);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    // Voters and learners.
    if (tag === integerTag(1) || tag === integerTag(2)) memberIds.push(etcdIdOf(cursor.bigInteger()));
    else cursor.skip(tag & 7);
  }
  const v2Keys = v2Shape.safeParse(parseJson(inner(content, 1)?.toString() ?? "")).data?.Root.Children[1]
    .Children;
  return { index, memberIds, hasV2Keys: Object.keys(v2Keys ?? {}).length > 0 };
}

/** Throws as BoltReader. */
export function importMembers(
  bolt: BoltReader,
  { changes }: EtcdLog,
  snapshot: RaftSnapshot,
): ReadonlyMap<EtcdId, MemberAttributes> {
  const stored = new Map(Array.from(bolt.items(BUCKETS.members), ({ key, value }) => [`${key}`, `${value}`]));
  const found = new Map(snapshot.memberIds.map((id) => [id, stored.get(id)]));
  for (const change of changes) {
    if (change.kind !== "member") continue;
    const { id, index, how, member } = change;
    // etcd can refuse a change that is in its log. The database shows whether it has.
    if (index <= snapshot.index) {
      if (found.has(id) && !stored.has(id)) found.set(id, member);
    } else if (stored.has(id)) found.set(id, stored.get(id));
    else if (how === "remove") found.delete(id);
  }
  return new Map(
    Array.from(found, ([id, json]) => {
      const member = parseMember(json ?? "");
      if (member === null) throw bolt.damaged(null, `member ${id} is missing or damaged`);
      return [id, member];
    }),
  );
}

/** Returns null if the text is not a member. */
export function parseMember(json: string): MemberAttributes | null {
  const member = memberShape.safeParse(parseJson(json)).data;
  if (member === undefined) return null;
  return {
    name: asBytes(member.name),
    peerUrls: member.peerURLs?.map(asBytes) ?? [],
    clientUrls: member.clientURLs?.map(asBytes) ?? [],
    isLearner: member.isLearner,
  };
}

function asBytes(text: string): ByteString {
  return Buffer.from(text).toString("latin1");
}

function inner(message: Buffer | null, field: number): Buffer | null {
  return message === null ? null : (fieldOf(message, bytesTag(field))?.view() ?? null);
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}
