/** One connection to a member or a frontend. It is never made again: a new connection may reach another program, and gets a new Endpoint. */
import type * as Grpc from "@grpc/grpc-js";
import { STATUS } from "../net/grpc/status.ts";
import { leftMs, onAbort, type Budget } from "./budget.ts";
import { callUnary, type Attempt } from "./unary.ts";
import { failureOf } from "./failure.ts";
import { RPCS, type Rpc } from "./rpcs.ts";

const CHECK_MS = 500;
/** How long a connection with only watches may be silent before it is probed. */
const IDLE_MS = 2000;

const CHANNEL_OPTIONS: Grpc.ChannelOptions = {
  "grpc.max_receive_message_length": -1,
  "grpc.enable_http_proxy": 0,
  // Only Connection knows what may be sent again.
  "grpc.enable_retries": 0,
  "grpc.enable_channelz": 0,
  "grpc.service_config_disable_resolution": 1,
  // A shared connection would outlive its Endpoint.
  "grpc.use_local_subchannel_pool": 1,
};

export type Headers = Readonly<Record<string, string>>;

export interface Dialing {
  /** A parameter, because members load this module, and must not load the library. */
  readonly grpc: typeof Grpc;
  readonly credentialsOf: (address: string) => Grpc.ChannelCredentials;
  readonly optionsOf?: (address: string) => Grpc.ChannelOptions;
  /** Returns the metadata of every call. */
  readonly headersOf: (address: string) => Headers;
  /** Returns the target of the channel. Absent: the library looks the address up. */
  readonly targetOf?: (address: string) => string;
}

interface OpenCall {
  /** Infinity for a stream. */
  readonly sentMs: number;
  /** null: it cannot be repeated elsewhere, so it waits for its answer. */
  readonly cancel: (() => void) | null;
}

export class Endpoint {
  readonly address: string;
  isRaftKv = false;
  /** A write can be repeated at the endpoints with the same scope. undefined: at none. */
  retryScope: string | undefined;
  /** The id of the cluster from which this one has taken over, in hexadecimal. */
  continues: string | undefined;
  /** The user that the client's certificate names. */
  user = "";
  readonly #dialing: Dialing;
  readonly #client: Grpc.Client;
  readonly #probeMs: number;
  readonly #calls = new Set<OpenCall>();
  #checks: ReturnType<typeof setInterval> | undefined;
  #heardMs = 0;
  #asking: Promise<void> | null = null;
  #isProbing = false;
  #isAbandoned = false;

