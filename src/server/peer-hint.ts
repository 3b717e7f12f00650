/**
 * Keeps the addresses of the other members outside the log and the checkpoint. The state file and the flags of a member that began alone
 * name no other one. After damage it would take itself for a single member, and ask no other one for a rebuild (start/rebuilding.ts).
 */
import { dirname } from "node:path";
import { nullIfExpected } from "../base/errors.ts";
import { nextPoll, type Clock } from "../engine/node/clock.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { PEER_HINT } from "../engine/storage/server-files.ts";
import { encodeTextRecord, firstRecordOf } from "../engine/storage/text-record.ts";

const CHECK_MS = 1000;

export class PeerHint {
  readonly #fs: FileSystem;
  readonly #path: string;
  readonly #clusterId: string;

  constructor(fs: FileSystem, directory: string, clusterId: string) {
    this.#fs = fs;
    this.#path = `${directory}/${PEER_HINT}`;
    this.#clusterId = clusterId;
  }

  /** Resolves to no address if the file is missing, damaged, unreadable or of another cluster. */
  async read(): Promise<readonly string[]> {
    const bytes = await this.#fs.readFile(this.#path).catch(nullIfExpected);
    const { clusterId, peers = [] }: { clusterId?: string; peers?: string[] } = JSON.parse(
      firstRecordOf(bytes) ?? "{}",
    );
    return clusterId === this.#clusterId ? peers : [];
  }

  /** Writes the file whenever the result of `peersNow` changes, until `stop` is aborted. A failed write is repeated. */
  async follow(peersNow: () => readonly string[], clock: Clock, stop: AbortSignal): Promise<void> {
    let saved: readonly string[] | null = await this.read();
    for (; !stop.aborted; await nextPoll(clock, CHECK_MS)) {
      const peers = peersNow();
      if (peers.join() !== saved?.join()) saved = await this.#write(peers).then(() => peers, nullIfExpected);
    }
  }

  async #write(peers: readonly string[]): Promise<void> {
    await this.#fs.writeFile(
      this.#path,
      encodeTextRecord(JSON.stringify({ clusterId: this.#clusterId, peers })),
    );
    await this.#fs.syncFile(this.#path);
    await this.#fs.syncDirectory(dirname(this.#path));
  }
}
