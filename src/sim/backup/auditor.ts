/** Runs `check` and restores, and compares what they report with the true past. */
import { sharedIndex } from "../../backup/archive/ancestry.ts";
import { readCatalogue } from "../../backup/archive/archive-objects.ts";
import { openArchivedState } from "../../backup/archive/archived-state.ts";
import { pointText, type ArchivePoint } from "../../backup/archive/choice.ts";
import type { ArchiveReading } from "../../backup/archive/replay.ts";
import { nullIfExpected } from "../../base/errors.ts";
import { archivesOf } from "../../client/health/archives.ts";
import { compareAt } from "../../client/health/member-calls.ts";
import { clusterProblems } from "../../client/problems.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { check } from "../checks/violation.ts";
import type { Machine } from "../lifecycle/machine.ts";
import type { Site } from "../lifecycle/site.ts";
import { headerOf, keyValueOf, request } from "../world/clients/etcd-messages.ts";
import { trueTimeMs } from "../world/rpc/system.ts";
import type { SimArchive } from "./sim-archive.ts";
import { statesBetween, TruePast, type TrueState } from "./true-past.ts";

/** For the ways of reports and statuses. */
const SLACK_MS = 500;
const SILENT_MS = 6000;
const MESSAGE_MS = 50;

export class Auditor {
  readonly past: TruePast = new TruePast();
  readonly #site: Site;
  readonly #moments: { readonly timeMs: number; readonly state: TrueState }[] = [];

  constructor(site: Site) {
    this.#site = site;
  }

  /** Remembers the present time with its state. No write may be in flight. */
  async noteMoment(): Promise<void> {
    const state = await this.#read(this.#site.machines[0]);
    if (state !== null) this.#moments.push({ timeMs: trueTimeMs(this.#site.environment.timeline), state });
    // A leader with a wrong clock stamps with that of a follower, which is behind by the time of a message.
    await this.#site.sleep(MESSAGE_MS);
  }

