/**
 * Reads etcd's last Raft snapshot, member/snap/<term>-<index>.snap. The file consists of nested protobuf messages:
 *
 *   snappb.Snapshot
 *     CRC-32C
 *     raftpb.Snapshot
 *       the store of etcd's v2 API, as JSON
 *       ConfState: the voters and learners
 *
 * In the v2 store, /0/members/<id> holds "raftAttributes" and, once the member has started, "attributes". The keys that
 * clients wrote through the v2 API are under /1.
 */
import { parseJsonOrNull } from "../base/json-bytes.ts";
import { crc32c } from "../base/crc/crc32c.ts";
import { nullIfRaftKvError, RaftKvError } from "../base/errors.ts";
import { integerTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { ProtoFields } from "../base/protobuf/proto-fields.ts";
import type { MemberAttributes } from "../engine/kv/cluster-info.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { formatEtcdId, type HexMemberOrClusterId } from "./items.ts";
import { parseMember } from "./member-json.ts";
import type { EtcdLog } from "./wal.ts";
import { lazyZodSchema, zod } from "../base/shapes/lazy-shape.ts";

export interface RaftSnapshot {
  /** The snapshot's log index, or 0 if etcd has never taken a snapshot. */
  readonly index: number;
  readonly learnerFlagsByMemberId: ReadonlyMap<HexMemberOrClusterId, boolean>;
  /** The members' names and URLs, from the v2 store. */
  readonly members: ReadonlyMap<HexMemberOrClusterId, MemberAttributes>;
  readonly removedMemberIds: readonly HexMemberOrClusterId[];
  readonly hasV2Keys: boolean;
}

const v2StoreNodeSchema = lazyZodSchema((z) =>
  z.object({
    Value: z.string().default(""),
    Children: z.record(z.string(), z.unknown()).nullish(),
  }),
);

/**
 * Reads the latest snapshot from `directory` (member/snap). With `needsFile`, a missing file is an error. Rejects with
 * RaftKvError.
 */
export async function readRaftSnapshot(
  fs: FileSystem,
  directory: string,
  { latestSnapshotRecord }: EtcdLog,
  needsFile: boolean,
): Promise<RaftSnapshot> {
  const index = latestSnapshotRecord.integerField(1);
  const term = latestSnapshotRecord.integerField(2);
  if (index === 0)
    return {
      index,
      learnerFlagsByMemberId: new Map(),
      members: new Map(),
      removedMemberIds: [],
      hasV2Keys: false,
    };
  const path = `${directory}/${[term, index].map((number) => number.toString(16).padStart(16, "0")).join("-")}.snap`;
  const content = payloadIfChecksumValid(new ProtoFields(Buffer.from((await fs.readFile(path)) ?? [])));
  // From etcd 3.5 on, the WAL's snapshot record also has the ConfState, so it can stand in for a missing snapshot file.
  const configuration =
    content?.messageField(2).repeatedMessageField(1).at(-1) ??
    (needsFile ? undefined : latestSnapshotRecord.repeatedMessageField(3).at(-1));
  if (configuration === undefined) throw new RaftKvError("corruption", `${path} is missing or damaged`);
  const root = zod()
    .object({ Root: zod().unknown() })
    .safeParse(parseJsonOrNull(content?.messageField(1).encoded.toString() ?? "")).data?.Root;
  const { 0: cluster, 1: keys } = childrenOf(root);
  const { members, removed_members: removed } = childrenOf(cluster);
  return {
    index,
    learnerFlagsByMemberId: decodeConfState(configuration.encoded),
    members: parseV2StoreMembers(members),
    removedMemberIds: Object.keys(childrenOf(removed)),
    hasV2Keys: Object.keys(childrenOf(keys)).length > 0,
  };
}

/** Returns the payload of a .snap file, or null if the file is malformed or fails its CRC. */
function payloadIfChecksumValid(file: ProtoFields): ProtoFields | null {
  try {
    const content = file.messageField(2);
    return crc32c(content.encoded) === file.integerField(1) ? content : null;
  } catch (error) {
    return nullIfRaftKvError(error);
  }
}

function decodeConfState(confState: Buffer): RaftSnapshot["learnerFlagsByMemberId"] {
  const [configuration, cursor] = [new Map<HexMemberOrClusterId, boolean>(), new MessageCursor(confState)];
  const [voter, learner] = [integerTag(1), integerTag(2)];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === voter || tag === learner)
      configuration.set(formatEtcdId(cursor.readBigInt()), tag === learner);
    else cursor.skip(tag & 7);
  }
  return configuration;
}

function parseV2StoreMembers(directory: unknown): RaftSnapshot["members"] {
  const members = new Map<HexMemberOrClusterId, MemberAttributes>();
  for (const [id, node] of Object.entries(childrenOf(directory))) {
    const { raftAttributes, attributes } = childrenOf(node);
    const [added, published] = [raftAttributes, attributes].map((part) =>
      parseMember(v2StoreNodeSchema().safeParse(part).data?.Value ?? ""),
    );
    if (added) members.set(id, { ...(published ?? added), peerUrls: added.peerUrls });
  }
  return members;
}

function childrenOf(node: unknown): Readonly<Record<string, unknown>> {
  return v2StoreNodeSchema().safeParse(node).data?.Children ?? {};
}
