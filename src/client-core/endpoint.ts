/** One connection to a member or a frontend. It is never made again: a new connection may reach another program, and gets a new Endpoint. */
import type * as Grpc from "@grpc/grpc-js";
import { STATUS } from "../net/grpc/status.ts";
import type { Rpc } from "../net/wire/rpc.ts";
import { leftMs, onAbort, type Budget } from "./budget.ts";
import { callUnary, type Attempt } from "./unary.ts";
import type { Channel } from "./channel.ts";
import { KvError } from "./errors.ts";
import { failureOf } from "./failure.ts";
import { endingOf, isCertificateRefusal } from "./meaning.ts";
import { RPCS } from "./rpcs.ts";
import { CHECK_MS, Silence } from "./silence.ts";
import { tlsProblemOf } from "./tls-problem.ts";

/** How long a connection with only watches may be silent before it is probed. */
const IDLE_MS = 2000;

export type Headers = Readonly<Record<string, string>>;

export interface Dialing {
  /** A parameter, because members load this module, and must not load the library. */
  readonly grpc: typeof Grpc;
  /** `round`: how often the address has been left before. Each round prefers another IP address of its name. */
  readonly dial: (address: string, round: number) => Channel;
  /** Returns the metadata of every call. */
  readonly headersOf: (address: string) => Headers;
  /** Called when either side refuses the TLS of the other. With it, such an endpoint counts as unavailable: certificates get replaced. */
  readonly onTlsFailure?: (address: string, error: KvError) => void;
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
  readonly #channel: Channel;
  readonly #silence: Silence;
  readonly #probeMs: number;
  readonly #calls = new Set<OpenCall>();
  #checks: ReturnType<typeof setInterval> | undefined;
  #heardMs = 0;
  #asking: Promise<void> | null = null;
  #askAgain: ReturnType<typeof setTimeout> | undefined;
  #isProbing = false;
  #isAbandoned = false;

  /** `probeMs`: how long the other side may take for a call that needs no work. */
  constructor(dialing: Dialing, address: string, probeMs: number, round: number = 0) {
    this.address = address;
    this.#dialing = dialing;
    this.#probeMs = probeMs;
    this.#channel = dialing.dial(address, round);
    this.#silence = new Silence(probeMs);
  }

  /** Instead of `open`, for calls that are sent once: connects without a call, and never probes. */
  async connect(budget: Budget): Promise<"connected" | "failed" | "silent"> {
    const { IDLE, CONNECTING, READY } = this.#dialing.grpc.connectivityState;
    const channel = this.#channel.client.getChannel();
    for (;;) {
      const state = channel.getConnectivityState(true);
      if (state === READY) this.#channel.pin();
      if (state !== IDLE && state !== CONNECTING) return state === READY ? "connected" : "failed";
      if (leftMs(budget) === 0) return "silent";
      await new Promise((resolve) =>
        channel.watchConnectivityState(state, Date.now() + leftMs(budget), resolve),
      );
    }
  }

