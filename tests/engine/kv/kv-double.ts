import { nativePutsOf, type Command, type RetryIds } from "../../../src/engine/kv/commands/command.ts";

type Result = "applied" | "repeated" | "expired";

/**
 * A second implementation of the state machine, as simple as possible and slow: it searches lists, and it keeps whole
 * writes where the real one keeps fingerprints.
 */
export class KvDouble {
  data: [key: string, value: string][] = [];
  requests: { name: string; content: string; index: number }[] = [];
  calls: { routerId: number; routerCall: number; index: number }[] = [];
  sessions: { routerId: number; pending: number; forgotten: number }[] = [];
  readonly capacity: number;

  constructor(capacity: number) {
    this.capacity = capacity;
  }

  apply(index: number, command: Command): Result {
    const { routed } = command;
    if (routed !== null) {
      const refusal = this.#refusal(routed);
      if (refusal !== null) return refusal;
      this.#remember(index, routed);
    }
    if (this.#repeatsRequest(index, command)) return "repeated";
    for (const { key, value } of nativePutsOf(command)) this.#set(key, value);
    this.data = this.data.toSorted(([a], [b]) => (a < b ? -1 : 1));
    return "applied";
  }

  #set(key: string, value: string): void {
    const known = this.data.find((pair) => pair[0] === key);
    if (known === undefined) this.data.push([key, value]);
    else known[1] = value;
  }

  #repeatsRequest(index: number, command: Command): boolean {
    const { request } = command;
    if (request === null) return false;
    const name = `${request.clientId}/${request.requestId}`;
    const content = JSON.stringify({ ...command, request: null, routed: null });
    if (this.requests.some((last) => last.name === name && last.content === content)) return true;
    const others = this.requests.filter((last) => last.name !== name);
    this.requests = [...others, { name, content, index }].slice(-this.capacity);
    return false;
  }

  #refusal({ routerId, routerCall }: RetryIds): Result | null {
    if (this.calls.some((call) => call.routerId === routerId && call.routerCall === routerCall)) {
      return "repeated";
    }
    const session = this.sessions.find((each) => each.routerId === routerId);
    if (session === undefined) return null;
    if (routerCall < session.pending) return "repeated";
    return routerCall <= session.forgotten ? "expired" : null;
  }

  #remember(index: number, { routerId, routerCall, pending }: RetryIds): void {
    const former = this.sessions.find((each) => each.routerId === routerId);
    this.#use({
      routerId,
      pending: Math.max(pending, former?.pending ?? 0),
      forgotten: former?.forgotten ?? 0,
    });
    this.calls = this.calls.filter((call) => call.routerId !== routerId || call.routerCall >= pending);
    this.calls.push({ routerId, routerCall, index });
    if (this.calls.length > this.capacity) this.#forget();
  }

  #forget(): void {
    const dropped = this.calls.shift();
    const session = this.sessions.find((each) => each.routerId === dropped?.routerId);
    if (dropped === undefined || session === undefined) return;
    const { routerCall } = dropped;
    if (routerCall >= session.pending && routerCall > session.forgotten) {
      this.#use({ ...session, forgotten: routerCall });
    }
  }

  /** Moves the session to the end of the list. */
  #use(session: KvDouble["sessions"][number]): void {
    this.sessions = [...this.sessions.filter(({ routerId }) => routerId !== session.routerId), session];
  }
}
