/** The real client in virtual time. Its gRPC library is replaced by one that calls scripted servers. */
import { EventEmitter } from "node:events";
import { expect, mock, spyOn } from "bun:test";
import { pause, type Clock, type Timer } from "../../../../src/base/clock.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { RETRY_IDS_HEADER } from "../../../../src/net/wire/client-call.ts";
import type { Channel } from "../../../../src/client/core/channel.ts";
import { FailoverConnection, type FailoverSettings } from "../../../../src/client/core/connection.ts";
import type { KvError } from "../../../../src/client/core/errors.ts";
import { RPCS } from "../../../../src/client/core/rpcs.ts";
import { VirtualTime } from "../../../virtual-time.ts";
import { ModelStore, type ModelRequest, type Refusal } from "./model-store.ts";

export const LOST_ANSWER: Refusal = { code: STATUS.unavailable, details: "the connection was reset" };
export const WITHOUT_LEADER: Refusal = { code: STATUS.unavailable, details: "etcdserver: no leader" };
export const DENIED: Refusal = { code: STATUS.permissionDenied, details: "etcdserver: permission denied" };

type Metadata = Map<string, string>;

class ScriptedServer {
  /** The answer to WhoAmI; null: it is etcd. */
  identity: { retryScope?: string; continues?: string; user?: string } | null = {
    retryScope: "scope",
    user: "",
  };
  clusterId = 1n;
  state: "IDLE" | "CONNECTING" | "READY" | "FAILED" = "READY";
  connections = 0;
  /** What a socket has received from this server. Only tests raise it. */
  sentBytes = 0;
  /** Runs before each answer. It may wait, or reject with a Refusal. */
  before: (method: string, metadata: Metadata) => unknown = () => {};

  /** Refuses so many calls whose method contains `part`. */
  refuse(part: string, refusal: Refusal, times: number = Infinity): void {
    this.before = (method) => method.includes(part) && times-- > 0 && Promise.reject(refusal);
  }

  hang(part: string = ""): void {
    this.before = (method) => method.includes(part) && new Promise(() => {});
  }
}

/** Two servers of one cluster. Each call takes a millisecond. The global timers are virtual until this is disposed of. */
export class ScriptedServers extends VirtualTime implements Disposable {
  readonly a = new ScriptedServer();
  readonly b = new ScriptedServer();
  readonly store = new ModelStore();
  /** Such as "a Put 2/1/7": the server, the method, and of a write its number, the first pending one, and the revision of a repetition. */
  readonly calls: string[] = [];
  readonly timers = new Set<Timer>();

  constructor() {
    super();
    useClock(this.clock, this.timers);
    for (const rpc of Object.values(RPCS))
      for (const codec of ["requestSerialize", "responseDeserialize"] as const)
        spyOn(rpc, codec).mockImplementation((message: unknown) => message as never);
  }

  get settings(): FailoverSettings {
    const grpc = {
      Metadata: Map,
      connectivityState: { IDLE: "IDLE", CONNECTING: "CONNECTING", READY: "READY" },
    };
    return {
      grpc: grpc as never,
      addresses: ["a", "b"],
      firstAddressIndex: 0,
      account: null,
      timeoutMs: 10_000,
      dial: (address) => this.#newChannel(address === "a" ? "a" : "b"),
      metadataFor: () => ({}),
    };
  }

  connect(settings: Partial<FailoverSettings> = {}): FailoverConnection {
    return new FailoverConnection({ ...this.settings, ...settings });
  }

  /** Lets time pass. Resolves to "ok", the code of the error, or "pending". */
  codeOf(work: Promise<unknown>, maxMs: number = 400): Promise<string> {
    return this.outcomeOf(
      work.then(
        () => "ok",
        (error: KvError) => error.code,
      ),
      maxMs,
    );
  }

  async resultOf<T>(work: Promise<T>, maxMs: number = 400): Promise<T> {
    expect(await this.codeOf(work, maxMs)).toBe("ok");
    return work;
  }

  callsOf(part: string): readonly string[] {
    return this.calls.filter((call) => call.includes(part));
  }

  [Symbol.dispose](): void {
    mock.restore();
  }

  #newChannel(name: "a" | "b"): Channel {
    const server = this[name];
    let isClosed = false;
    server.connections += 1;
    const channel = {
      getConnectivityState: () => (isClosed ? "SHUTDOWN" : server.state),
      watchConnectivityState: (_: string, deadline: number, changed: () => void) =>
        setTimeout(changed, deadline - Date.now()),
      createCall: (path: string, deadline: number) => {
        if (isClosed) throw new Error("the channel is closed");
        return this.#newCall(name, path.replace(/.*\//, ""), deadline, () => isClosed);
      },
    };
    const close = (): void => {
      if (!isClosed) server.connections -= 1;
      isClosed = true;
    };
    return {
      client: { getChannel: () => channel, makeBidiStreamRequest: () => this.#newWatch(name) } as never,
      get receivedBytes() {
        return server.sentBytes;
      },
      tlsError: null,
      roundTripMs: 0,
      forbidReconnect() {},
      close,
    };
  }

