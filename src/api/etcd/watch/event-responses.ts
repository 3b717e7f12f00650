import { MessageWriter } from "../../../base/protobuf/message-writer.ts";
import { DamagedValueError } from "../../../engine/kv/damaged-values.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import { WorkBudget, type Steps } from "../../../engine/kv/steps.ts";
import { ColdValueError, NonBlockingReads, VALUES_TO_FETCH_AHEAD } from "../../../engine/kv/cold-values.ts";
import type { EncodableVersion, VersionView } from "../../../engine/kv/store/store-reader.ts";
import type { ChangeList } from "../../../engine/watch/change-list.ts";
import { PendingChunk } from "../../../net/grpc/pending-chunk.ts";
import { CHUNK_NOT_READY_YET, type ChunkedMessage } from "../../../net/grpc/server/server-call.ts";
import { borrowBuffer, handOverAsChunk } from "../../../net/grpc/spare-buffers.ts";
import { emptyChunkIfRepairingElseThrow } from "../damaged-value.ts";
import type { ResponseHeaderEncoder } from "../header.ts";
import { KEYS_PER_CHUNK, MIN_CHUNK_BYTES_TO_SEND_ALONE } from "../long-result.ts";
import {
  encodeFieldsBeforeEvents,
  encodedEventByteLength,
  writeEvent,
  type CreateWatchRequest,
  type WatchId,
} from "./watch-messages.ts";
import { memoryShares } from "../../../base/process/memory-shares.ts";

/** The limit on the encoded chunks that watches share. Their size is limited too. */
const MAX_CACHED_CHUNKS = 16;

/** Events that are encoded together. */
interface EventChunk {
  readonly id: number;
  readonly changes: ChangeList;
  bytes: number;
}

/** The events of a change list that pass a watch's filters. Watches with the same options share one instance. */
export class FilteredEvents {
  readonly chunks: EventChunk[] = [];
  bytes = 0;
  /** How many watches have asked for these events. */
  watchCount = 0;
  /** A reusable view for reading previous values. null if the watch did not ask for `prev_kv`. */
  readonly #prevKvView: VersionView | null;
  readonly #maxChunkBytes: number;
  #remainingFilterSteps: Steps<void> | null;
  #dataLossError: DamagedValueError | null = null;

  constructor(
    changes: ChangeList,
    creation: CreateWatchRequest,
    chunkBytes: number,
    newNumber: () => number,
  ) {
    this.#maxChunkBytes = chunkBytes;
    this.#prevKvView = creation.wantsPrevKv ? changes.store.newKeyVersionView() : null;
    this.#remainingFilterSteps = this.#filterIntoChunks(changes, creation, newNumber);
  }

