/**
 * One connection to a member or a frontend. An Endpoint never reconnects, because a new connection could reach a
 * different server at the same address.
 */
import type * as Grpc from "@grpc/grpc-js";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import { STATUS } from "../../net/grpc/status.ts";
import type { Rpc } from "../../net/wire/rpc.ts";
import { timeLeftMs, subscribeToAbort, type TimeBudget } from "./budget.ts";
import { startUnaryCall, type UnaryOutcome } from "./unary.ts";
import type { Channel } from "./channel.ts";
import { KvError } from "./errors.ts";
import { toAttemptFailure } from "./failure.ts";
import { errorStatusOf, isCertificateRefusal } from "./classify.ts";
import { RPCS } from "./rpcs.ts";
import { LIVENESS_CHECK_INTERVAL_MS, SilenceDetector } from "./silence.ts";
import { explainTlsMisconfiguration } from "./tls-problem.ts";

/** A connection that carries only watches gets a liveness probe after this long without a response. */
const IDLE_PROBE_AFTER_MS = 2000;
/** A new connection needs four round trips until its first answer. The rest allows for lost packets. */
const ROUND_TRIPS_TO_OPEN = 8;

type WhoAmIResponse = ReturnType<typeof RPCS.whoAmI.responseDeserialize>;

export type Headers = Readonly<Record<string, string>>;

export interface DialSettings {
  /**
   * The grpc-js library. It is injected rather than imported, so that server processes can use this module without
   * loading grpc-js.
   */
  readonly grpc: typeof Grpc;
  /**
   * Opens a channel. `round` is the number of earlier dials of this address, and selects which of the host's IP
   * addresses to try first.
   */
  readonly dial: (address: string, round: number) => Channel;
  /** Returns the gRPC metadata to send with each call to `address`. */
  readonly metadataFor: (address: string) => Headers;
  /**
   * Called when the client or the server rejects the other's TLS setup. If this callback is set, such failures are
   * retried as "unavailable", because a certificate may be renewed meanwhile.
   */
  readonly onTlsFailure?: (address: string, error: KvError) => void;
}

interface InFlightCall {
  /**
   * When the call was sent. A call that waits long for its answer triggers a liveness probe. A stream is meant to stay
   * open, so it has Infinity here.
   */
  readonly sentAtMs: number;
  /** Cancels the call when the endpoint is abandoned; null if the call cannot be retried elsewhere, and so must keep waiting. */
  readonly cancel: (() => void) | null;
}

export class Endpoint {
  readonly address: string;
  isRaftKv = false;
  /**
   * Identifies the servers that share this endpoint's record of recent writes. A write can safely be retried at any
   * endpoint with the same scope. It is undefined if this endpoint does not deduplicate retries.
   */
  retryScope: string | undefined;
  /** If this endpoint's cluster is a standby that has taken over, the hexadecimal id of its former source cluster. */
  standbySourceClusterId: string | undefined;
  /** The user name that the server has taken from this client's TLS certificate. */
  user = "";
  readonly #dialSettings: DialSettings;
  readonly #channel: Channel;
  readonly #serverSilenceDetector: SilenceDetector;
  readonly #livenessTimeoutMs: number;
  readonly #inFlightCalls = new Set<InFlightCall>();
  #livenessTimer: ReturnType<typeof setInterval> | undefined;
  #lastAnswerAtMs = 0;
  #retryScopeRequest: Promise<void> | null = null;
  #retryScopeCacheTimer: ReturnType<typeof setTimeout> | undefined;
  #isProbing = false;
  #isAbandoned = false;

  /** `probeMs` is the timeout of the cheap calls that check whether a near server is alive. */
  constructor(dialing: DialSettings, address: string, probeMs: number, round: number = 0) {
    this.address = address;
    this.#dialSettings = dialing;
    this.#livenessTimeoutMs = probeMs;
    this.#channel = dialing.dial(address, round);
    this.#serverSilenceDetector = new SilenceDetector(probeMs);
  }

  /** Only establishes the connection, for a call that is never retried. Unlike `open`, it sends no probes to the server. */
  async connect(budget: TimeBudget): Promise<"connected" | "failed" | "silent"> {
    const { IDLE, CONNECTING, READY } = this.#dialSettings.grpc.connectivityState;
    const channel = this.#channel.client.getChannel();
    for (;;) {
      const state = channel.getConnectivityState(true);
      if (state === READY) this.#channel.forbidReconnect();
      if (state !== IDLE && state !== CONNECTING) return state === READY ? "connected" : "failed";
      if (timeLeftMs(budget) === 0) return "silent";
      await new Promise((resolve) =>
        channel.watchConnectivityState(state, Date.now() + timeLeftMs(budget), resolve),
      );
    }
  }