  #newCall(name: "a" | "b", method: string, deadline: number, isClosed: () => boolean): object {
    const { promise, resolve, reject } = Promise.withResolvers<object>();
    let sent: Metadata = new Map();
    this.clock.setTimer(deadline - Date.now(), () =>
      reject({ code: STATUS.deadlineExceeded, details: "deadline" }),
    );
    return {
      start(
        metadata: Metadata,
        listener: Record<"onReceiveMessage" | "onReceiveStatus", (value: object) => void>,
      ) {
        sent = metadata;
        void promise.then(listener.onReceiveMessage).then(
          () => listener.onReceiveStatus({ code: STATUS.ok }),
          (refusal: Refusal) => listener.onReceiveStatus(statusOf(refusal)),
        );
      },
      sendMessageWithContext: (_: object, request: ModelRequest) =>
        this.#serve(name, method, request, sent).then(
          (answer) => (isClosed() ? reject(LOST_ANSWER) : resolve(answer)),
          reject,
        ),
      cancelWithStatus: (code: number, details: string) => reject({ code, details }),
      startRead() {},
      halfClose() {},
    };
  }

  async #serve(name: "a" | "b", method: string, request: ModelRequest, metadata: Metadata): Promise<object> {
    const server = this[name];
    this.calls.push(
      `${name} ${method} ${metadata.get(RETRY_IDS_HEADER)?.split("/").slice(2).join("/") ?? ""}`.trim(),
    );
    await pause(this.clock, 1);
    await server.before(method, metadata);
    if (method === "WhoAmI")
      return server.identity ?? Promise.reject({ code: STATUS.unimplemented, details: "" });
    if (method === "Authenticate") return { token: `token ${this.callsOf(method).length}` };
    return {
      ...this.store.answer(method, request),
      header: { cluster_id: server.clusterId, revision: this.store.revision },
    };
  }

  #newWatch(name: "a" | "b"): object {
    const { changes, watchers } = this.store;
    const stream = new EventEmitter();
    const header = { cluster_id: this[name].clusterId };
    const write = ({
      create_request: asked,
    }: {
      create_request?: { key: Buffer; start_revision: number };
    }): void => {
      if (asked === undefined) return;
      const send = (kv: (typeof changes)[number]): void => {
        if (kv.mod_revision >= asked.start_revision && String(kv.key).startsWith(String(asked.key)))
          this.clock.setTimer(1, () => stream.emit("data", { header, events: [{ kv }] }));
      };
      changes.forEach(send);
      watchers.add(send);
      stream.on("status", () => watchers.delete(send));
    };
    const cancel = (): void =>
      this.clock.defer(() => ["status", "end"].forEach((event) => stream.emit(event)));
    return Object.assign(stream, { write, cancel });
  }
}

export function statusOf(refusal: Refusal): never {
  return { ...refusal, metadata: { get: () => [refusal.reason] } } as never;
}

/** Puts the global time and timers on a clock, until the mocks are restored. `running` has the timers that are set. */
function useClock(clock: Clock, running: Set<Timer>): void {
  const starting =
    (repeats: boolean) =>
    (action: () => void, ms: number): Timer => {
      const timer = { unref: () => timer, cancel: () => void running.delete(timer) };
      const fire = (): void => {
        if (!running.has(timer)) return;
        if (repeats) clock.setTimer(ms, fire);
        else timer.cancel();
        action();
      };
      running.add(timer);
      clock.setTimer(Math.max(1, ms), fire);
      return timer;
    };
  const clearRealTimer = clearTimeout;
  const clear = (timer: never): void => void (running.delete(timer) || clearRealTimer(timer));
  spyOn(globalThis, "setTimeout").mockImplementation(starting(false) as never);
  spyOn(globalThis, "setInterval").mockImplementation(starting(true) as never);
  spyOn(globalThis, "clearTimeout").mockImplementation(clear as never);
  spyOn(globalThis, "clearInterval").mockImplementation(clear as never);
  spyOn(performance, "now").mockImplementation(() => clock.nowMs());
  spyOn(Date, "now").mockImplementation(() => clock.nowMs());
  spyOn(Math, "random").mockReturnValue(0.5);
}
