/** The members that an agent reads from: those at its addresses, those behind a frontend, and those that a member names. */
import { askAll } from "../../base/ask-all.ts";
import { nullIfExpected, RaftKvError } from "../../base/errors.ts";
import { reportedVersion, STAMPS_VERSION } from "../../engine/kv/cluster-version.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { Dialer } from "../../net/dialer.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { RpcClient, type RequestOf, type ResponseOf } from "../../net/rpc-client.ts";
import type { ServiceRpcs, BackupTarget, LogReply } from "../../net/wire/wire.ts";

const SEARCH_TIMEOUT_MS = 2000;
/** A read on a connection that a firewall has forgotten would otherwise hold up the archive until its timeout. */
const SILENCE_MS = 3000;
/** A login costs a member a hash of the password. */
const LOGIN_PAUSE_MS = 1000;

/** Each received byte leaves several copies behind, and the collector by itself lets hundreds of megabytes pile up. */
const COLLECT_AFTER_BYTES = 16 * 1024 * 1024;

const NONE: ReadonlySet<string> = new Set();

/** One way to one member. */
export interface Source {
  /** Whether its address is one of the agent's own. Only such a source may lead to another cluster. */
  readonly isGiven: boolean;
  /** Rejects with RaftKvError. */
  call<M extends keyof ServiceRpcs["Backup"]>(
    method: M,
    request: RequestOf<"Backup", M>,
    timeoutMs: number,
  ): Promise<ResponseOf<"Backup", M>>;
}

export interface Sources {
  /** At least one. A source stays the same object while it is in the list. */
  readonly all: readonly Source[];
  /** Looks for members that were added or removed. */
  refresh(): Promise<void>;
}

/** What a given address has last said of itself. */
interface Found {
  /** Behind a frontend. Empty: it is taken for a member. */
  readonly memberIds: readonly MemberId[];
  /** Of a member. */
  readonly clusterId: string | null;
}

export class RemoteSources implements Sources {
  all: readonly Source[] = [];
  readonly #dialer: Dialer;
  readonly #logIn: ((address: string) => Promise<void>) | null;
  readonly #found: Map<string, Found>;
  /** The client addresses of the members, by cluster. They outlast the given addresses that led to them. */
  readonly #members = new Map<string, ReadonlySet<string>>();
  /** The cluster whose log the agent reads. */
  #followed = "";
  readonly #clients = new Map<string, RpcClient<"Backup">>();
  readonly #traffic = { sentBytes: 0, receivedBytes: 0 };
  #sources = new Map<string, Source>();
  #login = { done: Promise.resolve(), atMs: -Infinity };

  /** `logIn` gives `dialer` a new token. It is called when a member refuses a call. */
  constructor(
    addresses: readonly string[],
    dialer: Dialer,
    logIn: ((address: string) => Promise<void>) | null,
  ) {
    this.#dialer = dialer;
    this.#logIn = logIn;
    this.#found = new Map(addresses.map((address) => [address, { memberIds: [], clusterId: null }]));
    this.#list();
  }

