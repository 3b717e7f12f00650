/**
 * One attempt to connect to "host:port". The addresses of the host are tried in turn, each without waiting long for those before it,
 * and the first that leads to the right process wins. Addresses that a lookup finds meanwhile take part.
 */
import type { Timer } from "../../base/clock.ts";
import { splitAddress } from "../grpc/client/client-socket.ts";
import type { ClientConnection } from "../grpc/client/connector.ts";
import type { ConnectionSettings } from "../grpc/client/socket-connection.ts";
import { greet } from "./greeting.ts";
import type { Network, Route } from "./network.ts";
import type { Dialed, DialFailure, Greeted, MemberIdentity } from "./outcome.ts";

/** As in RFC 8305, but short enough for two dead addresses within the timeout of a probe. */
const NEXT_ADDRESS_MS = 150;
const UNNEEDED = "the connection is not needed any more";

export interface DialPlan {
  readonly route: Route;
  readonly settings: ConnectionSettings;
  /** For each address. */
  readonly timeoutMs: number;
  /** null: any process is the right one. */
  readonly wanted: MemberIdentity | null;
  /** Returns the addresses to try, the best first, given those of the host. */
  readonly candidates: (resolved: readonly string[]) => readonly string[];
  /** Called for each wrong member. */
  readonly onFound: (member: MemberIdentity, ip: string) => void;
  /** Called for each address that fails in TLS, as that of another member does. */
  readonly onStrangeCertificate: (ip: string) => void;
  /** Called once, in a later turn, unless the attempt is cancelled. */
  readonly done: (outcome: Dialed | DialFailure) => void;
}

export class Dial {
  readonly #network: Network;
  readonly #plan: DialPlan;
  readonly #host: string;
  readonly #beganAtMs: number;
  /** By IP address. The outcome is null while the connection is being made. */
  readonly #tried = new Map<string, Dialed | DialFailure | null>();
  readonly #connections: ClientConnection[] = [];
  #leaveLookup: (() => void) | null = null;
  #timer: Timer | null = null;
  #isOver = false;

  constructor(network: Network, plan: DialPlan) {
    this.#network = network;
    this.#plan = plan;
    this.#beganAtMs = network.clock.nowMs();
    this.#host = splitAddress(plan.route.address).host;
    this.#refresh();
    this.#advance();
  }

  cancel(): void {
    this.#stop(null);
  }

  get #hasOneAddress(): boolean {
    return this.#plan.route.offer !== null || this.#network.resolver.isAddress(this.#host);
  }

  #refresh(): void {
    if (this.#hasOneAddress) return;
    this.#leaveLookup ??= this.#network.resolver.refresh(this.#host, () => {
      this.#leaveLookup = null;
      this.#advance();
    });
  }

  /** Tries the next address, or waits, or ends the attempt. */
  #advance(): void {
    const { resolver, clock } = this.#network;
    const patienceMs = this.#hasOneAddress ? 0 : resolver.patienceMs(this.#host);
    // Without a greeting, nothing would show that an old address has gone to another process.
    const resolved = this.#plan.wanted === null && patienceMs > 0 ? [] : resolver.known(this.#host);
    const candidates = this.#hasOneAddress ? [this.#host] : this.#plan.candidates(resolved);
    const next = candidates.find((ip) => !this.#tried.has(ip));
    this.#timer?.cancel();
    if (next !== undefined) this.#try(next);
    const isConnecting = [...this.#tried.values()].includes(null);
    if (!isConnecting && !this.#awaitsLookup(patienceMs)) {
      this.#timer = clock.setTimer(0, () => this.#end(this.#unverified() ?? this.#failure()));
    } else if (!this.#hasOneAddress) {
      this.#timer = clock.setTimer(Math.min(NEXT_ADDRESS_MS, patienceMs || Infinity), () => {
        this.#refresh();
        this.#advance();
      });
    }
  }

  /** Without any address, an attempt ends when the lookup has a problem to report. That of an earlier lookup may be over. */
  #awaitsLookup(patienceMs: number): boolean {
    if (patienceMs < Infinity) return patienceMs > 0;
    const { resolver, clock } = this.#network;
    return resolver.problemOf(this.#host) === null || clock.nowMs() - this.#beganAtMs < NEXT_ADDRESS_MS;
  }

  #try(ip: string): void {
    const { route, settings, timeoutMs, wanted } = this.#plan;
    const { clock } = this.#network;
    const beganAtMs = clock.nowMs();
    let readyAtMs = beganAtMs;
    const settle = (outcome: Greeted | DialFailure): void =>
      this.#settle(
        ip,
        "cause" in outcome
          ? outcome
          : {
              ...outcome,
              connection,
              ip: route.offer === null ? ip : null,
              beganAtMs,
              roundTripMs: clock.nowMs() - readyAtMs,
            },
      );
    const connection = this.#network.connect(route, ip, settings, timeoutMs, (failure) => {
      readyAtMs = clock.nowMs();
      if (failure !== null || wanted === null || !connection.canOpen) settle(failure ?? { processId: null });
      else greet(this.#network, connection, wanted, timeoutMs, settle);
    });
    this.#tried.set(ip, null);
    this.#connections.push(connection);
  }

  #settle(ip: string, outcome: Dialed | DialFailure): void {
    if (this.#isOver) return;
    this.#tried.set(ip, outcome);
    if ("cause" in outcome) {
      if (outcome.found !== undefined && !this.#hasOneAddress) this.#plan.onFound(outcome.found, ip);
      if (outcome.cause === "tls" && !this.#hasOneAddress) this.#plan.onStrangeCertificate(ip);
    } else if (this.#plan.wanted === null || (outcome.processId !== null && outcome.connection.canOpen)) {
      return this.#end(outcome);
    }
    this.#advance();
  }

  /** A process without files must get the calls of its cluster, or it could found another one (P19). */
  #unverified(): Dialed | undefined {
    return this.#tried
      .values()
      .filter((each) => each !== null && "connection" in each)
      .find(({ connection }) => connection.canOpen);
  }

  /** The cause is that of the best address. */
  #failure(): DialFailure {
    const failures = Array.from(this.#tried, ([ip, outcome]): DialFailure => {
      const failure: DialFailure =
        outcome !== null && "cause" in outcome
          ? outcome
          : { cause: "refused", detail: "the connection was lost" };
      return ip === this.#host ? failure : { ...failure, detail: `at ${ip}, ${failure.detail}` };
    });
    const details = [...failures.map(({ detail }) => detail), this.#network.resolver.problemOf(this.#host)];
    return { cause: "noAddress", ...failures[0], detail: details.filter(Boolean).join("; ") };
  }

  #end(outcome: Dialed | DialFailure): void {
    this.#stop("connection" in outcome ? outcome.connection : null);
    this.#plan.done(outcome);
  }

  #stop(kept: ClientConnection | null): void {
    this.#isOver = true;
    this.#timer?.cancel();
    this.#leaveLookup?.();
    for (const connection of this.#connections) if (connection !== kept) connection.close(UNNEEDED);
  }
}
