/**
 * Compares a standby cluster with its source after every applied entry (rules Y1 to Y5, Y7, Y8). It reads the members'
 * state machines directly, and shares no code with the replication agent.
 */
import { CORRUPT_ALARM } from "../../engine/kv/cluster-info.ts";
import type { KeyVersion } from "../../engine/kv/key-version.ts";
import { STANDBY_ASSUMED_LEASE_TTL_SECONDS } from "../../engine/kv/log-rules.ts";
import { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { FULL_KEY_RANGE } from "../../engine/kv/store/revision-store.ts";
import { codecOfNativeMessage } from "../../net/wire/definition.ts";
import type { StandbyNotes } from "../../net/wire/wire.ts";
import { createEngine } from "../../server/engine.ts";
import { check } from "../checks/violation.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import type { ClusterSite } from "../lifecycle/site.ts";

const STATE_HASH_INTERVAL_ENTRIES = 8;
/** Stands for the users of a source that needs no login, if the standby has its own login and so does not copy them. */
const ANY_USERS = "any users";

type ComparedKeyFields = Pick<
  KeyVersion,
  "key" | "valueChecksum" | "createRevision" | "modRevision" | "version" | "lease"
>;

export class StandbyChecker {
  /** For each simulated host, the `KvStateMachine` of the member process that was started there last. */
  readonly stateMachines: Map<SimMachine, KvStateMachine> = new Map();
  /** The latest replication progress that the agent has stored in the standby cluster. */
  storedNotes: StandbyNotes | null = null;
  snapshotLoadCount = 0;
  /** The revision up to which the standby has copied the source. Clients' writes after a takeover do not count. */
  standbyRevision = 0;
  isStandbyOpenForWrites = false;
  /** The time at which a takeover made the standby writable, and the TTL of each lease at that time. */
  leasesAtTakeover: { readonly atMs: number; readonly ttls: ReadonlyMap<bigint, number> } | null = null;
  /**
   * Keys that the standby copied before a fault made the source lose data. The standby may have their only copy, so it
   * must keep them until the operator passes --reload.
   */
  keysOnlyOnStandby: readonly string[] = [];
  /** Whether the operator has agreed, with --source-is-lost, to lose the writes that the standby has not copied yet. */
  isDataLossAccepted = false;
  /** The revision and wall-clock time of each write that the source has acknowledged since it last lost data. */
  acknowledgedWrites: { readonly timeMs: number; readonly revision: number }[] = [];
  readonly #source: ClusterSite;
  readonly #standby: ClusterSite;
  /** Every state that the source's keys and values have ever had, serialized as text. Includes states that were rolled back. */
  readonly #seenSourceKeyStates = new Set([serializeVersions(1, [])]);
  /** Each state of keys, leases and users that the source has had while fenced. */
  readonly #sourceStatesWhileFenced = new Set<string>();
  /** Each lease that the source has had, with its TTL. */
  readonly #seenSourceLeases = new Set<string>();
  /**
   * These two maps detect a standby that serves keys with outdated permissions. For example, if the source first had a
   * set of keys at auth revision 8, the standby must not serve them with users that were last valid at 7.
   * - The first maps a dump of all keys to the lowest auth revision at which the source had those keys.
   * - The second maps a dump of all users to the highest auth revision at which the source had those users.
   */
  readonly #minAuthRevisionByKeyspaceDump = new Map<string, number>();
  readonly #maxAuthRevisionByDumpOfUsers = new Map<string, number>();
  /** Whether the standby had authentication enabled before its first snapshot. */
  #hasOwnLogin = false;
  /** Each dump of all keys that anybody could read at the source. */
  readonly #keyspaceDumpsWithoutAuth = new Set<string>();
  /** The highest revision that the source has ever had, including rolled-back ones. */
  #highestSourceRevision = 0;
  /** The standby's state hash at each sampled log index. All standby members must compute the same hash. */
  readonly #stateHashByIndex = new Map<number, string>();
  #lastCheckedEntry = { index: 0, step: "", content: "" };

  constructor(source: ClusterSite, standby: ClusterSite) {
    [this.#source, this.#standby] = [source, standby];
    this.#observeAppliedEntries(source, (state) => this.#recordSourceState(state));
    this.#observeAppliedEntries(standby, (state, host) => this.#checkStandbyState(state, host));
  }

  /** Whether all members of the source and the standby have the same keys, leases and users. */
  get isStandbyInSync(): boolean {
    const areServing = this.#standby.machines.every(({ isServing }) => isServing);
    if (!areServing || this.snapshotLoadCount === 0) return false;
    const [sources = [], standbys = []] = [this.#source, this.#standby].map(({ machines }) =>
      machines.flatMap((machine) => this.stateMachines.get(machine) ?? []),
    );
    const [wanted = "", other] = new Set(sources.map((state) => this.#serializeSourceState(state)));
    return other === undefined && standbys.every((state) => matchingSourceStates(state).includes(wanted));
  }

  #serializeSourceState(state: KvStateMachine): string {
    return serializeState(
      state,
      this.#hasOwnLogin && !state.auth.isEnabled ? ANY_USERS : serializeUsers(state),
    );
  }

  checkServedKeys(host: string, revision: number, versions: readonly ComparedKeyFields[]): void {
    this.#checkKeysMatchSomeSourceState(host, serializeVersions(revision, versions));
  }

  #checkKeysMatchSomeSourceState(host: string, keys: string): void {
    check(
      "Standby is true",
      this.#seenSourceKeyStates.has(keys),
      () => `the source never had the keys of ${host}: ${keys}`,
    );
  }

  #observeAppliedEntries(
    { machines, environment }: ClusterSite,
    applied: (state: KvStateMachine, host: string) => void,
  ): void {
    for (const machine of machines) {
      machine.serverDependencyOverrides = {
        createEngine: (parts) => {
          const state = new KvStateMachine(undefined, environment.settings.store);
          const record = state.addToLineage.bind(state);
          state.addToLineage = (entry) => {
            record(entry);
            try {
              applied(state, machine.host);
            } catch (error) {
              environment.fail(error);
            }
          };
          this.stateMachines.set(machine, state);
          return createEngine({ ...parts, machine: state });
        },
      };
    }
  }

  #recordSourceState(state: KvStateMachine): void {
    const [keys, users, { revision }] = [serializeKeys(state), serializeUsers(state), state.auth];
    this.#seenSourceKeyStates.add(keys);
    if (!state.auth.isEnabled) this.#keyspaceDumpsWithoutAuth.add(keys);
    this.#minAuthRevisionByKeyspaceDump.set(
      keys,
      Math.min(revision, this.#minAuthRevisionByKeyspaceDump.get(keys) ?? Infinity),
    );
    this.#maxAuthRevisionByDumpOfUsers.set(
      users,
      Math.max(revision, this.#maxAuthRevisionByDumpOfUsers.get(users) ?? 0),
    );
    for (const { id, ttlSeconds } of state.store.leases.all())
      this.#seenSourceLeases.add(`${id}:${ttlSeconds}`);
    this.#highestSourceRevision = Math.max(this.#highestSourceRevision, state.revision);
    if (state.clusterInfo.alarms.some(({ type }) => type === CORRUPT_ALARM))
      this.#sourceStatesWhileFenced.add(this.#serializeSourceState(state));
  }

  #checkStandbyState(state: KvStateMachine, host: string): void {
    const [index, { standby }] = [state.appliedIndex, state.clusterInfo];
    if (standby === null) return;
    if (standby.loads === 0) this.#hasOwnLogin = state.auth.isEnabled;
    check("Rights", !this.#hasOwnLogin || state.auth.isEnabled, () => `${host} gives up its own login`);
    if (index % STATE_HASH_INTERVAL_ENTRIES === 0) {
      const hash = state.startHashing().finish();
      check(
        "Equal hashes",
        this.#stateHashByIndex.getOrInsert(index, hash) === hash,
        () => `${host} differs at entry ${index}`,
      );
    }
    if (!standby.isOpen) this.#checkKeysMatchSomeSourceState(host, serializeKeys(state));
    if (index <= this.#lastCheckedEntry.index || this.isStandbyOpenForWrites) return;
    const [step, content] = [`${standby.agent} ${standby.sequence}`, serializeState(state)];
    const isPassive = step !== this.#lastCheckedEntry.step || content === this.#lastCheckedEntry.content;
    check("Standby is passive", isPassive, () => `entry ${index} is no new step, but changes ${host}`);
    this.#lastCheckedEntry = { index, step, content };
    [this.snapshotLoadCount, this.isStandbyOpenForWrites] = [standby.loads, standby.isOpen];
    const notes = codecOfNativeMessage("raft.StandbyNotes").decode(Buffer.from(standby.notes, "base64"));
    this.#checkStoredProgress(notes, state);
    if (!standby.isOpen && standby.loads > 0) this.#checkUsers(state, notes);
    this.storedNotes = notes;
    const lost = this.keysOnlyOnStandby.filter((key) => state.store.get(key) === null);
    check(
      "Last copy is kept",
      lost.length === 0,
      () => `the standby gives up ${lost.join()} without --reload`,
    );
    this.#checkLeases(state);
    if (standby.isOpen) this.#checkTakeover(state);
    else this.standbyRevision = state.revision;
  }

  #checkUsers(state: KvStateMachine, notes: StandbyNotes): void {
    if (notes.awaitsUsers || notes.hasFrozenUsers) return;
    // Skip the check if the agent's connection to the source has failed. The standby's users may then be stale: the
    // agent still copies the revisions that it has already received, but cannot read the source's users again.
    if (notes.sessionFault !== "") return;
    if (state.revision === this.standbyRevision && this.storedNotes?.awaitsUsers !== true) return;
    if (this.#hasOwnLogin && this.#keyspaceDumpsWithoutAuth.has(serializeKeys(state))) return;
    const users = serializeUsers(state);
    const isCurrent =
      (this.#maxAuthRevisionByDumpOfUsers.get(users) ?? 0) >=
      (this.#minAuthRevisionByKeyspaceDump.get(serializeKeys(state)) ?? 0);
    check("Rights", isCurrent, () => `the standby serves revision ${state.revision} with the older ${users}`);
  }

  #checkLeases({ store }: KvStateMachine): void {
    const ttls = new Map(Array.from(store.leases.all(), ({ id, ttlSeconds }) => [id, ttlSeconds]));
    for (const [id, ttl] of ttls) {
      const isTrue = ttl === STANDBY_ASSUMED_LEASE_TTL_SECONDS || this.#seenSourceLeases.has(`${id}:${ttl}`);
      check("Leases", isTrue, () => `lease ${id} never had a TTL of ${ttl} s at the source`);
    }
    if (this.isStandbyOpenForWrites) this.leasesAtTakeover = { atMs: this.#standby.clock.nowMs(), ttls };
  }

  /**
   * Checks that the standby does not overstate its replication progress. Once the source is lost, operators and
   * takeovers rely on the stored progress, and have no way to verify it.
   */
  #checkStoredProgress(
    { differentRevision, currentMs, sealedMs }: StandbyNotes,
    state: KvStateMachine,
  ): void {
    const { revision } = state;
    check("Standby is true", differentRevision === 0, () => "a false difference is reported");
    const missing = this.acknowledgedWrites.find(
      (each) => each.timeMs < currentMs && each.revision > revision,
    );
    check("Standby is true", missing === undefined, () => {
      return `the standby reports every write up to ${currentMs}, but lacks ${JSON.stringify(missing)}`;
    });
    const isNewSeal = sealedMs > (this.storedNotes?.sealedMs ?? 0);
    check(
      "Takeover is safe",
      !isNewSeal || matchingSourceStates(state).some((each) => this.#sourceStatesWhileFenced.has(each)),
      () => {
        return `the standby is sealed with what the source never had behind its fence:\n${serializeState(state)}`;
      },
    );
  }

  #checkTakeover(state: KvStateMachine): void {
    const { revision } = state;
    check("Takeover is safe", !this.isDataLossAccepted || revision > this.#highestSourceRevision, () => {
      return `the standby opens at revision ${revision}, which the lost source has used`;
    });
    const { machines, network } = this.#source;
    for (const { address, host } of machines)
      check("Takeover is safe", !network.ports.has(address), () => `the standby opens while ${host} runs`);
    const [wanted = ""] = machines
      .flatMap((machine) => this.stateMachines.get(machine) ?? [])
      .toSorted((a, b) => b.appliedIndex - a.appliedIndex)
      .map((each) => this.#serializeSourceState(each));
    check(
      "Takeover is safe",
      this.isDataLossAccepted || matchingSourceStates(state).includes(wanted),
      () => `the standby opens with\n${serializeState(state)}\nbut the source had\n${wanted}`,
    );
  }
}

/** Returns the dumps of a source of which this state of a standby is a complete copy. */
function matchingSourceStates(standby: KvStateMachine): readonly string[] {
  return [serializeState(standby), serializeState(standby, ANY_USERS)];
}

function serializeState(state: KvStateMachine, users: string = serializeUsers(state)): string {
  const { store } = state;
  const leases = Array.from(store.leases.all(), ({ id, ttlSeconds }) => `${id}:${ttlSeconds}`).toSorted();
  return `${serializeKeys(state)}\nleases ${leases.join()}\n${users}`;
}

function serializeUsers({ auth }: KvStateMachine): string {
  const users = Array.from(auth.users, ([name, { roles }]) => `${name}:${roles.join("+")}`).toSorted();
  return `users ${users.join()}, enabled: ${auth.isEnabled}`;
}

function serializeKeys({ store, revision }: KvStateMachine): string {
  return serializeVersions(
    revision,
    [...store.versionsAt(FULL_KEY_RANGE, revision)].filter((each) => each !== null),
  );
}

function serializeVersions(revision: number, versions: readonly ComparedKeyFields[]): string {
  const texts = versions.map(
    ({ key, valueChecksum, createRevision, modRevision, version, lease }) =>
      `${key}=${valueChecksum}/${createRevision}/${modRevision}/${version}/${lease}`,
  );
  return `revision ${revision}: ${texts.join(" ")}`;
}
