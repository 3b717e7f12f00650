import type { BackupAgentDependencies } from "../../../src/backup/agent/agent-parts.ts";
import { BackupAgent } from "../../../src/backup/agent/agent.ts";
import { parseObjectName } from "../../../src/backup/archive/layout.ts";
import { ArchiveVolumeChangedError } from "../../../src/backup/objects/object-store.ts";
import { pause } from "../../../src/base/clock.ts";
import { FaultyObjectStore, type StoredObjects } from "../../../src/sim/backup/faulty-store.ts";
import { VirtualTime } from "../../virtual-time.ts";
import { secondMs } from "../archive/sample-names.ts";
import { ScriptedMember } from "./scripted-member.ts";

/** An archive whose volume can be exchanged. */
export class MountedStore extends FaultyObjectStore {
  #isAccepted = true;

  /** Returns the former volume. */
  mount(objects: StoredObjects = new Map()): StoredObjects {
    const former = this.objects;
    this.objects = objects;
    this.#isAccepted = false;
    return former;
  }

  acknowledgeVolumeChange(): void {
    this.#isAccepted = true;
  }

  override list(prefix: string): ReturnType<FaultyObjectStore["list"]> {
    return this.#isAccepted || prefix === ""
      ? super.list(prefix)
      : Promise.reject(new ArchiveVolumeChangedError(this));
  }

  override put(...args: Parameters<FaultyObjectStore["put"]>): Promise<void> {
    return this.#isAccepted ? super.put(...args) : Promise.reject(new ArchiveVolumeChangedError(this));
  }

  /** Returns the objects of a folder, such as "base 3, hash 3, log 4-5". It leaves out the notes of a quiet cluster. */
  summary(prefix: string = "a/"): string {
    const names = [...this.objects.keys()].filter((name) => name.startsWith(prefix)).toSorted();
    return names
      .flatMap((name) => parseObjectName(name) ?? [])
      .filter(({ kind }) => kind !== "quiet")
      .map((each) => `${each.kind} ${each.kind === "log" ? `${each.firstIndex}-` : ""}${each.index}`)
      .join(", ");
  }

  /** Returns the entries after which notes say that the cluster was quiet. */
  quietIndexes(folder: string = "a"): readonly number[] {
    const names = [...this.objects.keys()].filter((name) => name.startsWith(`${folder}/quiet/`));
    return [...new Set(names.flatMap((name) => parseObjectName(name)?.index ?? []))];
  }

  lose(pattern: RegExp): void {
    for (const name of this.objects.keys()) if (pattern.test(name)) this.objects.delete(name);
  }
}

/** Real agents between a scripted member and an archive in memory. A test decides what their proofs find. */
export class ScriptedBackup extends VirtualTime {
  readonly store = new MountedStore();
  readonly member = new ScriptedMember(this.clock);
  readonly members = [this.member];
  /** The base of each proof. */
  readonly proofs: string[] = [];
  verdict: (base: string) => Promise<string | null> = async () => null;
  refreshes = 0;

  get report(): object | undefined {
    return this.member.reports.at(-1);
  }

  /** Starts an agent that lists the archive every two seconds. */
  start(parts: Partial<BackupAgentDependencies> = {}): {
    readonly agent: BackupAgent;
    readonly running: Promise<void>;
  } {
    const { store, clock, log } = this;
    const agent = new BackupAgent({
      store,
      clock,
      log,
      sourceMembers: { all: this.members, discoverMembers: async () => void (this.refreshes += 1) },
      archiveName: "archive",
      agentId: "agent",
      wallMs: () => secondMs(1) + clock.nowMs(),
      uploadIntervalMs: 400,
      listingIntervalMs: 2000,
      retentionMs: 1e9,
      testRestoreIntervalMs: 1e9,
      runTestRestore: async (base) => {
        this.proofs.push(base);
        await pause(clock, 10);
        return this.verdict(base);
      },
      ...parts,
    });
    const running = agent.run();
    // A failed stop also rejects this.
    running.catch(() => {});
    return { agent, running };
  }

  /** Commits puts, and lets an interval pass. */
  async write(...values: readonly string[]): Promise<void> {
    this.member.write(...values);
    await this.pass(600);
  }
}

/** Resolves when an agent has stored and proven a base at entry 3, and has uploaded the entries 4 and 5. */
export async function runningBackup(parts: Partial<BackupAgentDependencies> = {}) {
  const backup = new ScriptedBackup();
  const started = backup.start(parts);
  await backup.pass(300);
  await backup.write("4", "5");
  return { backup, store: backup.store, member: backup.member, ...started };
}
