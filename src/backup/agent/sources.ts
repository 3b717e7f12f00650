/** Finds the members that a backup agent can read from: at the configured addresses, behind a frontend, or in a member list. */
import { askAll } from "../../base/ask-all.ts";
import { elasticTimeout } from "../../net/grpc/client/round-trips.ts";
import { requireDefined } from "../../base/assert.ts";
import { RaftKvError, raftKvErrorOrRethrow } from "../../base/errors.ts";
import { callWithLoginRetry, SingleAttemptTransport } from "../../client/core/direct.ts";
import { type Account, type Authenticate, LoginManager } from "../../client/core/login.ts";
import { isUnimplemented } from "../../client/core/classify.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { NO_CREDENTIALS } from "../../net/credentials.ts";
import type { Dialer } from "../../net/dialer.ts";
import type { GrpcCallOptions } from "../../net/grpc/client/client-call.ts";
import { type RequestOf, type ResponseOf, errorOfStatus, nativeRpcDescriptor } from "../../net/rpc-client.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import type { ServiceRpcs, BackupTarget, BaseReply, LogReply } from "../../net/wire/wire.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import { snapshotWindowBytes } from "../../net/snapshot-window.ts";
import { takeBaseInChunks } from "../download/legacy-transfers.ts";
import { beginTransfer, type SnapshotTransfer } from "../download/snapshot-download.ts";
import { RPCS } from "../../client/core/rpcs.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";

const DISCOVERY_TIMEOUT_MS = 2000;
/**
 * A connection that receives nothing for this long gets a PING, and is closed if it stays silent for the same time
 * again. Otherwise a read on a connection that a firewall has dropped would stall the backup until the call times out.
 */
const IDLE_CONNECTION_TIMEOUT_MS = 3000;

/** Garbage collection is forced after at most this many received bytes. Otherwise hundreds of megabytes of unused buffers accumulate. */
const FORCE_GC_AFTER_RECEIVED_BYTES = 16 * 1024 * 1024;

const NO_ADDRESSES: ReadonlySet<string> = new Set();

/** A member of the cluster that is backed up. The agent reaches it directly or through a frontend. */
export interface SourceMember {
  /**
   * Whether the address was configured, not discovered. The agent switches to another cluster only if it finds that
   * cluster at a configured address.
   */
  readonly isAtConfiguredAddress: boolean;
  /** Calls a method of the member's Backup service. Rejects with RaftKvError. */
  readonly call: <M extends keyof ServiceRpcs["Backup"]>(
    method: M,
    request: RequestOf<"Backup", M>,
    timeoutMs: number,
  ) => Promise<ResponseOf<"Backup", M>>;
  /** Has the member take a base within `takingMs`. The transfer fails after `silenceMs` without data. Rejects with RaftKvError. */
  takeBase(clusterId: string, takingMs: number, silenceMs: number): Promise<SnapshotTransfer<BaseReply>>;
}

export interface SourceMembers {
  /** The known members, never empty. `discoverMembers` reuses existing instances, so callers can compare them with `===`. */
  readonly all: readonly SourceMember[];
  /** Looks for members that were added or removed. */
  discoverMembers(): Promise<void>;
}

/** What the server at a configured address last reported about itself. */
interface EndpointInfo {
  /** The members behind the address if it is a frontend. Empty if the address is treated as a member. */
  readonly memberIdsBehindFrontend: readonly MemberId[];
  /** The member's cluster id; null for a frontend, or before the first reply. */
  readonly clusterId: string | null;
}

/** How the agent logs in. It tries the `accounts` in order. */
export interface AgentLoginOptions {
  readonly accounts: () => Promise<readonly Account[]>;
  /** The timeout of a login. */
  readonly loginTimeoutMs: number;
}

