import { encodeMessage } from "../../base/message-writer.ts";
import { frameMessage, PREFIX_BYTES } from "../../net/grpc/message.ts";
import { isLive, type KeyVersion, type Revision } from "../../engine/kv/key-version.ts";
import type { WatchHub } from "../../engine/watch/watch-hub.ts";
import type { ResponseHeaders } from "./header.ts";
import { encodeEvent, encodeEvents, type WatchCreation, type WatchId } from "./watch-messages.ts";

/** The size at which a response is split, if the client allows that. */
const MAX_FRAGMENT_BYTES = 512 * 1024;

/**
 * Encodes the events of all watches. Those with the same range get the same list of changes, which is encoded once for all
 * that want the same of it.
 */
export class EventResponses {
  readonly #headers: ResponseHeaders;
  readonly #hub: WatchHub;
  #changes: readonly KeyVersion[] = [];
  /** What the watch 0 gets of `#changes`, by `kindOf`; null: no event is left. */
  readonly #encoded = new Map<number, Buffer | null>();

  constructor(headers: ResponseHeaders, hub: WatchHub) {
    this.#headers = headers;
    this.#hub = hub;
  }

  /** Returns framed messages with the events that a watch wants. `changes` must stay as it is. */
  of(
    creation: WatchCreation,
    watchId: WatchId,
    changes: readonly KeyVersion[],
    revision: Revision,
  ): readonly Buffer[] {
    if (changes !== this.#changes) this.#encoded.clear();
    this.#changes = changes;
    const kind = kindOf(creation);
    let whole = this.#encoded.get(kind);
    if (whole === undefined) {
      const events = this.#events(creation, changes);
      whole = events.length === 0 ? null : this.#response(0, events, revision, false);
      this.#encoded.set(kind, whole);
    }
    if (whole === null) return [];
    if (creation.mayBeSplit && whole.length > MAX_FRAGMENT_BYTES) {
      return this.#parts(watchId, this.#events(creation, changes), revision);
    }
    if (watchId === 0) return [whole];
    return [frameMessage(Buffer.concat([whole.subarray(PREFIX_BYTES), encodeMessage([[2, watchId]])]))];
  }

  #events(
    { wantsPuts, wantsDeletions, wantsFormer }: WatchCreation,
    changes: readonly KeyVersion[],
  ): readonly Buffer[] {
    const { compactedRevision, history } = this.#hub.store;
    return changes
      .filter((change) => (isLive(change) ? wantsPuts : wantsDeletions))
      .map((change) => {
        // The version before the compacted revision cannot be read any more.
        const isReadable = wantsFormer && change.modRevision > compactedRevision;
        return encodeEvent(change, isReadable ? history.formerOf(change) : null);
      });
  }

  #parts(watchId: WatchId, events: readonly Buffer[], revision: Revision): readonly Buffer[] {
    const responses: Buffer[] = [];
    let part: Buffer[] = [];
    let bytes = 0;
    for (const event of events) {
      if (bytes > 0 && bytes + event.length > MAX_FRAGMENT_BYTES) {
        responses.push(this.#response(watchId, part, revision, true));
        [part, bytes] = [[], 0];
      }
      part.push(event);
      bytes += event.length;
    }
    return [...responses, this.#response(watchId, part, revision, false)];
  }

  #response(watchId: WatchId, events: readonly Buffer[], revision: Revision, isFragment: boolean): Buffer {
    return frameMessage(encodeEvents(this.#headers.field(revision), watchId, events, isFragment));
  }
}

function kindOf({ wantsPuts, wantsDeletions, wantsFormer }: WatchCreation): number {
  return Number(wantsPuts) + 2 * Number(wantsDeletions) + 4 * Number(wantsFormer);
}
