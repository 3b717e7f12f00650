/**
 * Converts a stopped etcd member into a RaftKV member of the same cluster.
 *
 *   1. Listen on the peer port, and read etcd's files.
 *   2. Wait until every voter has reported the same members and data. Fail if any voter differs.
 *   3. Create the member's files, and set etcd's files aside (etcd-files/conversion-files.ts).
 *
 * Step 2 waits for all voters, although a majority with equal data and fully applied logs would have every acknowledged
 * write. If it waited for just a majority, a voter with different data would be found only when it is too late to return to etcd.
 *
 * etcd's members can have different hashes of the same password, so all members copy the first voter's hashes. They can
 * do so only while the first voter is still converting, so it does step 3 last.
 *
 * A member that is interrupted in step 3 starts over. If the cluster has committed entries by then, the member rejoins
 * as after a lost disk (rejoin.ts). The reason is that a more dangerous case looks the same: the member finished
 * converting and voted, and then an operator put etcd's files back, which erased the vote.
 */
import { readFile, stat } from "node:fs/promises";
import { askIfPeerAuthWouldSucceed, PEER_AUTH_HINT } from "../../../api/peer/peer-check.ts";
import type { Handlers } from "../../../api/rpc-server.ts";
import { createClusterSecret } from "../../../auth/cluster-secret.ts";
import type { Authenticator } from "../../../auth/identity.ts";
import { requireDefined } from "../../../base/assert.ts";
import { isLocalAddress } from "../../../base/config/peers.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { reportBlockingWorkProgress } from "../../../base/long-work.ts";
import { createLogger, type Logger } from "../../../base/observability/logger.ts";
import { authSectionItems } from "../../../engine/kv/auth/auth-sections.ts";
import type { AuthState } from "../../../engine/kv/auth/auth-state.ts";
import { pause } from "../../../base/clock.ts";
import type { Member } from "../../../engine/raft/entry.ts";
import { replaceEtcdFiles } from "../../../etcd-files/conversion-files.ts";
import {
  convertedInitialState,
  convertedCluster,
  LOG_POSITION_AFTER_CONVERSION,
  type ConvertedCluster,
} from "../../../etcd-files/converted-cluster.ts";
import { cannotConvertDirectoryError, type EtcdDirectory } from "../../../etcd-files/data-directory.ts";
import { REUSED_REVISIONS_WARNING } from "../../../engine/kv/revision-jump.ts";
import { writeRewoundMark } from "../../../engine/storage/copies/rewound-mark.ts";
import { serverPaths } from "../../../engine/storage/server-files.ts";
import { createServerStorage } from "../../../engine/storage/server-storage.ts";
import { askStatus } from "../../../net/probe.ts";
import { accessSettingsOf } from "../../access/member-guard.ts";
import { verifiesClientCertificates } from "../../../net/tls.ts";
import type { ServerStatus } from "../../../net/wire/wire.ts";
import { hasNoMemberAt } from "../../../net/target-cluster.ts";
import { decodeAuthState, copyUsersFromPeer } from "./first-users.ts";
import { createImportProgressLogger } from "./import-progress.ts";
import { whileHoldingPort, type MemberSetupContext } from "./new-server.ts";
import { rejoin } from "./rejoin.ts";
import { fetchSecret } from "../../shared-secret.ts";
import { systemClock } from "../../system.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../engine/kv/cluster-version.ts";
import type { ServerIdentity } from "../../../engine/storage/identity.ts";
import type { PendingEtcdConversion } from "../../options.ts";

const STATUS_TIMEOUT_MS = 1000;
const VOTER_POLL_INTERVAL_MS = 50;
/**
 * Each converting member polls the voters, to check that they all have the same data. After finishing that check, a
 * member keeps answering status requests for this long, so that the others can finish theirs.
 */
const LINGER_AFTER_COMPARING_DATA_MS = 300;
const LOGGING_INTERVAL_WHILE_WAITING_MS = 5000;

/**
 * Creates the server's files from etcd's. After a failure, etcd can still start from its own files. Rejects with
 * RaftKvError: "failedPrecondition" if the files cannot be converted or the members' data differs; "unavailable" if `stop` is
 * aborted; "io"; or "diskFull".
 */
