/**
 * Decides at the leader whether the disks have room for a command that adds data (I8). All writes pass here, so this is the one
 * place that knows how much is on its way. Followers report their room in their replies, once it is tight.
 */
import { decodeCommand } from "../../kv/commands/command-codec.ts";
import { needsSpace } from "../../kv/commands/command.ts";
import type { ServerId } from "../../raft/entry.ts";
import { majority } from "../../raft/quorum.ts";
import type { NodeContext } from "../node-parts.ts";
import { COPIES } from "./reserve-keeper.ts";

/** A follower that has been silent for so many election timeouts is no help to a majority. */
const SILENT_TIMEOUTS = 2;
/** Reports lag behind the log, so the writes in flight may take only this share of the room. */
const IN_FLIGHT_SHARE = 1 / 4;
/** The others need this much room to take over. So leadership does not circle among disks that are about equally full. */
const SUCCESSOR_BYTES = 8 * 1024 * 1024;

type Parts = Pick<NodeContext, "raft" | "diskSpace" | "clock" | "tickMs" | "raftOptions">;

interface Report {
  roomBytes: number;
  atMs: number;
}

export class DiskAdmission {
  readonly #node: Parts;
  readonly #transfer: (to: ServerId) => void;
  readonly #reports = new Map<ServerId, Report>();
  /** The room that a majority of the voters has, this leader included. */
  #majorityBytes = Infinity;
  /** The follower with the most room, if a majority could go on without this leader's disk. */
  #successor: ServerId | null = null;
  #nextTransferMs = 0;

  constructor(node: Parts, transfer: (to: ServerId) => void) {
    this.#node = node;
    this.#transfer = transfer;
  }

  reported(from: ServerId, roomBytes: number): void {
    let report = this.#reports.get(from);
    if (report === undefined) this.#reports.set(from, (report = { roomBytes, atMs: 0 }));
    const hasChanged = report.roomBytes !== roomBytes;
    report.roomBytes = roomBytes;
    report.atMs = this.#node.clock.nowMs();
    if (hasChanged) this.#count();
  }

  tick(): void {
    const { diskSpace, clock } = this.#node;
    this.#count();
    if (this.#successor === null || !diskSpace.isShort || clock.nowMs() < this.#nextTransferMs) return;
    this.#nextTransferMs = clock.nowMs() + this.#silentMs;
    this.#transfer(this.#successor);
  }

  /** Returns why a command is not proposed now; null if it may be. After "overloaded", its member sends it again. */
  refusalOf(command: Buffer, inFlightBytes: number): "diskFull" | "overloaded" | null {
    const { diskSpace, raft } = this.#node;
    const roomBytes = Math.min(diskSpace.roomBytes, this.#majorityBytes);
    if (COPIES * (command.length + inFlightBytes) <= IN_FLIGHT_SHARE * roomBytes) return null;
    if (raft.status().role !== "leader" || !needsSpace(decodeCommand(command))) return null;
    if (COPIES * command.length <= roomBytes) return inFlightBytes === 0 ? null : "overloaded";
    this.#count();
    return this.#successor === null ? "diskFull" : "overloaded";
  }

  get #silentMs(): number {
    return SILENT_TIMEOUTS * this.#node.raftOptions.electionTimeoutMaxTicks * this.#node.tickMs;
  }

  #count(): void {
    const { raft, clock } = this.#node;
    const { id, role, configuration } = raft.status();
    this.#majorityBytes = Infinity;
    this.#successor = null;
    if (role !== "leader") return;
    const voters = configuration.filter(({ voter }) => voter);
    const others = voters
      .flatMap((voter) => {
        const report = voter.id === id ? undefined : this.#reports.get(voter.id);
        const isRecent = report !== undefined && clock.nowMs() - report.atMs < this.#silentMs;
        return isRecent ? [{ id: voter.id, roomBytes: report.roomBytes }] : [];
      })
      .toSorted((a, b) => Number(a.roomBytes < b.roomBytes) - Number(a.roomBytes > b.roomBytes));
    const needed = majority(voters.length);
    this.#majorityBytes = others[needed - 2]?.roomBytes ?? Infinity;
    if ((others[needed - 1]?.roomBytes ?? 0) >= SUCCESSOR_BYTES) this.#successor = others[0]?.id ?? null;
  }
}
