/** Saves the other members' addresses in a separate file, which can be read without the log or the checkpoint. */
import { dirname } from "node:path";
import { nullIfRaftKvError } from "../base/errors.ts";
import { waitForNextPoll, type Clock } from "../base/clock.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { LAST_KNOWN_PEERS_FILE, serverPaths } from "../engine/storage/server-files.ts";
import { encodeTextRecord, firstRecordOf } from "../engine/storage/text-record.ts";
import type { Node } from "../engine/node/node.ts";
import type { ServerIdentity } from "../engine/storage/identity.ts";
import { splitAddress } from "../net/grpc/client/client-socket.ts";
import type { MemberComponents } from "./options.ts";

const PEER_ADDRESS_CHECK_INTERVAL_MS = 1000;

interface SavedPeerAddresses {
  /**
   * The other members' addresses, which are needed to rebuild a damaged log (lifecycle/steps/rebuilding.ts). The list
   * is filled only if this member bootstrapped the cluster alone, because then neither its state file nor its flags
   * name any peers.
   */
  readonly peers: readonly string[];
  /** Maps each member's host name to its last known IP address, so that this member can start while DNS is down. */
  readonly ips: Readonly<Record<string, string>>;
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

  /** Resolves to the saved peer addresses; none if the file is missing, damaged, unreadable or from another cluster. */
  async read(): Promise<readonly string[]> {
    return (await this.#readSaved()).peers;
  }

  /** Writes the file whenever the result of `hintNow` changes, until `stop` is aborted. A failed write is repeated. */
  async keepUpToDate(hintNow: () => SavedPeerAddresses, clock: Clock, stop: AbortSignal): Promise<void> {
    let saved: SavedPeerAddresses | null = await this.#readSaved();
    for (; !stop.aborted; await waitForNextPoll(clock, PEER_ADDRESS_CHECK_INTERVAL_MS)) {
      const hint = hintNow();
      if (JSON.stringify(hint) !== JSON.stringify(saved))
        saved = await this.#write(hint).then(() => hint, nullIfRaftKvError);
    }
  }

  async #readSaved(): Promise<SavedPeerAddresses> {
    const { clusterId, peers = [], ips = {} } = await readSavedAddresses(this.#fs, this.#path);
    return clusterId === this.#clusterId ? { peers, ips } : { peers: [], ips: {} };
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
  { options: { id, stateDirectory, dialer }, addresses, system }: MemberComponents,
  { fs, identity }: { readonly fs: FileSystem; readonly identity: ServerIdentity },
  node: Pick<Node, "status">,
  stop: AbortSignal,
): Promise<void> {
  const { resolver } = dialer.network;
  const ipEntry = (address: string): (readonly [string, string])[] => {
    const { host } = splitAddress(address);
    // Name servers rotate their records. Without sorting, the first IP address would keep changing, and each change
    // would rewrite the `PeerAddressFile`.
    const ip = dialer.lastKnownIp(address) ?? resolver.cachedAddresses(host).toSorted()[0];
    return ip === undefined || resolver.needsNoLookup(host) ? [] : [[host, ip]];
  };
  const hintNow = (): SavedPeerAddresses => {
    const { configuration } = node.status();
    const others = identity.members.length > 1 ? [] : configuration.filter((member) => member.id !== id);
    return {
      peers: others.map((member) => addresses.addressToDial(member)),
      ips: Object.fromEntries(configuration.flatMap((member) => ipEntry(addresses.addressToDial(member)))),
    };
  };
  const hint = new PeerAddressFile(fs, serverPaths(stateDirectory, id).directory, identity.clusterId);
  return hint.keepUpToDate(hintNow, system.clock, stop);
}