export async function convertEtcdDirectory(
  server: MemberSetupContext,
  conversion: PendingEtcdConversion,
  stop: AbortSignal,
): Promise<void> {
  await using etcd = conversion.etcdDirectory;
  if (await isLocked(etcd.databasePath))
    throw new RaftKvError("failedPrecondition", `etcd is running on ${etcd.path}: stop it first`);
  const log = createLogger("server", String(server.id));
  log.info("converting the files of etcd", { directory: etcd.path, member: etcd.memberId });
  const converting = new ServerConvertingFromEtcd(server, conversion, log, stop);
  const setAside = await converting.run();
  // Files from etcdutl have no client URLs. If the cluster has some for this member, it has run before, and is not just late.
  if (converting.hasClientUrlsInCluster && etcd.members.get(etcd.memberId)?.clientUrls.length === 0)
    server.incidents?.recordRestoreWithoutEffect("etcdutl");
  log.info("converted the files of etcd", { setAside });
  server.journal?.storeLocally({ kind: "converted", text: "converted the files of etcd" });
  if (etcd.areWritesFenced) log.info("dropped the fence of etcd, which stays in its files", { setAside });
  if (etcd.hasV2Keys)
    log.warn("keys of etcd's API v2 were not converted: RaftKV does not serve that API", { setAside });
}

class ServerConvertingFromEtcd {
  hasClientUrlsInCluster = false;
  readonly #setupContext: MemberSetupContext;
  readonly #pendingEtcdConversion: PendingEtcdConversion;
  readonly #log: Logger;
  readonly #stopSignal: AbortSignal;
  readonly #voters: readonly Member[];
  /** The converted cluster; null while etcd's files are being read. */
  #convertedCluster: ConvertedCluster | null = null;

  constructor(server: MemberSetupContext, conversion: PendingEtcdConversion, log: Logger, stop: AbortSignal) {
    this.#setupContext = server;
    this.#pendingEtcdConversion = conversion;
    this.#log = log;
    this.#stopSignal = stop;
    this.#voters = conversion.members.filter(({ voter }) => voter);
  }