  /** Connects, learns whether the server is RaftKV or etcd, and starts the liveness probes. Rejects with KvError. */
  async open(signal: AbortSignal): Promise<void> {
    const beganAtMs = performance.now();
    const deadline = (): number =>
      beganAtMs + Math.max(this.#livenessTimeoutMs, ROUND_TRIPS_TO_OPEN * this.roundTripMs);
    const ask = (): Promise<UnaryOutcome<WhoAmIResponse>> =>
      this.send(RPCS.whoAmI, {}, { deadline: deadline(), signal });
    const firstDeadline = deadline();
    let attempt = await ask();
    // The handshakes may have shown meanwhile that the server is far away.
    if ("error" in attempt && attempt.error.code === STATUS.deadlineExceeded && deadline() > firstDeadline)
      attempt = await ask();
    this.#serverSilenceDetector.timeoutMs = callTimeoutMs(this.#livenessTimeoutMs, this.roundTripMs);
    if ("response" in attempt) {
      this.standbySourceClusterId = attempt.response.continues;
      [this.isRaftKv, this.retryScope, this.user] = [
        true,
        attempt.response.retryScope,
        attempt.response.user,
      ];
    } else if (attempt.error.code !== STATUS.unimplemented) {
      this.abandon();
      throw this.#diagnoseTlsFailure(attempt.error) ?? toAttemptFailure(attempt.error, this).error;
    }
    this.#channel.forbidReconnect();
    if (!this.#isAbandoned)
      this.#livenessTimer = setInterval(() => this.#checkLiveness(), LIVENESS_CHECK_INTERVAL_MS).unref();
  }

  /**
   * Fetches `retryScope` again, and never rejects. A starting member, or a frontend without members, does not know its
   * scope until it has served a linearizable read. Such a read is therefore sent first.
   */
  refreshRetryScope(): Promise<void> {
    const ask = async (): Promise<void> => {
      const budget = { deadline: Infinity };
      const read = await this.send(RPCS.members, { linearizable: true }, budget);
      if (
        this.#isAbandoned ||
        ("error" in read && toAttemptFailure(read.error, this).remedy === "otherMember")
      )
        return this.abandon();
      const attempt = await this.send(RPCS.whoAmI, {}, budget);
      if ("response" in attempt) this.retryScope = attempt.response.retryScope;
      // Cache the answer only briefly. A cluster in a rolling upgrade may report no retry scope now, but have one once
      // the upgrade finishes.
      if (!this.#isAbandoned)
        this.#retryScopeCacheTimer = setTimeout(
          () => (this.#retryScopeRequest = null),
          IDLE_PROBE_AFTER_MS,
        ).unref();
    };
    return (this.#retryScopeRequest ??= this.isRaftKv ? ask() : Promise.resolve());
  }

  get roundTripMs(): number {
    return this.#channel.roundTripMs;
  }

  get tlsError(): Error | null {
    return this.#channel.tlsError;
  }

  get isUsable(): boolean {
    const { READY } = this.#dialSettings.grpc.connectivityState;
    return !this.#isAbandoned && this.#channel.client.getChannel().getConnectivityState(false) === READY;
  }

  /** Sends a unary call once, without retries. Never rejects. */
  send<Request, Response>(
    rpc: Rpc<Request, Response>,
    request: Request,
    budget: TimeBudget,
    { headers = {}, until }: { readonly headers?: Headers; readonly until?: AbortSignal | undefined } = {},
  ): Promise<UnaryOutcome<Response>> {
    return new Promise((resolve) => {
      const message = rpc.requestSerialize(request);
      const requestBytes = message.length;
      const sent = { message, metadata: this.#toGrpcMetadata(headers), timeoutMs: timeLeftMs(budget) };
      const cancel = startUnaryCall(this.#channel.client.getChannel(), rpc, sent, (attempt) => {
        for (const each of forget) each();
        this.#serverSilenceDetector.recordCallEnd(requestBytes);
        if ("response" in attempt) this.#recordAnswer();
        this.#removeCall(open);
        resolve(attempt);
      });
      this.#serverSilenceDetector.recordCallStart(requestBytes);
      // `abandon` cancels the calls in flight, but must spare a write that cannot be retried elsewhere. Callers pass
      // `until` only for those writes. They are cancelled by their abort signals, but never by `abandon`.
      const open = { sentAtMs: performance.now(), cancel: until === undefined ? cancel : null };
      this.#inFlightCalls.add(open);
      const forget = [subscribeToAbort(budget.signal, cancel), subscribeToAbort(until, cancel)];
    });
  }

  /** Opens a bidirectional stream. The stream is cancelled if this endpoint is abandoned (see `abandon`). */
  openStream<Request, Response>({
    path,
    requestSerialize,
    responseDeserialize,
  }: Rpc<Request, Response>): Grpc.ClientDuplexStream<Request, Response> {
    const stream = this.#channel.client.makeBidiStreamRequest(
      path,
      requestSerialize,
      responseDeserialize,
      this.#toGrpcMetadata({}),
    );
    const open = { sentAtMs: Infinity, cancel: (): void => stream.cancel() };
    this.#inFlightCalls.add(open);
    stream.on("data", () => this.#recordAnswer());
    stream.once("status", () => {
      this.#removeCall(open);
      // Cancel the stream again. If it was cancelled right after its creation, grpc-js reports the cancellation but
      // still starts the stream.
      setImmediate(open.cancel);
    });
    return stream;
  }

  /** Cancels the calls that can be retried elsewhere, and closes the connection once the remaining calls have ended. */
  abandon(): void {
    this.#isAbandoned = true;
    clearInterval(this.#livenessTimer);
    clearTimeout(this.#retryScopeCacheTimer);
    for (const { cancel } of this.#inFlightCalls) cancel?.();
    if (this.#inFlightCalls.size === 0) this.#channel.close();
  }

  #removeCall(call: InFlightCall): void {
    this.#inFlightCalls.delete(call);
    if (this.#isAbandoned && this.#inFlightCalls.size === 0) this.#channel.close();
  }

  #recordAnswer(): void {
    this.#lastAnswerAtMs = performance.now();
    this.#serverSilenceDetector.recordAnswer();
  }

  /**
   * Probes a silent endpoint, and abandons it if the probe times out. Probing is needed because the connection stays
   * open when the member is paused or the network drops all packets.
   */
  #checkLiveness(): void {
    this.#serverSilenceDetector.updateSilentTime(this.#channel.receivedBytes);
    if (this.#isProbing && this.#serverSilenceDetector.hasTimedOut) return this.abandon();
    const nowMs = performance.now();
    const silentMs = nowMs - this.#lastAnswerAtMs;
    if (this.#isProbing || this.#inFlightCalls.size === 0 || silentMs < LIVENESS_CHECK_INTERVAL_MS) return;
    if (
      silentMs < IDLE_PROBE_AFTER_MS &&
      [...this.#inFlightCalls].every(({ sentAtMs }) => nowMs - sentAtMs < LIVENESS_CHECK_INTERVAL_MS)
    )
      return;
    void this.#probe();
  }

  /** Checks that the member responds and has a leader. The call has no deadline, because it may queue behind large messages. */
  async #probe(): Promise<void> {
    const sentMs = performance.now();
    this.#isProbing = true;
    this.#serverSilenceDetector.recordProbeStart();
    const attempt = await this.send(RPCS.members, {}, { deadline: Infinity });
    this.#isProbing = false;
    if ("response" in attempt || toAttemptFailure(attempt.error, this).remedy !== "otherMember")
      this.#recordAnswer();
    else if (this.#lastAnswerAtMs < sentMs) this.abandon();
  }

  /**
   * Returns an error with advice on TLS settings if they may have caused the failed call, or else null. Also calls
   * `onTlsFailure` if TLS is certainly the cause.
   */
  #diagnoseTlsFailure(status: Grpc.ServiceError): KvError | null {
    const { onTlsFailure } = this.#dialSettings;
    if (onTlsFailure === undefined) return null;
    const { tlsError, tlsAdvice } = this.#channel;
    // RaftKV completes the handshake even with a bad client certificate, and explains the problem in the call's status.
    const isRefused = isCertificateRefusal(errorStatusOf(status));
    const problem = isRefused ? status.details : explainTlsMisconfiguration(tlsError);
    if (problem === null) {
      if (status.code !== STATUS.unavailable || tlsAdvice === undefined) return null;
      return new KvError("unavailable", `${this.address} has closed the connection: ${tlsAdvice}`, {
        cause: status,
      });
    }
    const error = new KvError("unavailable", `${this.address}: ${problem}`, { cause: tlsError ?? status });
    // Do not call `onTlsFailure` if the call timed out. TLS may have failed at just one of the host's IP addresses,
    // while another address works but is slow.
    if (status.code !== STATUS.deadlineExceeded) onTlsFailure(this.address, error);
    return error;
  }

  #toGrpcMetadata(headers: Headers): Grpc.Metadata {
    const metadata = new this.#dialSettings.grpc.Metadata();
    for (const each of [this.#dialSettings.metadataFor(this.address), headers])
      for (const [name, value] of Object.entries(each)) metadata.set(name, value);
    return metadata;
  }
}