  /**
   * Runs one step of filtering the events and summing their sizes. Returns true when done. The events' revisions
   * must not have been compacted.
   */
  runFilterStep(): boolean {
    if (this.#remainingFilterSteps?.next().done === true) this.#remainingFilterSteps = null;
    return this.#remainingFilterSteps === null;
  }

  /** The error for an event whose value is corrupt beyond repair, or null if none is known. */
  get dataLossError(): DamagedValueError | null {
    return this.#dataLossError?.intactCopySearchState === "lost" && !this.#dataLossError.isRepairedOrCompacted
      ? this.#dataLossError
      : null;
  }

  /** Handles an error from reading a value: remembers irreparable damage, and rethrows anything but DamagedValueError. */
  handleDamagedValueOrRethrow(error: unknown): void {
    if (!(error instanceof DamagedValueError)) throw error;
    if (error.intactCopySearchState === "lost") this.#dataLossError = error;
  }

  /** Returns the version that a change replaced, if the watch wants it. The next call overwrites the result. */
  previousVersionOf(changes: ChangeList, change: EncodableVersion): EncodableVersion | null {
    return this.#previousVersionView(this.#prevKvView === null ? null : changes.previousVersionId(change));
  }

  #previousVersionView(id: number | null): EncodableVersion | null {
    return id === null ? null : (this.#prevKvView?.moveTo(id) ?? null);
  }

  *#filterIntoChunks(
    changes: ChangeList,
    creation: CreateWatchRequest,
    newNumber: () => number,
  ): Steps<void> {
    const pace = new WorkBudget(changes.store.maxKeysPerStep);
    let chunk: EventChunk | null = null;
    const view = changes.store.newKeyVersionView();
    for (const id of changes.versionIds()) {
      const change = view.moveTo(id);
      if (change.version !== 0 ? creation.wantsPuts : creation.wantsDeletions) {
        const formerId = this.#prevKvView === null ? null : changes.previousVersionId(change);
        const bytes = encodedEventByteLength(change, this.#previousVersionView(formerId));
        try {
          changes.store.throwIfDamaged(id);
          if (formerId !== null) changes.store.throwIfDamaged(formerId);
        } catch (error) {
          this.handleDamagedValueOrRethrow(error);
        }
        if (
          chunk === null ||
          chunk.bytes + bytes > this.#maxChunkBytes ||
          chunk.changes.length === KEYS_PER_CHUNK
        ) {
          chunk = { id: newNumber(), changes: changes.emptyCopy(), bytes: 0 };
          this.chunks.push(chunk);
        }
        chunk.changes.addVersion(id);
        chunk.bytes += bytes;
        this.bytes += bytes;
      }
      if (pace.chargeAndCheckExhausted(1)) yield;
    }
  }
}

/**
 * Encodes the events of all watches. A batch of events is encoded into one buffer, called a chunk, and the values are
 * read straight into that buffer. Watches that receive the same events at about the same time share the chunks.
 * A large chunk for a single watch is not cached, so its buffer can be reused.
 */
export class WatchResponseEncoder {
  readonly #headerEncoder: ResponseHeaderEncoder;
  readonly #maxFragmentBytes: number;
  #lastUnfilteredChanges: ChangeList | null = null;
  /** Caches the result of filtering `#lastUnfilteredChanges`, for each combination of watch options (`watchOptionsKey`). */
  readonly #filteredEventsByOptions = new Map<number, FilteredEvents>();
  /**
   * Recently encoded chunks, oldest first. This is an array because a Map would keep deleted chunks in memory until a
   * full garbage collection.
   */
  readonly #cachedChunks: { readonly number: number; readonly bytes: Buffer }[] = [];
  #cachedBytes = 0;
  #nextChunkId = 0;

  /**
   * A response is split into fragments of at most `fragmentBytes`, if the client allows fragments. Events are encoded
   * in chunks of half that size. A single event is never split, so it can exceed both sizes.
   */
  constructor(headers: ResponseHeaderEncoder, fragmentBytes: number) {
    this.#maxFragmentBytes = fragmentBytes;
    this.#headerEncoder = headers;
  }

