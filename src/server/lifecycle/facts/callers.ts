/**
 * Keeps a member that has lost its files from serving a second cluster (P19). The flags of a cluster's first member may list no other one,
 * so the cluster has to find the member: it sends a Claim to a listed address at which a server without files, or of another cluster,
 * responds (forcing.ts).
 *
 * With --auto-rejoin, a server listens for that before it bootstraps alone, and rejoins. If the cluster was down meanwhile, the server has
 * served a cluster of its own. It stops then, and keeps those files.
 */
import type { Handlers } from "../../../api/rpc-server.ts";
import { nullIfExpected, RaftKvError } from "../../../base/errors.ts";
import { connectionLog } from "../../../base/observability/connection-log.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import type { Clock } from "../../../engine/node/clock.ts";
import type { Node } from "../../../engine/node/node.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { CLAIMED_MARK, type ServerFiles } from "../../../engine/storage/server-files.ts";
import type { ClaimArgs, Recipient } from "../../../net/wire/wire.ts";
import { invalid } from "../../../base/received.ts";
import type { Identity } from "../../../engine/storage/identity.ts";
import { memberOf } from "../../../engine/raft/configuration.ts";
import type { Member } from "../../../engine/raft/entry.ts";
import { splitAddress } from "../../../net/grpc/client/client-socket.ts";
import type { ServerProcess } from "../../options.ts";
import type { Incidents } from "../../recording/incidents.ts";
import { saveCommand } from "../../../client/health/command-text.ts";

/** A running cluster calls a restarted member within one second (F6). */
const LISTEN_MS = 3000;
/** A leader sends a claim every five seconds. Releases before 0.4 send none. */
const CLAIM_MS = 12_000;

/** Ends the bootstrap of a server that a running cluster lists. */
export class ClaimedError extends RaftKvError {
  readonly claim: ClaimArgs;

  constructor(claim: ClaimArgs) {
    super(
      "failedPrecondition",
      `cluster ${claim.clusterId} is running, and lists server ${claim.id} at this address`,
    );
    this.claim = claim;
  }
}

type Receiver = Pick<ServerProcess, "addresses" | "authenticator">;

/** Returns whether a claim is for a host name that is not that of `self`. A stale name has led it to an IP address that was reused (N2). */
export function isMisdirected(
  { addresses, authenticator }: Receiver,
  self: Member | null,
  claim: ClaimArgs,
): boolean {
  const claimed = memberOf(claim.members, claim.id);
  if (self === null || claimed === null) return false;
  const hostOf = (member: Member): string => splitAddress(addresses.advertised(member)).host;
  return (
    !authenticator.dialer.network.resolver.isAddress(hostOf(claimed)) && hostOf(claimed) !== hostOf(self)
  );
}

/** Collects the calls of a running cluster at a server that is about to bootstrap. */
export class ClaimListener {
  readonly #clock: Clock;
  readonly #isMisdirected: (claim: ClaimArgs) => boolean;
  /** The cluster whose calls are meant for another machine. */
  #stranger: string | null = null;
  #sinceMs: number | null = null;
  #calledBy: string | null = null;
  #calledMs = 0;
  #claim: ClaimArgs | null = null;

  constructor(clock: Clock, isForOther: (claim: ClaimArgs) => boolean) {
    this.#isMisdirected = isForOther;
    this.#clock = clock;
  }

  handlers(): Pick<Handlers<"KeyValueStore">, "AppendEntries" | "RequestVote" | "Claim"> {
    const called = async ({ clusterId }: Recipient): Promise<never> => {
      if (clusterId !== "") {
        this.#calledBy = clusterId;
        this.#calledMs = this.#clock.nowMs();
      }
      throw new RaftKvError("unavailable", "the server is being created");
    };
    const Claim = async (claim: ClaimArgs): Promise<Record<string, never>> => {
      const { id, members } = claim;
      if (members.length < 2 || !members.some((member) => member.id === id))
        throw invalid("a claim lists the claimed member and its sender");
      if (this.#isMisdirected(claim)) this.#stranger = claim.clusterId;
      else this.#claim = claim;
      return {};
    };
    return { AppendEntries: called, RequestVote: called, Claim };
  }

  get isClaimed(): boolean {
    return this.#claim !== null;
  }

  /** Throws ClaimedError if a cluster has claimed the server. */
  refuseClaimed(): void {
    if (this.#claim !== null) throw new ClaimedError(this.#claim);
  }

  /** The id of the last cluster that has called; null if none has. */
  get calledBy(): string | null {
    return this.#calledBy;
  }

  /**
   * Returns whether no cluster has called for long enough. Throws if one sends no claim, unless its calls end and the new cluster
   * `yieldsToClaims`.
   */
  isUncalled(yieldsToClaims: boolean): boolean {
    this.#sinceMs ??= this.#clock.nowMs();
    const waitedMs = this.#clock.nowMs() - this.#sinceMs;
    if (this.#calledBy === null || this.#calledBy === this.#stranger) return waitedMs >= LISTEN_MS;
    if (waitedMs < CLAIM_MS) return false;
    // A cluster that a stale name has led here may find its member before it sends a claim (N2).
    if (yieldsToClaims && this.#calledMs - this.#sinceMs < CLAIM_MS)
      return this.#clock.nowMs() - this.#calledMs >= CLAIM_MS;
    const how = "add its other members to --initial-cluster or --peers";
    throw new RaftKvError(
      "failedPrecondition",
      `cluster ${this.#calledBy} is running, and calls this server, which has no files: ${how}`,
    );
  }
}

interface ClaimedMember extends Receiver {
  readonly fs: FileSystem;
  readonly files: ServerFiles;
  readonly identity: Identity;
  readonly node: Pick<Node, "status">;
  readonly log: Logger;
  readonly incidents: Pick<Incidents, "claimed">;
  readonly autoRejoins: boolean;
  readonly end: (error: RaftKvError) => void;
}

/** Returns what a running member does with a claim from the address `sender`. */
export function claimHandler({
  fs,
  files,
  identity,
  node,
  log,
  incidents,
  autoRejoins,
  end,
  ...receiver
}: ClaimedMember): (claim: ClaimArgs, sender: string) => Promise<void> {
  const report = connectionLog(
    log,
    "another cluster lists a member at this address: check the data directory and its mount, and DNS",
  );
  return async ({ clusterId, id, members }, sender) => {
    if (clusterId === identity.clusterId && members.length === 0)
      log.error("a duplicate of this member was running at another address, and stops", { sender });
    if (clusterId === identity.clusterId || identity.formerClusters?.includes(clusterId) === true) return;
    report(sender, `server ${id} of cluster ${clusterId}`);
    const self = memberOf(node.status().configuration, identity.serverId);
    if (isMisdirected(receiver, self, { clusterId, id, members })) return;
    incidents.claimed({ clusterId, id, members });
    if (!autoRejoins || identity.yieldsToClaims !== true || node.status().configuration.length !== 1) return;
    await fs.writeFile(`${files.directory}/${CLAIMED_MARK}`, new Uint8Array()).catch(nullIfExpected);
    end(secondClusterError(files));
  };
}

export function secondClusterError({ stateDir }: ServerFiles): RaftKvError {
  return new RaftKvError(
    "failedPrecondition",
    `${stateDir} has a cluster of one member, but another cluster lists a member at this address. To return to that cluster, mount the ` +
      `right volume, or move these files away: ${saveCommand(stateDir)} saves their writes, which that cluster lacks. To serve them, remove --auto-rejoin`,
  );
}
