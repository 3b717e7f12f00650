/** Saves what this member knows of the other members in a separate file, which can be read without the log or the checkpoint. */
import { dirname } from "node:path";
import { nullIfRaftKvError } from "../base/errors.ts";
import { waitForNextPoll } from "../base/clock.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { LAST_KNOWN_PEERS_FILE, serverPaths } from "../engine/storage/server-files.ts";
import { encodeTextRecord, firstRecordOf } from "../engine/storage/text-record.ts";
import type { ServerIdentity } from "../engine/storage/identity.ts";
import { splitAddress } from "../net/grpc/client/client-socket.ts";
import { probeAll } from "../net/probe.ts";
import type { Engine } from "./engine.ts";
import { recoveryOrderTagOf } from "./lifecycle/model/order.ts";
import type { MemberComponents } from "./options.ts";
import { otherMembersOf } from "./peer-watch.ts";

const PEER_ADDRESS_CHECK_INTERVAL_MS = 1000;
const STATUS_TIMEOUT_MS = 1000;

interface SavedPeerAddresses {
  /**
   * The other members' addresses, which are needed to rebuild a damaged log (lifecycle/steps/rebuilding.ts). The snapshot,
   * the state file and the flags may all be from a time when this member was alone.
   */
  readonly peers: readonly string[];
  /** Maps each member's host name to its last known IP address, so that this member can start while DNS is down. */
  readonly ips: Readonly<Record<string, string>>;
  /**
   * Maps the TAG of a recovery order to its TERM, if a member has printed the order before an election cancelled it. With
   * that, this member can ignore the order even while its survivor is down. Filled only with --auto-join and no platform.
   */
  readonly cancelledOrderTerms: Readonly<Record<string, number>>;
}

export class PeerAddressFile {
  readonly #fs: FileSystem;
  readonly #path: string;
  readonly #clusterId: string;

  constructor(fs: FileSystem, directory: string, clusterId: string) {
    this.#fs = fs;
    this.#path = `${directory}/${LAST_KNOWN_PEERS_FILE}`;
    this.#clusterId = clusterId;
  }

  /** Resolves to an empty hint if the file is missing, damaged, unreadable or from another cluster. */
  async read(): Promise<SavedPeerAddresses> {
    const { clusterId, ...saved } = await readSavedAddresses(this.#fs, this.#path);
    return { peers: [], ips: {}, cancelledOrderTerms: {}, ...(clusterId === this.#clusterId && saved) };
  }

  /** Writes the file whenever the result of `nextHint` changes, until `stop` is aborted. A failed write is repeated. */
  async keepUpToDate(
    nextHint: (last: SavedPeerAddresses) => Promise<SavedPeerAddresses>,
    wait: () => Promise<void>,
    stop: AbortSignal,
  ): Promise<void> {
    let hint = await this.read();
    for (let saved: SavedPeerAddresses | null = hint; !stop.aborted; await wait()) {
      hint = await nextHint(hint);
      if (!stop.aborted && JSON.stringify(hint) !== JSON.stringify(saved))
        saved = await this.#write(hint).then(() => hint, nullIfRaftKvError);
    }
  }

  async #write(hint: SavedPeerAddresses): Promise<void> {
    await this.#fs.writeFile(
      this.#path,
      encodeTextRecord(JSON.stringify({ clusterId: this.#clusterId, ...hint })),
    );
    await this.#fs.syncFile(this.#path);
    await this.#fs.syncDirectory(dirname(this.#path));
  }
}

async function readSavedAddresses(
  fs: FileSystem,
  path: string,
): Promise<Partial<SavedPeerAddresses & { clusterId: string }>> {
  return JSON.parse(firstRecordOf(await fs.readFile(path).catch(nullIfRaftKvError)) ?? "{}");
}

/** Gives the saved IP addresses to the resolver. */
export async function seedDnsCacheFromSavedIps({ options, system }: MemberComponents): Promise<void> {
  const { directory } = serverPaths(options.stateDirectory, options.id);
  const { ips = {} } = await readSavedAddresses(
    system.createFileSystem(),
    `${directory}/${LAST_KNOWN_PEERS_FILE}`,
  );
  for (const [host, ip] of Object.entries(ips)) options.dialer.network.resolver.seedCache(host, ip);
}

/** Keeps the file of peer addresses up to date until `stop` is aborted. */
export function maintainPeerAddressFile(
  server: MemberComponents,
  { fs, identity }: { readonly fs: FileSystem; readonly identity: ServerIdentity },
  { node, addAppliedListener }: Pick<Engine, "node" | "addAppliedListener">,
  stop: AbortSignal,
): Promise<void> {
  const { addresses, system } = server;
  const { id, intent, stateDirectory, dialer } = server.options;
  const { resolver } = dialer.network;
  const ipEntry = (address: string): (readonly [string, string])[] => {
    const { host } = splitAddress(address);
    // Name servers rotate their records. Without sorting, the first IP address would keep changing, and each change
    // would rewrite the `PeerAddressFile`.
    const ip = dialer.lastKnownIp(address) ?? resolver.cachedAddresses(host).toSorted()[0];
    return ip === undefined || resolver.needsNoLookup(host) ? [] : [[host, ip]];
  };
  const watchesOrders = intent.kind === "automatic" && intent.platform === null;
  const lastLogTerms = new Map<MemberId, number>();
  const nextHint = async (last: SavedPeerAddresses): Promise<SavedPeerAddresses> => {
    const { configuration, leaderId, currentTerm } = node.status();
    const others = otherMembersOf(node);
    const cancelledOrderTerms = { ...last.cancelledOrderTerms };
    const unseen = others.filter(
      (member) => watchesOrders && leaderId !== null && lastLogTerms.get(member.id) !== currentTerm,
    );
    const statuses = await probeAll(server, unseen, identity.clusterId, STATUS_TIMEOUT_MS);
    for (const [at, member] of unseen.entries()) {
      const lastLogTerm = statuses[at]?.lastLogTerm ?? 0;
      const printedOrderTerm = statuses[at]?.vitals?.printedOrderTerm ?? Infinity;
      lastLogTerms.set(member.id, lastLogTerm);
      const tag = recoveryOrderTagOf(statuses[at]?.processId ?? "");
      if (printedOrderTerm < lastLogTerm) cancelledOrderTerms[tag] = printedOrderTerm;
    }
    return {
      peers: others.map((member) => addresses.addressToDial(member)),
      ips: Object.fromEntries(configuration.flatMap((member) => ipEntry(addresses.addressToDial(member)))),
      cancelledOrderTerms,
    };
  };
  // A peer may fail soon after an election, so the first entry of a term ends the wait.
  let appliedTerm = 0;
  let newTerm = Promise.withResolvers<void>();
  addAppliedListener(() => {
    if (watchesOrders && appliedTerm !== node.currentTerm) newTerm.resolve();
    appliedTerm = node.currentTerm;
  });
  const wait = async (): Promise<void> => {
    await Promise.race([newTerm.promise, waitForNextPoll(system.clock, PEER_ADDRESS_CHECK_INTERVAL_MS)]);
    newTerm = Promise.withResolvers();
  };
  const hint = new PeerAddressFile(fs, serverPaths(stateDirectory, id).directory, identity.clusterId);
  return hint.keepUpToDate(nextHint, wait, stop);
}
