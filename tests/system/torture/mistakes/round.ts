/** One fault in a healthy cluster, from its beginning until everything is served again. */
import { requireDefined } from "../../../../src/base/assert.ts";
import type { Random } from "../../../../src/base/random.ts";
import type { OperatedDeployment } from "./operated-deployment.ts";
import { waitFor } from "../../../harness/waiting.ts";
import type { ErrorKind, FaultWindow } from "./failed-calls.ts";
import type { Clients } from "./clients.ts";

export interface Fault {
  /** How often it is chosen. 0: this machine cannot cause it. */
  readonly weight: number;
  readonly needsPeers?: boolean;
  /** Causes the fault, and takes it back. Members may be left stopped. */
  readonly run: (round: Round) => Promise<void>;
}

const NO_ANSWER: readonly ErrorKind[] = ["unavailable", "timeout"];
/** A member may still exit for a fault that has just ended. */
const MAX_STARTS = 2;
const CHECKPOINT_MS = 10_000;

export class Round {
  readonly cluster: OperatedDeployment;
  readonly load: Clients;
  readonly random: Random;
  /** The members in a random order. */
  readonly shuffled: readonly number[];
  readonly victim: number;
  /** The members whose files `raftkv inspect` has yet to find intact. */
  readonly damaged = new Set<number>();
  readonly #faulty = new Set<number>();
  readonly #windows: Omit<FaultWindow, "toMs">[] = [];

  constructor(cluster: OperatedDeployment, load: Clients, random: Random) {
    this.cluster = cluster;
    this.load = load;
    this.random = random;
    this.shuffled = random.shuffle(cluster.members);
    this.victim = requireDefined(this.shuffled[0], "a cluster has a member");
  }

  get isAlone(): boolean {
    return this.shuffled.length === 1;
  }

  /** The largest minority without the victim. */
  get minority(): readonly number[] {
    return this.shuffled.slice(Math.ceil(this.shuffled.length / 2));
  }

  /** Returns the victim and any number of other members. */
  anyMembers(): readonly number[] {
    return this.shuffled.slice(0, this.random.chance(0.5) ? 1 : this.random.int(1, this.shuffled.length));
  }

  /** Lets these members exit and fail calls until the end of the round. */
  affect(members: readonly number[]): void {
    for (const n of members) this.#faulty.add(n);
    this.permit("at a faulty member", ["no connection", ...NO_ANSWER], members);
    if (2 * this.#faulty.size > this.shuffled.length) this.permit("with a faulty majority", NO_ANSWER);
  }

  permit(reason: string, permits: readonly ErrorKind[], members: readonly number[] = this.shuffled): void {
    this.#windows.push({ reason, members, permits, fromMs: Date.now() });
  }

  /** Stops or kills the members. */
  async stop(members: readonly number[]): Promise<void> {
    this.affect(members);
    await this.cluster.stop(members, this.random.pick(["SIGTERM", "SIGKILL"]));
  }

  async start(members: readonly number[], ...flags: readonly string[]): Promise<void> {
    for (const n of members) this.cluster.launch(n, { flags });
    await this.cluster.untilStarted(members);
  }

  /** Lets the fault act on the members, which must fail a read of all keys or answer it correctly. */
  async endure(members: readonly number[], atLeastMs: number = 500): Promise<void> {
    // Some faults must outlast the pause of the scrubbers, and the patience of a repair.
    const forMs = this.random.chance(0.08) ? 12_000 : atLeastMs + this.random.int(0, 1000);
    const endMs = Date.now() + forMs;
    await Promise.allSettled(
      members.filter((n) => !this.load.avoided.has(n)).map((n) => this.load.audit(n, forMs)),
    );
    await waitFor(
      "the fault ends",
      () => Date.now() >= endMs || !members.some((n) => this.cluster.isRunning(n)),
    );
  }

  /** Resolves to the windows in which calls were allowed to fail. Rejects if the cluster does not recover. */
  async play(fault: Fault): Promise<readonly FaultWindow[]> {
    const [fromMs, before] = [Date.now(), await this.#leadership()];
    await fault.run(this);
    this.cluster.note(null, "the fault is over");
    this.load.resume();
    await this.#recover();
    const toMs = Date.now();
    const after = await this.#leadership();
    const everywhere = { members: this.shuffled, permits: NO_ANSWER, fromMs };
    if (this.#faulty.has(before.leader))
      this.#windows.push({ ...everywhere, reason: "with a faulty leader" });
    if (after.term !== before.term) this.#windows.push({ ...everywhere, reason: "during an election" });
    await this.load.ledger.untilAcknowledged(10);
    await this.load.compareAndCompact();
    return this.#windows.map((window) => Object.assign(window, { toMs }));
  }

  async #leadership(): Promise<{ readonly leader: number; readonly term: number }> {
    return waitFor("a member leads", async () => {
      const all = await Promise.all(this.cluster.members.map((n) => this.cluster.probe(n)));
      const leader = all.findIndex((status) => status?.role === "leader");
      return leader >= 0 && { leader, term: all[leader]?.term ?? 0 };
    });
  }

  /** Starts faulty members as a service manager does, until all serve and have intact files. Damage must not add up over rounds. */
  async #recover(): Promise<void> {
    const { cluster, load } = this;
    const starts: number[] = [];
    const outcome = await waitFor("everything is served again", async () => {
      for (const n of cluster.members.filter((each) => !cluster.isRunning(each))) {
        if (!this.#faulty.has(n) || starts.filter((each) => each === n).length === MAX_STARTS)
          return new Error(`m${n} has exited: ${cluster.process(n).output().slice(-600)}`);
        starts.push(n);
        cluster.launch(n);
      }
      await Bun.sleep(100);
      for (const n of cluster.members) if (!(await cluster.serves(n))) throw new Error(`m${n} does not vote`);
      for (const n of this.#faulty) await load.audit(n);
      for (const n of this.damaged) {
        await cluster
          .runAsMember("inspect", cluster.dataDirectory(n))
          .catch((error: unknown) => Bun.sleep(1000).then(() => Promise.reject(error)));
        // A member notices only at its next checkpoint that a new file is gone, and then exits. That belongs to this round.
        const { error } = await cluster.server(n).call("TakeSnapshot", { anyServer: true }, CHECKPOINT_MS);
        if (error !== "") throw new Error(`m${n} takes no checkpoint: ${error}`);
        this.damaged.delete(n);
      }
      for (const n of cluster.members) {
        // A new lease needs free disk space, and changes no key.
        const { ID } = await cluster.call(n, "lease/grant", { TTL: 1 });
        // An expiry would append to the log while a later round has paused the writes. Putting that log's earlier bytes
        // back would then erase a synced entry.
        await cluster.call(n, "lease/revoke", { ID });
        const status = await cluster.probe(n);
        if (status === null) throw new Error(`m${n} does not report its status`);
        if (status.diskFull || status.diskShort === true) throw new Error(`m${n} reports a full disk`);
      }
      return true;
    });
    if (outcome instanceof Error) throw outcome;
  }
}
