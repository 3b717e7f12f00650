import type { Random } from "../../../src/base/random.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import type { Deployment } from "../../harness/deployment.ts";
import { frontendClient, serversClient } from "../../harness/kv-client.ts";
import { Auditor } from "./auditor.ts";
import { Ledger } from "./ledger.ts";
import { Writers, type WriterOptions } from "./writers.ts";

/** With a long history, each round would have larger snapshots than the one before, and fewer of them. */
export const SHORT_HISTORY = "[History]\nrevisions = 2000\nbytes = 2097152\n";

/** Does something bad to a cluster this many times. Ends early after an error. */
export type TortureTest = (rounds: number, random: Random, onRound?: () => void) => Promise<TortureResult>;

export interface TortureResult {
  readonly rounds: number;
  /** Lost writes, wrong reads and unexpected ends of servers, one line each. */
  readonly errors: readonly string[];
  /** Counts for the report. */
  readonly summary: string;
}

export interface TortureLoad extends WriterOptions {
  readonly clients: number;
  /** Whether every second client uses the frontend, and not the servers directly. */
  readonly usesFrontend: boolean;
}

/** A cluster whose clients write all the time, and the ledger of their writes. */
export class TortureRun {
  readonly deployment: Deployment;
  readonly ledger = new Ledger();
  readonly auditor: Auditor;
  readonly #ids: readonly MemberId[];
  readonly #random: Random;
  #writers: Writers | null = null;

  constructor(deployment: Deployment, ids: readonly MemberId[], random: Random) {
    this.deployment = deployment;
    this.#ids = ids;
    this.#random = random;
    this.auditor = new Auditor(deployment, this.ledger, this.#client());
  }

  /** Starts the clients, calls `round` until it was often enough or there is an error, and checks all servers. */
  async repeat(
    rounds: number,
    { clients, usesFrontend, ...options }: TortureLoad,
    round: () => Promise<void>,
    onRound: () => void = () => {},
  ): Promise<Omit<TortureResult, "summary">> {
    await this.auditor.write();
    this.#writers = new Writers(
      this.ledger,
      Array.from({ length: clients }, (_, at) =>
        usesFrontend && at % 2 === 0 ? frontendClient(this.deployment.frontendAddress) : this.#client(),
      ),
      options,
    );
    const { errors } = this.ledger;
    let done = 0;
    while (done < rounds && errors.length === 0) {
      await round();
      done += 1;
      onRound();
    }
    await this.#writers.stop();
    if (errors.length === 0) await this.auditor.check(this.#ids);
    return { rounds: done, errors };
  }

  /** Ends the clients and all processes. */
  async close(): Promise<void> {
    await this.#writers?.stop();
    this.auditor.close();
    await this.deployment.close();
  }

  #client() {
    return serversClient(this.#ids, (id) => this.deployment.server(id).address, this.#random);
  }
}
