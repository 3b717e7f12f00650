import type { Command } from "../../engine/kv/command.ts";
import { GrpcError } from "../../net/grpc/status.ts";
import type { SimCluster } from "./cluster.ts";
import { callOnce } from "./etcd-call.ts";
import type { EtcdRequest, Fields } from "./etcd-messages.ts";
import type { SimServer } from "./server.ts";

const TIMEOUT_US = 1_000_000;

/** A client that calls servers without a frontend. It gives up a call without an answer, and never repeats one. */
export class DirectClient {
  readonly cluster: SimCluster;
  readonly #name: string;
  #calls = 0;
  #isStopped = false;

  constructor(name: string, cluster: SimCluster) {
    this.#name = name;
    this.cluster = cluster;
  }

  /** Whether no call is in progress. */
  get idle(): boolean {
    return this.#calls === 0;
  }

  /** Resolves to false when the client must not go on. */
  async sleep(durationUs: number): Promise<boolean> {
    await new Promise<void>((resolve) => this.cluster.timeline.schedule(durationUs, resolve));
    return !this.#isStopped;
  }

  stop(): void {
    this.#isStopped = true;
  }

  /** Calls any server. Resolves to null if the client got no answer. `detail` is for the trace. */
  async call(request: EtcdRequest, detail: object): Promise<Fields | GrpcError | null> {
    const server = this.#pickServer();
    this.#calls += 1;
    const answer = await new Promise<Fields | GrpcError | null>((resolve) => {
      callOnce(this.cluster, server, request, { timeoutUs: TIMEOUT_US }, resolve);
    });
    this.#calls -= 1;
    const outcome = answer instanceof GrpcError ? answer.message : answer === null ? "no answer" : "done";
    this.record(`${request.method}: ${outcome}`, { server: server.id, ...detail });
    return answer;
  }

  /** Gives a command to the routing of any server, as the services do that are not simulated. */
  async route(command: Command): Promise<void> {
    const { timeline } = this.cluster;
    const { state } = this.#pickServer();
    if (state.kind !== "running") return;
    this.#calls += 1;
    const outcome = await new Promise<{ readonly kind: string }>((resolve) => {
      timeline.schedule(TIMEOUT_US, () => resolve({ kind: "no answer" }));
      state.process.input(0, () => {
        const writer = { deadlineMs: state.process.nowMs() + TIMEOUT_US / 1000, isAllowed: () => true };
        void state.services.routing.writes.write(command, writer).then(resolve);
      });
    });
    this.#calls -= 1;
    this.record(`${command.kind}: ${outcome.kind}`, command);
  }

  #pickServer(): SimServer {
    const { servers, random } = this.cluster;
    const [running] = random.shuffle(servers.filter(({ node }) => node !== null));
    return running ?? servers[0];
  }

  record(what: string, detail: unknown): void {
    this.cluster.record({ subject: this.#name, what, detail });
  }
}
