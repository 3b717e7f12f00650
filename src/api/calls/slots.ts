/** The sizes of the slots that methods declare (net/methods.ts). The pipeline takes them before a handler runs. */
import type { StoreReader } from "../../engine/kv/store/store-reader.ts";
import { MAX_LEGACY_OR_BACKUP_CHUNK_BYTES } from "../../engine/node/peer-message.ts";
import type { MethodDeclaration, SlotKindOfPipeline } from "../../net/declaration.ts";
import type { SlotSize } from "../../net/grpc/gate.ts";
import { snapshotWindowBytes } from "../../net/snapshot-window.ts";
import type { EtcdMessages } from "../../net/wire/etcd-codec.ts";
import { slotForLeaseKeys, slotForLeaseList } from "../etcd/lease/list-size.ts";

const MIB = 1024 * 1024;

/** A chunk of a snapshot is held as it was read, and once more in its encoded response. */
export const SNAPSHOT_CHUNK_BYTES = 2 * MAX_LEGACY_OR_BACKUP_CHUNK_BYTES;

/** HashKV sorts the keys that survived the last compaction. */
const SORT_BYTES_PER_KEY = 16;
/** A lease stands in a list. Its encoded id has up to 13 bytes, and is copied twice. */
const BYTES_PER_LISTED_ID = 48;
/** Each lease is first encoded into a buffer of its own. */
const BYTES_PER_COPIED_LEASE = 200;

/** Returns the slot for a request, or null if its work is small. `store` is null at a frontend. */
export type SlotSizer<Request> = (request: Request, store: StoreReader | null) => SlotSize | null;

const SIZERS: Readonly<Record<SlotKindOfPipeline, SlotSizer<never>>> = {
  // A page has up to about 1 MiB of keys and values, in several thousand objects.
  page: () => ({ keptBytes: 2 * MIB, chunkBytes: MIB }),
  // A call for one member comes from a peer that holds a slot. If it took one too, two members could wait for each other.
  journal: ({ to }: { readonly to?: number }) => (to === undefined ? keeping(MIB) : null),
  etcdSnapshot: () => keeping(2 * MIB),
  snapshotChunk: (_, store) => store && keeping(SNAPSHOT_CHUNK_BYTES),
  // A frontend also holds what the member may send ahead.
  snapshotTransfer: (_, store) =>
    keeping(SNAPSHOT_CHUNK_BYTES + (store === null ? snapshotWindowBytes() : 0)),
  // Each hash has a buffer for values. That of the state also lists all leases.
  stateHash: (_, store) => store && keeping(4 * MIB),
  indexHash: () => keeping(MIB),
  historyHash: (_, store) =>
    store && keeping(MIB + SORT_BYTES_PER_KEY * store.count({ start: "", end: null })),
  // The slot also stands for the leader's work, which the gates of all members thus bound together.
  leaseKeys: ({ ID: id, keys }: EtcdMessages["LeaseTimeToLiveRequest"], store) =>
    keys ? slotForLeaseKeys(store?.leases.get(id)?.keys ?? new Set()) : null,
  leaseIds: (_, store) => store && slotForLeaseList(store.leases.size, BYTES_PER_LISTED_ID),
  leaseCopies: ({ withLeases }: { readonly withLeases: boolean }, store) =>
    withLeases ? store && slotForLeaseList(store.leases.size, BYTES_PER_COPIED_LEASE) : null,
};

/** Returns null if the pipeline takes no slot for the method. */
export function slotSizerOf<Request>({ slot }: MethodDeclaration<Request>): SlotSizer<Request> | null {
  return slot === "none" || slot === "inHandler" ? null : (SIZERS[slot] as SlotSizer<Request>);
}

function keeping(keptBytes: number): SlotSize {
  return { keptBytes, chunkBytes: 0 };
}