  async refresh(): Promise<void> {
    const before = new Map(this.#members);
    const confirmed = new Map<string, ReadonlySet<string>>();
    const search = async (address: string): Promise<void> => {
      if (this.#found.has(address) && (await this.#isFrontend(address))) return;
      const reply = await this.#call(address, "ReadLog", {}, SEARCH_TIMEOUT_MS);
      const named = this.#learn(address, reply);
      if (reply.isCurrent && named.size > 0)
        confirmed.set(reply.clusterId, named.union(confirmed.get(reply.clusterId) ?? NONE));
    };
    await askAll(this.#addresses(), search);
    const wanted = new Set([this.#followed, ...this.#found.values().map(({ clusterId }) => clusterId)]);
    for (const [clusterId, known] of this.#members) {
      // Only a member that is up to date shows that another one was removed.
      const removed = before.get(clusterId)?.difference(confirmed.get(clusterId) ?? known) ?? NONE;
      if (wanted.has(clusterId)) this.#members.set(clusterId, known.difference(removed));
      else this.#members.delete(clusterId);
    }
    this.#list();
  }

  close(): void {
    for (const client of this.#clients.values()) client.close();
  }

  async #isFrontend(address: string): Promise<boolean> {
    const frontEnd = new RpcClient("FrontEnd", address, this.#dialer);
    const { memberId, members, clusterId } = await frontEnd
      .call("Status", {}, SEARCH_TIMEOUT_MS)
      .finally(() => frontEnd.close());
    // This connection was new, so it shows where the name leads now.
    const before = this.#found.get(address)?.clusterId ?? this.#followed;
    if (before !== "" && before !== clusterId) this.#disconnect(address);
    if (memberId !== undefined) return false;
    this.#found.set(address, { memberIds: members.map(({ id }) => id), clusterId: null });
    this.#list();
    return true;
  }

  /** Adds the members that a reply names, and returns them. Ignores another cluster at an address that was not given. */
  #learn(address: string, { clusterId, clientUrls }: LogReply): ReadonlySet<string> {
    const known = this.#members.get(clusterId) ?? NONE;
    if (this.#found.has(address)) this.#found.set(address, { memberIds: [], clusterId });
    else if (!known.has(address)) return NONE;
    const scheme = this.#dialer.tls === null ? "http://" : "https://";
    const others = clientUrls.filter((url) => url.startsWith(scheme)).map((url) => url.slice(scheme.length));
    const named = new Set([address, ...others]);
    this.#members.set(clusterId, known.union(named));
    if (!named.isSubsetOf(known)) this.#list();
    return named;
  }

  #addresses(): ReadonlySet<string> {
    return new Set([...this.#found.keys(), ...this.#members.values().flatMap((members) => members)]);
  }

  /** A member that waits for its cluster lacks the service, too. */
  async #whyUnimplemented(address: string): Promise<RaftKvError> {
    const member = new RpcClient("KeyValueStore", address, this.#dialer);
    const status = await member.call("Status", {}, SEARCH_TIMEOUT_MS).catch(nullIfExpected);
    member.close();
    const tooOld = "runs a release that is too old for a continuous backup";
    return status !== null && reportedVersion(status.supportedVersion) < STAMPS_VERSION
      ? new RaftKvError("failedPrecondition", `${address} ${tooOld}: upgrade the cluster`)
      : new RaftKvError("unavailable", `${address} is still starting, or ${tooOld}`);
  }

  #list(): void {
    const sources = new Map<string, Source>();
    const add = (address: string, to: MemberId | null): void => {
      const name = `${address} ${to}`;
      const source: Source = this.#sources.get(name) ?? {
        isGiven: this.#found.has(address),
        call: async (method, request, timeoutMs) => {
          if (method === "ReadLog")
            this.#followed = (request as Partial<BackupTarget>).clusterId || this.#followed;
          // A report without "to" goes to all members.
          const args = to === null || method === "ReportArchived" ? request : { ...request, to };
          const reply = await this.#call(address, method, args, timeoutMs);
          // The name may have been stale, and only a new connection looks it up again.
          if (
            method === "ReadLog" &&
            this.#followed !== "" &&
            (reply as LogReply).clusterId !== this.#followed
          )
            this.#disconnect(address);
          // A script can replace a member between two refreshes.
          if (method === "ReadLog" && this.#found.get(address)?.clusterId !== null)
            this.#learn(address, reply as LogReply);
          return reply;
        },
      };
      sources.set(name, source);
    };
    for (const [address, { memberIds }] of this.#found)
      for (const id of memberIds.length === 0 ? [null] : memberIds) add(address, id);
    const addresses = this.#addresses();
    for (const address of addresses) if (!this.#found.has(address)) add(address, null);
    this.#sources = sources;
    this.all = [...sources.values()];
    for (const address of this.#clients.keys()) if (!addresses.has(address)) this.#disconnect(address);
  }

  /** Calls in flight still end. */
  #disconnect(address: string): void {
    this.#clients.get(address)?.close();
    this.#clients.delete(address);
  }

  async #call<M extends keyof ServiceRpcs["Backup"]>(
    address: string,
    method: M,
    request: RequestOf<"Backup", M>,
    timeoutMs: number,
  ): Promise<ResponseOf<"Backup", M>> {
    if (this.#traffic.receivedBytes > COLLECT_AFTER_BYTES) {
      this.#traffic.receivedBytes = 0;
      Bun.gc(true);
    }
    const client = this.#clientOf(address);
    try {
      return await client.call(method, request, timeoutMs);
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      if (error.cause instanceof GrpcError && error.cause.status === STATUS.unimplemented)
        throw await this.#whyUnimplemented(address);
      if (error.code !== "permissionDenied" || this.#logIn === null) throw error;
      if (performance.now() > this.#login.atMs + LOGIN_PAUSE_MS)
        this.#login = { done: this.#logIn(address), atMs: performance.now() };
      await this.#login.done;
      // A connection keeps the credentials that it was made with.
      if (this.#clients.get(address) === client) this.#clients.delete(address);
      client.close();
      return this.#clientOf(address).call(method, request, timeoutMs);
    }
  }

  #clientOf(address: string): RpcClient<"Backup"> {
    const client =
      this.#clients.get(address) ??
      new RpcClient("Backup", address, this.#dialer, this.#traffic, { silenceMs: SILENCE_MS });
    this.#clients.set(address, client);
    return client;
  }
}
