import type { Command } from "../../engine/kv/command.ts";
import type { SimCluster } from "./cluster.ts";
import type { RunningServer, SimServer } from "./server.ts";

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

  /** Resolves to what `serve` returns in the process of the server; null: the client got no answer. */
  async ask<T>(server: SimServer, serve: (running: RunningServer) => Promise<T | null>): Promise<T | null> {
    const { network, timeline, fail } = this.cluster;
    this.#calls += 1;
    const answer = await new Promise<T | null>((resolve) => {
      timeline.schedule(TIMEOUT_US, () => resolve(null));
      network.sendForClient(() => {
        const { state } = server;
        if (state.kind !== "running") return;
        state.process.input(0, () => {
          serve(state).then((value) => network.sendForClient(() => resolve(value)), fail);
        });
      });
    });
    this.#calls -= 1;
    return answer;
  }

  /** Asks a server that takes itself for the leader. */
  askLeader<T>(serve: (running: RunningServer) => Promise<T | null>): Promise<T | null> {
    const { servers, random } = this.cluster;
    const [leader] = random.shuffle(servers.filter(({ node }) => node?.status().role === "leader"));
    return this.ask(leader ?? random.pick(servers), serve);
  }

  /** Resolves to whether the command is known to have taken effect. */
  async put(command: Command): Promise<boolean> {
    const result = await this.askLeader(async ({ node }) => {
      const outcome = await node.put(command);
      return outcome.kind === "done" ? outcome.result.kind : null;
    });
    this.record(`${command.kind}: ${result}`, command);
    return result === "applied";
  }

  record(what: string, detail: unknown): void {
    this.cluster.record({ subject: this.#name, what, detail });
  }
}
