/**
 * Deletes the files that a member has set aside, when it has read every value of their replacement (P15). They stay for a day, so that an
 * operator can take a repair back, unless their space is needed. The only voter deletes only collected segments: no majority vouches that it
 * has every write.
 */
import { remoteSource } from "../api/peer/member-files.ts";
import { nullIfExpected } from "../base/errors.ts";
import { pause } from "../engine/node/clock.ts";
import { memberOf, votersOf } from "../engine/raft/configuration.ts";
import { damagedValuesOf } from "../engine/storage/rebuild/checkpoint-proof.ts";
import { localSource } from "../engine/storage/rebuild/file-source.ts";
import { discardSetAside, listSetAside, hasOnlyCollected } from "../engine/storage/rebuild/set-aside.ts";
import { serverFiles, type ServerFiles } from "../engine/storage/server-files.ts";
import type { Engine } from "./engine.ts";
import type { MemberFiles } from "./files.ts";
import { discardRemoved, listRemoved } from "./lifecycle/facts/own-files.ts";
import type { ServerProcess } from "./options.ts";
import { copyOf } from "../engine/kv/store/value-copy.ts";

const POLL_MS = 1000;
/** Between two listings of a directory that had no set-aside files, and between two attempts at a proof. */
const RETRY_MS = 10_000;
const KEPT_MS = 24 * 60 * 60 * 1000;
const KEPT_DIRECTORIES = 2;

export class SetAsideKeeper {
  readonly #process: ServerProcess;
  readonly #member: MemberFiles;
  readonly #engine: Pick<Engine, "node" | "machine">;
  readonly #files: ServerFiles;
  /** When this process has first seen each directory. */
  readonly #seenMs = new Map<string, number>();
  /** The segments that the present proof has read. */
  readonly #proven = new Set<string>();
  /** Whether the member has taken from the files all values that it lacks. */
  #isComplete = false;

  constructor(process: ServerProcess, member: MemberFiles, engine: Pick<Engine, "node" | "machine">) {
    this.#process = process;
    this.#member = member;
    this.#engine = engine;
    this.#files = serverFiles(process.options.stateDirectory, process.options.id);
  }

  /** Resolves when `stop` is aborted. */
  async run(stop: AbortSignal): Promise<void> {
    while (!stop.aborted)
      await pause(this.#process.system.clock, (await this.#step(stop).catch(nullIfExpected)) ?? RETRY_MS);
  }

  /** Resolves to the time until the next step. */
  async #step(stop: AbortSignal): Promise<number> {
    const { fs, diskSpace } = this.#member;
    const { log, system } = this.#process;
    const { intent, stateDirectory } = this.#process.options;
    const removed =
      intent.kind === "automatic"
        ? await listRemoved({ fs, stateDirectory }, this.#member.identity.clusterId)
        : [];
    const all = [...removed, ...(await listSetAside(fs, this.#files))];
    if (all.length === 0) return RETRY_MS;
    const nowMs = system.clock.nowMs();
    for (const { stateDir } of all.filter((each) => !this.#seenMs.has(each.stateDir))) {
      log.warn("this member keeps files that it has set aside", { directory: stateDir });
      this.#seenMs.set(stateDir, nowMs);
      this.#isComplete = false;
    }
    const { abstains, configuration, leaderId } = this.#engine.node.status();
    const needsSpace = diskSpace.isFull || diskSpace.isShort || diskSpace.hasRefusedSnapshot;
    const isOld = ({ stateDir }: ServerFiles): boolean =>
      nowMs - (this.#seenMs.get(stateDir) ?? nowMs) >= KEPT_MS;
    const unwanted = all
      .filter((each, at) => needsSpace || at < all.length - KEPT_DIRECTORIES || isOld(each))
      .filter((each) => votersOf(configuration).length > 1 || hasOnlyCollected(fs, each));
    if (leaderId === null || (abstains && !needsSpace) || (unwanted.length === 0 && this.#isComplete))
      return POLL_MS;
    const isProven = await (abstains
      ? isLeaderIntact(this.#process, this.#member, this.#engine.node, this.#proven)
      : this.#isOwnStateIntact());
    if (!isProven || stop.aborted) return RETRY_MS;
    this.#isComplete = !abstains;
    this.#proven.clear();
    for (const aside of unwanted) {
      if (removed.includes(aside)) await discardRemoved(fs, aside);
      else await discardSetAside(fs, aside, "verifiedCopy");
      this.#seenMs.delete(aside.stateDir);
      log.info("deleted set-aside files, after reading every value of their replacement", {
        directory: aside.stateDir,
      });
    }
    return POLL_MS;
  }

  async #isOwnStateIntact(): Promise<boolean> {
    const { node, machine } = this.#engine;
    const damaged = await damagedValuesOf(localSource(this.#member.fs, this.#files), this.#proven);
    // Reading a damaged value begins its repair.
    for (const name of damaged) copyOf(machine.store, name);
    return damaged.length === 0 && node.health.damagedValues === 0 && (await node.read()).kind === "ready";
  }
}

/** Resolves to whether the leader's checkpoint has every value, for a member that has no space to receive it first. Rejects with RaftKvError. */
export async function isLeaderIntact(
  { authenticator, addresses }: ServerProcess,
  { identity }: MemberFiles,
  node: Engine["node"],
  proven: Set<string>,
): Promise<boolean> {
  const { leaderId, configuration } = node.status();
  const leader = leaderId === null ? null : memberOf(configuration, leaderId);
  if (leader === null) return false;
  using remote = remoteSource(authenticator.asServer, addresses.reached(leader), identity.clusterId);
  return (await damagedValuesOf(remote.source, proven)).length === 0;
}