  /** `probeMs`: how long the other side may take for a call that needs no work. */
  constructor(dialing: Dialing, address: string, probeMs: number) {
    this.address = address;
    this.#dialing = dialing;
    this.#probeMs = probeMs;
    this.#client = new dialing.grpc.Client(
      dialing.targetOf?.(address) ?? `dns:${address}`,
      dialing.credentialsOf(address),
      { ...CHANNEL_OPTIONS, ...dialing.optionsOf?.(address) },
    );
  }

  /** Instead of `open`, for calls that are sent once: connects without a call, and never probes. */
  async connect(budget: Budget): Promise<"connected" | "failed" | "silent"> {
    const { IDLE, CONNECTING, READY } = this.#dialing.grpc.connectivityState;
    const channel = this.#client.getChannel();
    for (;;) {
      const state = channel.getConnectivityState(true);
      if (state !== IDLE && state !== CONNECTING) return state === READY ? "connected" : "failed";
      if (leftMs(budget) === 0) return "silent";
      await new Promise((resolve) =>
        channel.watchConnectivityState(state, Date.now() + leftMs(budget), resolve),
      );
    }
  }

  /** Connects, and finds out what the other side is. Rejects with KvError. */
  async open(signal: AbortSignal): Promise<void> {
    this.#checks = setInterval(() => void this.#check(), CHECK_MS).unref();
    const attempt = await this.send(RPCS.whoAmI, {}, { deadline: performance.now() + this.#probeMs, signal });
    if ("response" in attempt) {
      this.continues = attempt.response.continues;
      [this.isRaftKv, this.retryScope, this.user] = [
        true,
        attempt.response.retryScope,
        attempt.response.user,
      ];
    } else if (attempt.error.code !== STATUS.unimplemented) {
      this.abandon();
      throw failureOf(attempt.error, this).error;
    }
  }

  /** A member that is starting and a frontend without members have no scope yet. After a linearizable read they know it. Never rejects. */
  askForScope(): Promise<void> {
    const ask = async (): Promise<void> => {
      const budget = { deadline: Infinity };
      const read = await this.send(RPCS.members, { linearizable: true }, budget);
      if (this.#isAbandoned || ("error" in read && failureOf(read.error, this).remedy === "otherMember"))
        return this.abandon();
      const attempt = await this.send(RPCS.whoAmI, {}, budget);
      if ("response" in attempt) this.retryScope = attempt.response.retryScope;
      // An upgrade can finish while this connection lasts.
      setTimeout(() => (this.#asking = null), IDLE_MS).unref();
    };
    return (this.#asking ??= this.isRaftKv ? ask() : Promise.resolve());
  }

  get isUsable(): boolean {
    const { READY } = this.#dialing.grpc.connectivityState;
    return !this.#isAbandoned && this.#client.getChannel().getConnectivityState(false) === READY;
  }

  /** Makes one attempt. Never rejects. */
  send<Request, Response>(
    rpc: Rpc<Request, Response>,
    request: Request,
    budget: Budget,
    { headers = {}, until }: { readonly headers?: Headers; readonly until?: AbortSignal | undefined } = {},
  ): Promise<Attempt<Response>> {
    return new Promise((resolve) => {
      const sent = { request, metadata: this.#metadata(headers), timeoutMs: leftMs(budget) };
      const cancel = callUnary(this.#client.getChannel(), rpc, sent, (attempt) => {
        for (const each of forget) each();
        if ("response" in attempt) this.#heardMs = performance.now();
        this.#ended(open);
        resolve(attempt);
      });
      // With `until`, the call outlasts this endpoint.
      const open = { sentMs: performance.now(), cancel: until === undefined ? cancel : null };
      this.#calls.add(open);
      const forget = [onAbort(budget.signal, cancel), onAbort(until, cancel)];
    });
  }

  /** The stream fails when the endpoint is abandoned. */
  stream<Request, Response>({
    path,
    requestSerialize,
    responseDeserialize,
  }: Rpc<Request, Response>): Grpc.ClientDuplexStream<Request, Response> {
    const stream = this.#client.makeBidiStreamRequest(
      path,
      requestSerialize,
      responseDeserialize,
      this.#metadata({}),
    );
    const open = { sentMs: Infinity, cancel: (): void => stream.cancel() };
    this.#calls.add(open);
    stream.on("data", () => (this.#heardMs = performance.now()));
    stream.on("status", () => this.#ended(open));
    return stream;
  }

  /** Ends the calls that can go elsewhere, and closes the connection after the others. */
  abandon(): void {
    this.#isAbandoned = true;
    clearInterval(this.#checks);
    for (const { cancel } of this.#calls) cancel?.();
    if (this.#calls.size === 0) this.#client.close();
  }

  #ended(call: OpenCall): void {
    this.#calls.delete(call);
    if (this.#isAbandoned && this.#calls.size === 0) this.#client.close();
  }

  /** A paused member and a dead link close no connection. So a silence is probed, with a call that also fails without a leader. */
  async #check(): Promise<void> {
    const nowMs = performance.now();
    const silentMs = nowMs - this.#heardMs;
    if (this.#isProbing || this.#calls.size === 0 || silentMs < CHECK_MS) return;
    if (silentMs < IDLE_MS && [...this.#calls].every(({ sentMs }) => nowMs - sentMs < CHECK_MS)) return;
    this.#isProbing = true;
    const attempt = await this.send(RPCS.members, {}, { deadline: nowMs + this.#probeMs });
    this.#isProbing = false;
    if ("response" in attempt || failureOf(attempt.error, this).remedy !== "otherMember")
      this.#heardMs = performance.now();
    else if (this.#heardMs < nowMs) this.abandon();
  }

  #metadata(headers: Headers): Grpc.Metadata {
    const metadata = new this.#dialing.grpc.Metadata();
    for (const each of [this.#dialing.headersOf(this.address), headers])
      for (const [name, value] of Object.entries(each)) metadata.set(name, value);
    return metadata;
  }
}
