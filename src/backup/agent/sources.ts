/** The members that an agent reads from: those at its addresses, those behind a frontend, and those that a member names. */
import { askAll } from "../../base/ask-all.ts";
import { defined } from "../../base/assert.ts";
import { nullIfExpected, RaftKvError, expectedError } from "../../base/errors.ts";
import { callDirectly, DirectTransport } from "../../client-core/direct.ts";
import { type Account, type Authenticate, Login } from "../../client-core/login.ts";
import { isUnknownCall } from "../../client-core/meaning.ts";
import { reportedVersion, STAMPS_VERSION } from "../../engine/kv/cluster-version.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { NO_CREDENTIALS } from "../../net/credentials.ts";
import type { Dialer } from "../../net/dialer.ts";
import type { CallOptions } from "../../net/grpc/client/client-call.ts";
import { type RequestOf, type ResponseOf, errorOfStatus, nativeRpc } from "../../net/rpc-client.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import type { ServiceRpcs, BackupTarget, LogReply } from "../../net/wire/wire.ts";
import { RPCS } from "../../client-core/rpcs.ts";

const SEARCH_TIMEOUT_MS = 2000;
/** A read on a connection that a firewall has forgotten would otherwise hold up the archive until its timeout. */
const SILENCE_MS = 3000;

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

/** The user for whom an agent calls. */
export interface AgentUser {
  readonly accounts: () => Promise<readonly Account[]>;
  /** Of a login. */
  readonly timeoutMs: number;
}

export class RemoteSources implements Sources {
  all: readonly Source[] = [];
  readonly #dialer: Dialer;
  readonly #user: AgentUser | null;
  readonly #found: Map<string, Found>;
  /** The client addresses of the members, by cluster. They outlast the given addresses that led to them. */
  readonly #members = new Map<string, ReadonlySet<string>>();
  /** The cluster whose log the agent reads. */
  #followed = "";
  readonly #transports = new Map<string, DirectTransport>();
  /** One for each address, so that a member that is cut off, or of another cluster, takes no token from the others. */
  readonly #logins = new Map<string, Login>();
  /** Since the last collection. */
  #receivedBytes = 0;
  #sources = new Map<string, Source>();

  /** Without a user, calls have the credentials of `dialer`. */
  constructor(addresses: readonly string[], dialer: Dialer, user: AgentUser | null) {
    this.#dialer = dialer;
    this.#user = user;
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
    for (const transport of this.#transports.values()) transport.close();
  }

  async #isFrontend(address: string): Promise<boolean> {
    const { memberId, members, clusterId } = await this.#probe(address, nativeRpc("FrontEnd", "Status"));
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
    const status = await this.#probe(address, nativeRpc("KeyValueStore", "Status")).catch(nullIfExpected);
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
    for (const address of this.#transports.keys()) if (!addresses.has(address)) this.#disconnect(address);
    for (const address of this.#logins.keys()) if (!addresses.has(address)) this.#logins.delete(address);
  }

  /** Calls in flight still end. */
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
    if (this.#receivedBytes > COLLECT_AFTER_BYTES) {
      this.#receivedBytes = 0;
      Bun.gc(true);
    }
    const send = (): Promise<ResponseOf<"Backup", M>> =>
      this.#transportTo(address).send(
        nativeRpc("Backup", method),
        request,
        this.#options(address, timeoutMs),
      );
    try {
      return await callDirectly(send, this.#loginAt(address), (account) =>
        this.#authenticate(address, account),
      );
    } catch (error) {
      throw isUnknownCall(error) ? await this.#whyUnimplemented(address) : error;
    }
  }

  async #authenticate(address: string, account: Account): ReturnType<Authenticate> {
    const { timeoutMs } = defined(this.#user, "only a user logs in");
    const options = { timeoutMs, metadata: this.#dialer.credentials(address) };
    const answer = await this.#transportTo(address)
      .send(RPCS.authenticate, account, options)
      .catch(expectedError);
    if (!(answer instanceof RaftKvError)) return answer;
    const code = answer.code === "invalidArgument" ? "permissionDenied" : answer.code;
    throw new RaftKvError(code, `cannot log in: ${answer.message.replace("etcdserver: ", "")}`, {
      cause: answer,
    });
  }

  /** Makes a call without arguments on a connection of its own. */
  async #probe<Response>(address: string, rpc: Rpc<object, Response>): Promise<Response> {
    using transport = this.#newTransport(address);
    return await transport.send(rpc, {}, this.#options(address, SEARCH_TIMEOUT_MS));
  }

  #options(address: string, timeoutMs: number): CallOptions {
    return {
      timeoutMs,
      metadata: this.#loginAt(address)?.credentials(this.#dialer.credentials)(address) ?? [],
    };
  }

  #loginAt(address: string): Login | null {
    if (this.#user === null) return null;
    const login = this.#logins.get(address) ?? new Login(this.#user.accounts, this.#dialer.network.clock);
    this.#logins.set(address, login);
    return login;
  }

  #transportTo(address: string): DirectTransport {
    const transport = this.#transports.get(address) ?? this.#newTransport(address);
    this.#transports.set(address, transport);
    return transport;
  }

  #newTransport(address: string): DirectTransport {
    // A proof of the secret counts only if it was made after the port has opened, so it is made with the connection.
    const metadata = this.#user === null ? this.#dialer.credentials : NO_CREDENTIALS;
    const client = this.#dialer.newClient(address, {
      maxMessageBytes: Infinity,
      silenceMs: SILENCE_MS,
      metadata,
    });
    return new DirectTransport(client, {
      errorOf: (status, isUnprocessed) => errorOfStatus(address, status, isUnprocessed),
      received: (bytes) => (this.#receivedBytes += bytes),
    });
  }
}