export class RemoteSourceMembers implements SourceMembers {
  all: readonly SourceMember[] = [];
  readonly #dialer: Dialer;
  readonly #loginOptions: AgentLoginOptions | null;
  readonly #configuredEndpoints: Map<string, EndpointInfo>;
  /** The members' client addresses, by cluster id. They are kept even if the configured addresses stop answering. */
  readonly #addressesByCluster = new Map<string, ReadonlySet<string>>();
  /** The cluster whose log the agent reads. */
  #followedClusterId = "";
  readonly #transports = new Map<string, SingleAttemptTransport>();
  /**
   * The agent logs in separately at each address. A member that is partitioned or belongs to another cluster then
   * cannot invalidate the token that is used for other members.
   */
  readonly #logins = new Map<string, LoginManager>();
  /** Bytes received since the last `Bun.gc()` call. */
  #bytesReceivedSinceForcedGc = 0;
  #sources = new Map<string, SourceMember>();

  /** If `user` is null, the agent does not log in, and calls use the credentials of `dialer`. */
  constructor(addresses: readonly string[], dialer: Dialer, user: AgentLoginOptions | null) {
    this.#dialer = dialer;
    this.#loginOptions = user;
    this.#configuredEndpoints = new Map(
      addresses.map((address) => [address, { memberIdsBehindFrontend: [], clusterId: null }]),
    );
    this.#updateMemberList();
  }

  async discoverMembers(): Promise<void> {
    const before = new Map(this.#addressesByCluster);
    const confirmed = new Map<string, ReadonlySet<string>>();
    const search = async (address: string): Promise<void> => {
      if (this.#configuredEndpoints.has(address) && (await this.#discoverMembersIfFrontend(address))) return;
      const reply = await this.#call(address, "ReadLog", {}, DISCOVERY_TIMEOUT_MS);
      const named = this.#learnMembers(address, reply);
      if (reply.isCurrent && named.size > 0)
        confirmed.set(reply.clusterId, named.union(confirmed.get(reply.clusterId) ?? NO_ADDRESSES));
    };
    await askAll(this.#addresses(), search);
    const wanted = new Set([
      this.#followedClusterId,
      ...this.#configuredEndpoints.values().map(({ clusterId }) => clusterId),
    ]);
    for (const [clusterId, known] of this.#addressesByCluster) {
      // Forget an address only if an up-to-date member no longer lists it, because a stale member list may be
      // incomplete.
      const removed = before.get(clusterId)?.difference(confirmed.get(clusterId) ?? known) ?? NO_ADDRESSES;
      if (wanted.has(clusterId)) this.#addressesByCluster.set(clusterId, known.difference(removed));
      else this.#addressesByCluster.delete(clusterId);
    }
    this.#updateMemberList();
  }

  close(): void {
    for (const transport of this.#transports.values()) transport.close();
  }

  async #discoverMembersIfFrontend(address: string): Promise<boolean> {
    const { memberId, members, clusterId } = await this.#callOnNewConnection(
      address,
      nativeRpcDescriptor("FrontEnd", "Status"),
    );
    // The Status call used a new connection, and so a fresh DNS lookup. If it reached a different cluster than before,
    // the cached connection to this address is stale, so close it.
    const before = this.#configuredEndpoints.get(address)?.clusterId ?? this.#followedClusterId;
    if (before !== "" && before !== clusterId) this.#disconnect(address);
    if (memberId !== undefined) return false;
    this.#configuredEndpoints.set(address, {
      memberIdsBehindFrontend: members.map(({ id }) => id),
      clusterId: null,
    });
    this.#updateMemberList();
    return true;
  }

  /**
   * Records and returns the member addresses that a ReadLog reply lists. The reply is used only if its sender,
   * `address`, is one of the agent's configured endpoints or a known member of the reply's cluster.
   */
  #learnMembers(address: string, { clusterId, clientUrls }: LogReply): ReadonlySet<string> {
    const known = this.#addressesByCluster.get(clusterId) ?? NO_ADDRESSES;
    if (this.#configuredEndpoints.has(address))
      this.#configuredEndpoints.set(address, { memberIdsBehindFrontend: [], clusterId });
    else if (!known.has(address)) return NO_ADDRESSES;
    const scheme = this.#dialer.tls === null ? "http://" : "https://";
    const others = clientUrls.filter((url) => url.startsWith(scheme)).map((url) => url.slice(scheme.length));
    const named = new Set([address, ...others]);
    this.#addressesByCluster.set(clusterId, known.union(named));
    if (!named.isSubsetOf(known)) this.#updateMemberList();
    return named;
  }

  #addresses(): ReadonlySet<string> {
    return new Set([
      ...this.#configuredEndpoints.keys(),
      ...this.#addressesByCluster.values().flatMap((members) => members),
    ]);
  }

  #updateMemberList(): void {
    const sources = new Map<string, SourceMember>();
    const add = (address: string, to: MemberId | null): void => {
      const name = `${address} ${to}`;
      const source: SourceMember = this.#sources.get(name) ?? {
        isAtConfiguredAddress: this.#configuredEndpoints.has(address),
        call: async (method, request, timeoutMs) => {
          if (method === "ReadLog")
            this.#followedClusterId = (request as Partial<BackupTarget>).clusterId || this.#followedClusterId;
          // A progress report names no target member, so that the frontend forwards it to all members.
          const args = to === null || method === "ReportArchived" ? request : { ...request, to };
          const reply = await this.#call(address, method, args, timeoutMs);
          // Reconnect after reaching the wrong cluster, because only a new connection resolves the host name again.
          if (
            method === "ReadLog" &&
            this.#followedClusterId !== "" &&
            (reply as LogReply).clusterId !== this.#followedClusterId
          )
            this.#disconnect(address);
          // Learn addresses from every reply, because a member can be replaced between two runs of `discoverMembers`.
          if (method === "ReadLog" && this.#configuredEndpoints.get(address)?.clusterId !== null)
            this.#learnMembers(address, reply as LogReply);
          return reply;
        },
        takeBase: (clusterId, takingMs, silenceMs) =>
          this.#streamBase(address, { clusterId, ...(to !== null && { to }) }, takingMs, silenceMs).catch(
            (error: unknown) => {
              if (!isUnimplemented(error)) throw error;
              return takeBaseInChunks(source, clusterId, takingMs, silenceMs);
            },
          ),
      };
      sources.set(name, source);
    };
    for (const [address, { memberIdsBehindFrontend }] of this.#configuredEndpoints)
      for (const id of memberIdsBehindFrontend.length === 0 ? [null] : memberIdsBehindFrontend)
        add(address, id);
    const addresses = this.#addresses();
    for (const address of addresses) if (!this.#configuredEndpoints.has(address)) add(address, null);
    this.#sources = sources;
    this.all = [...sources.values()];
    for (const address of this.#transports.keys()) if (!addresses.has(address)) this.#disconnect(address);
    for (const address of this.#logins.keys()) if (!addresses.has(address)) this.#logins.delete(address);
  }

  /** Closes the connection to `address` after its in-flight calls finish. */
  #disconnect(address: string): void {
    this.#transports.get(address)?.close();
    this.#transports.delete(address);
  }

  async #call<M extends keyof ServiceRpcs["Backup"]>(
    address: string,
    method: M,
    request: RequestOf<"Backup", M>,
    timeoutMs: number,
  ): Promise<ResponseOf<"Backup", M>> {
    this.#collectGarbageIfDue();
    const send = (): Promise<ResponseOf<"Backup", M>> =>
      this.#transportTo(address).send(
        nativeRpcDescriptor("Backup", method),
        request,
        this.#buildCallOptions(address, timeoutMs),
      );
    try {
      return await this.#withLoginRetry(address, send);
    } catch (error) {
      if (!isUnimplemented(error)) throw error;
      throw new RaftKvError("unavailable", `${address} is still starting, or offers no continuous backup`);
    }
  }

  async #streamBase(
    address: string,
    target: BackupTarget,
    takingMs: number,
    silenceMs: number,
  ): Promise<SnapshotTransfer<BaseReply>> {
    const rpc = nativeRpcDescriptor("Backup", "StreamBase");
    const transfer = await this.#withLoginRetry(address, () => {
      const options = { metadata: this.#loginMetadata(address), windowBytes: snapshotWindowBytes() };
      return beginTransfer(this.#transportTo(address).download(rpc, target, options), takingMs, silenceMs);
    });
    const { base } = transfer.head;
    if (base) return { ...transfer, head: base, chunks: this.#withGarbageCollection(transfer.chunks) };
    transfer[Symbol.dispose]();
    throw new RaftKvError("unavailable", `${address}: invalid response`);
  }

  async *#withGarbageCollection(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    for await (const chunk of chunks) {
      this.#bytesReceivedSinceForcedGc += chunk.length;
      yield chunk;
      this.#collectGarbageIfDue();
    }
  }

  #collectGarbageIfDue(): void {
    const dueBytes = Math.min(FORCE_GC_AFTER_RECEIVED_BYTES, memoryShares.get().queueBytes);
    if (this.#bytesReceivedSinceForcedGc <= dueBytes) return;
    this.#bytesReceivedSinceForcedGc = 0;
    Bun.gc(true);
  }

  #withLoginRetry<Response>(address: string, send: () => Promise<Response>): Promise<Response> {
    return callWithLoginRetry(send, this.#getOrCreateLoginManager(address), (account) =>
      this.#authenticate(address, account),
    );
  }

  async #authenticate(address: string, account: Account): ReturnType<Authenticate> {
    const { loginTimeoutMs } = requireDefined(this.#loginOptions, "only a user logs in");
    const options = { timeoutMs: loginTimeoutMs, metadata: this.#dialer.credentials(address) };
    const answer = await this.#transportTo(address)
      .send(RPCS.authenticate, account, options)
      .catch(raftKvErrorOrRethrow);
    if (!(answer instanceof RaftKvError)) return answer;
    const code = answer.code === "invalidArgument" ? "permissionDenied" : answer.code;
    throw new RaftKvError(code, `cannot log in: ${answer.message.replace("etcdserver: ", "")}`, {
      cause: answer,
    });
  }

  /** Calls `rpc` with an empty request, and closes the connection afterwards. */
  async #callOnNewConnection<Response>(address: string, rpc: Rpc<object, Response>): Promise<Response> {
    using transport = this.#newTransport(address);
    return await transport.send(rpc, {}, this.#buildCallOptions(address, DISCOVERY_TIMEOUT_MS));
  }

  #buildCallOptions(address: string, timeoutMs: number): GrpcCallOptions {
    return { ...elasticTimeout(timeoutMs), metadata: this.#loginMetadata(address) };
  }

  #loginMetadata(address: string): Metadata {
    return (
      this.#getOrCreateLoginManager(address)?.credentialsProvider(this.#dialer.credentials)(address) ?? []
    );
  }

  #getOrCreateLoginManager(address: string): LoginManager | null {
    if (this.#loginOptions === null) return null;
    const login =
      this.#logins.get(address) ?? new LoginManager(this.#loginOptions.accounts, this.#dialer.network.clock);
    this.#logins.set(address, login);
    return login;
  }

  #transportTo(address: string): SingleAttemptTransport {
    const transport = this.#transports.get(address) ?? this.#newTransport(address);
    this.#transports.set(address, transport);
    return transport;
  }

  #newTransport(address: string): SingleAttemptTransport {
    // `metadata` is a function, so each connection gets fresh credentials. They may contain a timestamped HMAC of the
    // cluster secret (auth/cluster-secret.ts), and a restarted server rejects an HMAC from before its start.
    const metadata = this.#loginOptions === null ? this.#dialer.credentials : NO_CREDENTIALS;
    const client = this.#dialer.newClient(address, {
      maxMessageBytes: Infinity,
      keepaliveIntervalMs: IDLE_CONNECTION_TIMEOUT_MS,
      // A batch of the log that exceeds the window would take a second round trip.
      streamWindowBytes: snapshotWindowBytes(),
      metadata,
    });
    return new SingleAttemptTransport(client, {
      toCallerError: (status, isUnprocessed) => errorOfStatus(address, status, isUnprocessed),
      onBytesReceived: (bytes) => (this.#bytesReceivedSinceForcedGc += bytes),
    });
  }
}
