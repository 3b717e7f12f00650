/** What a chunk waits for, such as a read from a disk. */
export interface ChunkSource {
  /** Calls `onFetched` later, when the chunk can be produced. `isWanted` turns false when the stream has closed. */
  startFetch(isWanted: () => boolean, onFetched: () => void): void;
}

/** An empty chunk, with which a producer asks to be called again when `source` is ready. Other streams are sent meanwhile. */
export class PendingChunk extends Uint8Array {
  readonly source: ChunkSource;

  constructor(source: ChunkSource) {
    super(0);
    this.source = source;
  }
}