  /** Every restore gives a state that the cluster had at that revision or time, or refuses. */
  async checkRestores(archive: SimArchive): Promise<void> {
    const { random } = this.#site.environment;
    const reading = archive.frozen();
    const present = await this.#read(this.#site.machines[0]);
    await this.#restore(reading, null, null);
    await this.#checkLineage(reading);
    for (const id of [null, ...(await historiesIn(reading)).slice(-2)])
      await this.#restore(reading, id, {
        kind: "revision",
        revision: random.int(2, 5 + (present?.revision ?? 50)),
      });
    for (const { timeMs, state } of random.shuffle(this.#moments).slice(0, 3)) {
      const restored = await this.#restore(reading, null, { kind: "time", timeMs });
      // An archive cannot know of writes that were rolled back before an agent read them.
      const mayBeUnseen = present === null || statesBetween(state, present) === null;
      if (restored === null || (mayBeUnseen && statesBetween(restored, state) !== null)) continue;
      check(
        "Restores are true",
        restored === state,
        () =>
          `${archive.name} gives revision ${restored.revision} for the time ${timeMs}, when the cluster had revision ${state.revision}`,
      );
    }
  }

  /** Resolves to the problems of `check`, or else to the archives that are not proven since their last harm. Tests what it calls good. */
  async runCheck(archives: readonly SimArchive[]): Promise<readonly string[]> {
    const site = this.#site;
    const served = await Promise.all(site.machines.map((machine) => this.#read(machine)));
    const askedMs = site.clock.nowMs();
    const members = await Promise.all(
      site.machines.map(async (machine, at) => {
        const server = await site.statusOf(machine);
        return {
          id: server?.id ?? 1000 + at,
          address: machine.address,
          server,
          reachable: server !== null,
          voter: true,
          supervised: false,
          name: "",
          etcdId: "",
        };
      }),
    );
    const readings = new Map(archives.map((archive) => [archive, archive.frozen()]));
    const problems = clusterProblems(
      members,
      trueTimeMs(site.environment.timeline),
      await compareAt(members, site.authenticator.asServer, site.clock),
    );
    site.record(`check reports ${problems.map(({ kind }) => kind).join(", ") || "nothing"}`);
    if (problems.length > 0) return problems.map(({ text }) => text);
    for (const [at, machine] of site.machines.entries()) {
      // A member may have begun to serve during the check.
      served[at] ??= await this.#read(machine);
      check(
        "Green means proven",
        served[at] !== null,
        () => `check passes, but ${machine.host} serves no keys`,
      );
    }
    const [present, ...older] = served
      .filter((each) => each !== null)
      .toSorted((a, b) => b.revision - a.revision);
    if (present === undefined) return ["no member serves"];
    check(
      "Green means proven",
      older.every((state) => statesBetween(state, present) !== null),
      () => "check passes, but members serve different keys",
    );
    const unproven: string[] = [];
    for (const [{ name, harmedMs, unattendedMs }, reading] of readings) {
      const status = archivesOf(members).find((each) => each.name === name);
      check(
        "Green means proven",
        status === undefined || askedMs < unattendedMs + SILENT_MS,
        () => `check passes, but ${name} has no agent`,
      );
      if (status === undefined || askedMs - (status.proofAgeMs ?? 0) < harmedMs + SLACK_MS)
        unproven.push(`${name} has no new proof`);
      else
        check(
          "Green means proven",
          await this.#hasWrites(reading, present, askedMs - status.lagMs - SLACK_MS),
          () =>
            `check passes with ${JSON.stringify(status)}, but a restore lacks older writes of revision ${present.revision}`,
        );
    }
    return unproven;
  }

  /** `undo --from` relies on the entries that an archive shares with the running cluster. */
  async #checkLineage(reading: ArchiveReading): Promise<void> {
    const { machines, authenticator, environment } = this.#site;
    const machine = environment.random.pick(machines);
    const client = new RpcClient("Backup", machine.address, authenticator.asServer);
    const running = await client.call("ReadLineage", {}, 2000).catch(nullIfExpected);
    const present = await this.#read(machine);
    if (running === null || present === null) return;
    for (const history of (await readCatalogue(reading.store)).slice(-2)) {
      const [id, index] = [`${history.clusterId}.${history.branch}`, sharedIndex(history, running)];
      if (index === 0 || history.clusterId !== running.clusterId) continue;
      const restored = await this.#restore(reading, id, { kind: "entry", index });
      check(
        "Restores are true",
        restored === null || statesBetween(restored, present) !== null,
        () => `entry ${index} of ${id} counts as shared, but is not in the past of the cluster`,
      );
    }
  }

  /** Where a restore refuses to choose between histories, the operator names the right one. */
  async #hasWrites(reading: ArchiveReading, present: TrueState, untilMs: number): Promise<boolean> {
    for (const id of [null, ...(await historiesIn(reading)).toReversed()]) {
      const restored = await this.#restore(reading, id, null);
      if (restored === null) continue;
      if (statesBetween(present, restored) !== null) return true;
      if (statesBetween(restored, present)?.every(({ appliedMs }) => appliedMs >= untilMs)) return true;
      if (id === null) return false;
    }
    return false;
  }

  /** Resolves to null if the restore refuses. */
  async #restore(
    reading: ArchiveReading,
    id: string | null,
    point: ArchivePoint | null,
  ): Promise<TrueState | null> {
    const what = `${point === null ? "the latest state" : pointText(point)} of ${id ?? reading.store.location}`;
    await using restored = await openArchivedState(reading, id, point).catch((error: unknown) => {
      this.#site.record(`cannot restore ${what}: ${String(error)}`);
      return nullIfExpected(error);
    });
    if (restored === null) return null;
    const state = this.past.findStored(restored.replay.state.store) ?? null;
    this.#site.record(`restores ${what}: revision ${restored.replay.mark.revision}`);
    check(
      "Restores are true",
      state !== null && (point?.kind !== "revision" || point.revision === state.revision),
      () => `no member ever had what is restored as ${what}`,
    );
    return state;
  }

  async #read(machine: Machine): Promise<TrueState | null> {
    const answer = await this.#site.call(machine, request("KV/Range", [1, "\0"], [2, "\0"]));
    if (typeof answer === "string") return null;
    const state = this.past.find(headerOf(answer).revision, answer.messages(2).map(keyValueOf)) ?? null;
    check(
      "Linearizable reads",
      state !== null,
      () => `${machine.host} serves keys that no member has applied`,
    );
    return state;
  }
}

async function historiesIn({ store }: ArchiveReading): Promise<readonly string[]> {
  return (await readCatalogue(store)).map(({ clusterId, branch }) => `${clusterId}.${branch}`);
}