  /** Runs the conversion. Resolves to the path where etcd's files were set aside. */
  async run(): Promise<string> {
    const [server, { etcdDirectory }] = [this.#setupContext, this.#pendingEtcdConversion];
    const setAside = await whileHoldingPort(server, () => this.#convertOwnData(), this.#handlers());
    if (setAside !== null) return setAside;
    const identity = this.#identity();
    const { clusterId } = identity;
    return replaceEtcdFiles(server.fs, etcdDirectory, async () => {
      if (this.#isVoter()) return rejoin(server, { clusterId, members: this.#voters });
      await copyUsersFromPeer(server, clusterId, server.addresses.addressToDial(this.#firstVoter()));
      await createServerStorage(server.fs, server.stateDirectory, identity);
    });
  }

  /**
   * Converts the local data, and resolves to where etcd's files were set aside. Resolves to null if the converted
   * cluster has already started without this member, whose data must then come from the leader.
   */
  async #convertOwnData(): Promise<string | null> {
    const { fs, stateDirectory, id, clusterSecretPath } = this.#setupContext;
    const { etcdDirectory, members } = this.#pendingEtcdConversion;
    const state = await etcdDirectory.readState(createImportProgressLogger(this.#log));
    const cluster = convertedCluster(
      etcdDirectory,
      this.#pendingEtcdConversion,
      state,
      reportBlockingWorkProgress,
    );
    const hasSecret = this.#setupContext.authenticator.secretProverAndVerifier.isGiven === true;
    if (cluster.state.auth.isEnabled && !hasSecret && !verifiesClientCertificates(this.#setupContext))
      requireMembersOnOneMachine(etcdDirectory, members);
    await etcdDirectory.requireUnchanged();
    const isFirst = this.#firstVoter().id === id;
    if (isFirst) createClusterSecret(clusterSecretPath);
    this.#convertedCluster = cluster;
    const hasPasswords = [...cluster.state.auth.users.values()].some(
      ({ passwordHash }) => passwordHash !== null,
    );
    let auth: AuthState | null = cluster.state.auth;
    let isLate = false;
    await this.#pollVotersUntil(
      "run RaftKV; until then, etcd still starts on its files",
      async (status, member) => {
        isLate ||= status.commitIndex > LOG_POSITION_AFTER_CONVERSION.index;
        this.hasClientUrlsInCluster ||= status.names?.find((each) => each.id === id)?.hasClientUrls === true;
        if (member !== this.#firstVoter()) return true;
        const address = this.#setupContext.addresses.addressToDial(member);
        await fetchSecret(this.#setupContext, address);
        if (hasPasswords)
          auth =
            status.clusterId === ""
              ? await fetchUsersFromPeer(this.#setupContext.authenticator, address)
              : null;
        return true;
      },
    ).finally(() => pause(systemClock, members.length > 1 ? LINGER_AFTER_COMPARING_DATA_MS : 0));
    if (auth === null || (isLate && this.#isVoter())) return null;
    if (isFirst && hasPasswords) {
      await this.#pollVotersUntil("have converted their files", async ({ clusterId, commitIndex }) => {
        // Stop waiting once the cluster has committed entries, to avoid a deadlock. From then on, an unconverted voter
        // must rejoin (see the top of this file), and its rejoin waits for this server to start.
        if (commitIndex > LOG_POSITION_AFTER_CONVERSION.index) return "all";
        return clusterId !== "";
      });
    }
    const beginning = convertedInitialState(cluster, auth);
    return replaceEtcdFiles(fs, etcdDirectory, async () => {
      await createServerStorage(fs, stateDirectory, this.#identity(), beginning);
      if (!etcdDirectory.isRestoredWithoutBump) return;
      if (this.#setupContext.options.keepsRevisions) this.#log.warn(REUSED_REVISIONS_WARNING);
      else await writeRewoundMark(fs, serverPaths(stateDirectory, id), "etcdutl");
    });
  }

  /**
   * Polls the status of each other voter until `isDone` accepts it. Rejects if a voter has different members or data
   * than this server.
   */
  async #pollVotersUntil(
    what: string,
    isDone: (status: ServerStatus, member: Member) => Promise<boolean | "all">,
  ): Promise<void> {
    const { id, addresses, stateDirectory } = this.#setupContext;
    const missing = new Set(this.#voters.filter((voter) => voter.id !== id));
    const known = this.#pendingEtcdConversion.members.map(({ address }) => address);
    /** The warning to log for each member whose address has led to the wrong server, for example through stale DNS. */
    const mistaken = new Map<Member, string>();
    const ask = async (member: Member): Promise<void> => {
      const address = addresses.addressToDial(member);
      const status = await askStatus(this.#setupContext.authenticator.dialer, address, STATUS_TIMEOUT_MS);
      mistaken.delete(member);
      if (status instanceof RaftKvError) return;
      if (status.clusterId === "" && status.waitingAt !== undefined)
        return void mistaken.set(
          member,
          `${address} is not converting files of etcd, but looks for a running cluster`,
        );
      const difference = describeDataMismatch(
        status,
        requireDefined(this.#convertedCluster, "the files were read"),
      );
      if (difference !== null && status.clusterId !== "" && hasNoMemberAt(status, [...known, address]))
        return void mistaken.set(member, `${address} ${difference}`);
      if (difference !== null)
        throw cannotConvertDirectoryError(stateDirectory, `the member at ${address} ${difference}`);
      if (status.id !== member.id)
        return void mistaken.set(
          member,
          `${address} leads to another member, or has a copy of another member's files`,
        );
      const done = await isDone(status, member);
      if (done === "all") missing.clear();
      else if (done) missing.delete(member);
    };
    for (
      let logAtMs = systemClock.nowMs() + STATUS_TIMEOUT_MS;
      ;
      await pause(systemClock, VOTER_POLL_INTERVAL_MS)
    ) {
      await Promise.all(Array.from(missing, ask));
      if (missing.size === 0) return;
      if (this.#stopSignal.aborted)
        throw new RaftKvError("unavailable", "stopped before the files of etcd were converted");
      if (systemClock.nowMs() < logAtMs) continue;
      const members = Array.from(missing, ({ address }) => address);
      this.#log.info(`waiting until all voters ${what}`, { members });
      for (const reason of mistaken.values())
        this.#log.warn("another server answers for a voter", { reason });
      logAtMs += LOGGING_INTERVAL_WHILE_WAITING_MS;
    }
  }

  #handlers(): Pick<Handlers<"KeyValueStore">, "Status" | "CheckPeer"> {
    const { id, clusterSecretPath } = this.#setupContext;
    const read = (): ConvertedCluster => {
      if (this.#convertedCluster === null)
        throw new RaftKvError("unavailable", `server ${id} is reading etcd's files`);
      return this.#convertedCluster;
    };
    return {
      Status: async () => ({
        id,
        role: "waiting",
        peers: read().sourceDescription,
        pid: process.pid,
        supportedVersion: MAX_SUPPORTED_CLUSTER_VERSION,
      }),
      CheckPeer: async (_, call) => {
        const { auth } = read().state;
        // If the cluster requires no logins, and its members no proof, any caller may fetch the user list, because the
        // members may have no way to prove who they are.
        const mayKnow =
          this.#setupContext.authenticator.isFromServer(call) ||
          !(auth.isEnabled || accessSettingsOf(this.#setupContext).needsMemberProof === "always");
        return {
          secretPath: clusterSecretPath,
          users: mayKnow ? JSON.stringify(authSectionItems(auth)) : "",
        };
      },
    };
  }

  #identity(): ServerIdentity {
    return requireDefined(this.#convertedCluster, "the files were read").identity;
  }

  #firstVoter(): Member {
    return requireDefined(this.#voters[0], "a converted cluster has a voter");
  }

  #isVoter(): boolean {
    return this.#voters.some(({ id }) => id === this.#setupContext.id);
  }
}

async function fetchUsersFromPeer(authenticator: Authenticator, address: string): Promise<AuthState> {
  const { users } = await askIfPeerAuthWouldSucceed(authenticator, address);
  if (users !== "") return decodeAuthState(users, address);
  throw new RaftKvError("failedPrecondition", `${address} does not recognise this server: ${PEER_AUTH_HINT}`);
}

function describeDataMismatch(
  status: ServerStatus,
  { sourceDescription, identity }: ConvertedCluster,
): string | null {
  if (status.clusterId !== "" && status.clusterId !== identity.clusterId)
    return `runs a cluster that did not begin with this member's data (${sourceDescription})`;
  if (status.clusterId === "" && status.peers !== sourceDescription)
    return `has other data (${status.peers}) than this one (${sourceDescription})`;
  return null;
}

/**
 * Throws unless there is only one member, or all members are on this machine. Called if authentication is enabled
 * without certificates or a configured secret, because remote members then cannot authenticate each other.
 */
export function requireMembersOnOneMachine(
  { path }: Pick<EtcdDirectory, "path">,
  members: readonly Member[],
): void {
  const areLocal = members.every(({ address }) => isLocalAddress(address));
  if (members.length === 1 || areLocal) return;
  const why = "authentication is enabled, and then members on several machines need certificates or a secret";
  const how =
    'give them https and --peer-client-cert-auth, or the same ETCD_CLUSTER_SECRET, or run "etcdctl auth disable" at etcd, which still starts on its files';
  throw new RaftKvError("failedPrecondition", `${path} was not converted: ${why}; ${how}`);
}

/**
 * Resolves to whether a process has locked the file. A running etcd holds such a lock on its database. Outside Linux
 * the result is always false, and a running etcd is instead detected by its busy port or by `requireUnchanged`.
 */
export async function isLocked(path: string): Promise<boolean> {
  const [locks, { dev, ino }] = await Promise.all([
    readFile("/proc/locks", "utf8").catch(() => ""),
    stat(path, { bigint: true }),
  ]);
  const device = [(dev >> 8n) & 0xfffn, (dev & 0xffn) | ((dev >> 12n) & 0xfff00n)];
  return locks.includes(` ${device.map((number) => number.toString(16).padStart(2, "0")).join(":")}:${ino} `);
}