  /** Connects, and finds out what the other side is. Rejects with KvError. */
  async open(signal: AbortSignal): Promise<void> {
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
      throw this.#tlsFailure(attempt.error) ?? failureOf(attempt.error, this).error;
    }
    this.#channel.pin();
    if (!this.#isAbandoned) this.#checks = setInterval(() => this.#check(), CHECK_MS).unref();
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
      if (!this.#isAbandoned) this.#askAgain = setTimeout(() => (this.#asking = null), IDLE_MS).unref();
    };
    return (this.#asking ??= this.isRaftKv ? ask() : Promise.resolve());
  }

  get tlsError(): Error | null {
    return this.#channel.tlsError;
  }

  get isUsable(): boolean {
    const { READY } = this.#dialing.grpc.connectivityState;
    return !this.#isAbandoned && this.#channel.client.getChannel().getConnectivityState(false) === READY;
  }

  /** Makes one attempt. Never rejects. */
  send<Request, Response>(
    rpc: Rpc<Request, Response>,
    request: Request,
    budget: Budget,
    { headers = {}, until }: { readonly headers?: Headers; readonly until?: AbortSignal | undefined } = {},
  ): Promise<Attempt<Response>> {
    return new Promise((resolve) => {
      const message = rpc.requestSerialize(request);
      const requestBytes = message.length;
      const sent = { message, metadata: this.#metadata(headers), timeoutMs: leftMs(budget) };
      const cancel = callUnary(this.#channel.client.getChannel(), rpc, sent, (attempt) => {
        for (const each of forget) each();
        this.#silence.callEnded(requestBytes);
        if ("response" in attempt) this.#answered();
        this.#ended(open);
        resolve(attempt);
      });
      this.#silence.callStarted(requestBytes);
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
    const stream = this.#channel.client.makeBidiStreamRequest(
      path,
      requestSerialize,
      responseDeserialize,
      this.#metadata({}),
    );
    const open = { sentMs: Infinity, cancel: (): void => stream.cancel() };
    this.#calls.add(open);
    stream.on("data", () => this.#answered());
    stream.once("status", () => {
      this.#ended(open);
      // grpc-js reports a cancellation in the turn in which a stream was made, but starts the stream all the same.
      setImmediate(open.cancel);
    });
    return stream;
  }

  /** Ends the calls that can go elsewhere, and closes the connection after the others. */
  abandon(): void {
    this.#isAbandoned = true;
    clearInterval(this.#checks);
    clearTimeout(this.#askAgain);
    for (const { cancel } of this.#calls) cancel?.();
    if (this.#calls.size === 0) this.#channel.close();
  }

  #ended(call: OpenCall): void {
    this.#calls.delete(call);
    if (this.#isAbandoned && this.#calls.size === 0) this.#channel.close();
  }

  #answered(): void {
    this.#heardMs = performance.now();
    this.#silence.answered();
  }

  /** A paused member and a dead link close no connection. So a time without answers is probed. */
  #check(): void {
    this.#silence.check(this.#channel.receivedBytes);
    if (this.#isProbing && this.#silence.isTooLong) return this.abandon();
    const nowMs = performance.now();
    const silentMs = nowMs - this.#heardMs;
    if (this.#isProbing || this.#calls.size === 0 || silentMs < CHECK_MS) return;
    if (silentMs < IDLE_MS && [...this.#calls].every(({ sentMs }) => nowMs - sentMs < CHECK_MS)) return;
    void this.#probe();
  }

  /** Makes a call that also fails without a leader. It has no deadline, because it may wait behind large messages. */
  async #probe(): Promise<void> {
    const sentMs = performance.now();
    this.#isProbing = true;
    this.#silence.probeStarted();
    const attempt = await this.send(RPCS.members, {}, { deadline: Infinity });
    this.#isProbing = false;
    if ("response" in attempt || failureOf(attempt.error, this).remedy !== "otherMember") this.#answered();
    else if (this.#heardMs < sentMs) this.abandon();
  }

  /** Returns the failure of the first call if TLS may be its cause, and reports it if that is certain. */
  #tlsFailure(status: Grpc.ServiceError): KvError | null {
    const { onTlsFailure } = this.#dialing;
    if (onTlsFailure === undefined) return null;
    const { tlsError, tlsAdvice } = this.#channel;
    // RaftKV accepts the connection, so that it can tell the client what is wrong.
    const isRefused = isCertificateRefusal(endingOf(status));
    const problem = isRefused ? status.details : tlsProblemOf(tlsError);
    if (problem === null) {
      if (status.code !== STATUS.unavailable || tlsAdvice === undefined) return null;
      return new KvError("unavailable", `${this.address} has closed the connection: ${tlsAdvice}`, {
        cause: status,
      });
    }
    const error = new KvError("unavailable", `${this.address}: ${problem}`, { cause: tlsError ?? status });
    // Another IP address of the name may only be slow.
    if (status.code !== STATUS.deadlineExceeded) onTlsFailure(this.address, error);
    return error;
  }

  #metadata(headers: Headers): Grpc.Metadata {
    const metadata = new this.#dialing.grpc.Metadata();
    for (const each of [this.#dialing.headersOf(this.address), headers])
      for (const [name, value] of Object.entries(each)) metadata.set(name, value);
    return metadata;
  }
}