  /** Returns the events that pass a watch's filters. The result is cached, so `changes` must not be modified afterwards. */
  filterEvents(creation: CreateWatchRequest, changes: ChangeList): FilteredEvents {
    if (this.#lastUnfilteredChanges?.equals(changes) !== true) this.#filteredEventsByOptions.clear();
    this.#lastUnfilteredChanges = changes;
    const selection =
      this.#filteredEventsByOptions.get(watchOptionsKey(creation)) ??
      new FilteredEvents(changes, creation, this.#maxFragmentBytes / 2, () => this.#nextChunkId++);
    this.#filteredEventsByOptions.set(watchOptionsKey(creation), selection);
    selection.watchCount += 1;
    return selection;
  }

  /** Builds the WatchResponses for `selection`, which must be fully filtered. Values are read later, as each chunk is sent. */
  buildResponses(
    selection: FilteredEvents,
    watchId: WatchId,
    revision: Revision,
    mayBeSplit: boolean,
  ): readonly ChunkedMessage[] {
    const header = this.#headerEncoder.encodeHeaderField(revision);
    const messages: ChunkedMessage[] = [];
    let [first, bytes] = [0, 0];
    // All chunks share one work budget. A small chunk might not use up a budget of its own, so a long series of small
    // chunks could block the event loop.
    let pace: WorkBudget | undefined;
    for (const [at, chunk] of selection.chunks.entries()) {
      bytes += chunk.bytes;
      const next = selection.chunks[at + 1];
      if (next !== undefined && !(mayBeSplit && bytes + next.bytes > this.#maxFragmentBytes)) continue;
      const start = encodeFieldsBeforeEvents(header, watchId, next !== undefined);
      pace ??= chunk.changes.store.newWorkBudget();
      const chunks = this.#encodedChunks(start, selection, selection.chunks.slice(first, at + 1), pace);
      messages.push({ byteLength: start.length + bytes, chunks });
      [first, bytes] = [at + 1, 0];
    }
    return messages;
  }

  *#encodedChunks(
    start: Buffer,
    selection: FilteredEvents,
    chunks: readonly EventChunk[],
    pace: WorkBudget,
  ): Generator<Uint8Array> {
    yield start;
    for (const chunk of chunks) {
      let cached = this.#findCachedChunk(chunk.id);
      if (cached !== undefined) {
        yield cached;
        continue;
      }
      const isReused = selection.watchCount === 1 && chunk.bytes >= MIN_CHUNK_BYTES_TO_SEND_ALONE;
      const buffer = isReused ? borrowBuffer(chunk.bytes) : Buffer.allocUnsafe(chunk.bytes);
      for (const pause of this.#encodeEventChunk(selection, chunk, buffer, pace)) {
        yield pause;
        // All watches of a cold value wait for the same fetch. Only the first to continue must encode the chunk.
        cached = isReused ? undefined : this.#findCachedChunk(chunk.id);
        if (cached !== undefined) break;
      }
      if (!isReused && cached === undefined) this.#cacheChunk(chunk.id, buffer);
      yield isReused ? handOverAsChunk(buffer, chunk.bytes) : (cached ?? buffer);
    }
  }

  #findCachedChunk(id: number): Buffer | undefined {
    return this.#cachedChunks.find(({ number }) => number === id)?.bytes;
  }

  /** Encodes a chunk into the start of `buffer`. It yields only empty chunks, to pause. */
  *#encodeEventChunk(
    selection: FilteredEvents,
    { changes, bytes }: EventChunk,
    buffer: Buffer,
    pace: WorkBudget,
  ): Generator<Uint8Array> {
    const out = new MessageWriter(0);
    out.setOutputBuffer(buffer, bytes);
    const view = changes.store.newKeyVersionView();
    const rest = [...changes.versionIds()];
    const reads = new NonBlockingReads();
    const write = (change: EncodableVersion, previous: EncodableVersion | null): void =>
      writeEvent(out, change, previous);
    const fetchAhead = (): void => {
      for (const id of rest.slice(-1 - VALUES_TO_FETCH_AHEAD, -1)) changes.store.fetchValueAhead(id);
    };
    for (let id = rest.at(-1); id !== undefined; id = rest.at(-1)) {
      const change = view.moveTo(id);
      const before = out.byteLength;
      try {
        reads.run(write, change, selection.previousVersionOf(changes, change));
        rest.pop();
      } catch (error) {
        out.truncateTo(before);
        if (error instanceof ColdValueError) yield new PendingChunk(error.withFetchAhead(fetchAhead));
        else {
          selection.handleDamagedValueOrRethrow(error);
          yield emptyChunkIfRepairingElseThrow(error);
        }
      }
      if (pace.shouldYield()) yield CHUNK_NOT_READY_YET;
    }
  }

  #cacheChunk(id: number, bytes: Buffer): void {
    const encoded = this.#cachedChunks;
    while (
      encoded.length >= MAX_CACHED_CHUNKS ||
      (encoded.length > 0 && this.#cachedBytes + bytes.length > memoryShares.get().cacheBytes)
    ) {
      this.#cachedBytes -= encoded.shift()?.bytes.length ?? 0;
    }
    encoded.push({ number: id, bytes });
    this.#cachedBytes += bytes.length;
  }
}

function watchOptionsKey({ wantsPuts, wantsDeletions, wantsPrevKv }: CreateWatchRequest): number {
  return Number(wantsPuts) + 2 * Number(wantsDeletions) + 4 * Number(wantsPrevKv);
}
