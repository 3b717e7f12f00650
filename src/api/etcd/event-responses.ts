import { encodeMessage } from "../../base/message-writer.ts";
import { fillPrefix, frameMessage } from "../../net/grpc/message.ts";
import type { Content } from "../../net/grpc/http2/stream.ts";
import { isLive, type KeyVersion, type Revision } from "../../engine/kv/key-version.ts";
import type { WatchHub } from "../../engine/watch/watch-hub.ts";
import type { ResponseHeaders } from "./header.ts";
import { encodeEvent, encodeEvents, type WatchCreation, type WatchId } from "./watch-messages.ts";

/** The size at which a response is split, if the client allows that. */
const MAX_FRAGMENT_BYTES = 512 * 1024;

/** What an event takes beside its keys and values. */
const EVENT_BYTES = 24;

/** Watches of one range seldom want more different things of it. */
const KEPT_SELECTIONS = 3;

/** The events that some watches want of a list of changes. */
interface Selection {
  readonly events: readonly (readonly [change: KeyVersion, former: KeyVersion | null])[];
  readonly bytes: number;
  readonly revision: Revision;
}

/**
 * Encodes the events of all watches. Those with the same range get the same list of changes, which is encoded once for all
 * that want the same of it and have room for it.
 */
export class EventResponses {
  readonly #headers: ResponseHeaders;
  readonly #hub: WatchHub;
  #changes: readonly KeyVersion[] = [];
  /** Of `#changes`, by `kindOf`. */
  readonly #selections = new Map<number, Selection>();
  /** What the watch 0 gets of the selections that were encoded last, oldest first. */
  readonly #encoded: (readonly [Selection, Buffer])[] = [];

  constructor(headers: ResponseHeaders, hub: WatchHub) {
    this.#headers = headers;
    this.#hub = hub;
  }

  /** Returns the framed messages with the events that a watch wants; null if there is none. `changes` must stay as it is. */
  of(
    creation: WatchCreation,
    watchId: WatchId,
    changes: readonly KeyVersion[],
    revision: Revision,
  ): Content | null {
    if (changes !== this.#changes) this.#selections.clear();
    this.#changes = changes;
    const selection = this.#selections.get(kindOf(creation)) ?? this.#select(creation, changes, revision);
    this.#selections.set(kindOf(creation), selection);
    if (selection.events.length === 0) return null;
    // At once: without a pin, values can be read only in this turn.
    return this.#encode(selection, watchId, creation.mayBeSplit);
  }

  #select(
    { wantsPuts, wantsDeletions, wantsFormer }: WatchCreation,
    changes: readonly KeyVersion[],
    revision: Revision,
  ): Selection {
    const { compactedRevision, history } = this.#hub.store;
    let bytes = 0;
    const events = changes
      .filter((change) => (isLive(change) ? wantsPuts : wantsDeletions))
      .map((change) => {
        // The version before the compacted revision cannot be read any more.
        const former =
          wantsFormer && change.modRevision > compactedRevision ? history.formerOf(change) : null;
        bytes += EVENT_BYTES + change.key.length + change.valueLength + (former?.valueLength ?? 0);
        return [change, former] as const;
      });
    return { events, bytes, revision };
  }

  #encode(selection: Selection, watchId: WatchId, mayBeSplit: boolean): Buffer {
    const events = (): readonly Buffer[] =>
      selection.events.map(([change, former]) => encodeEvent(change, former));
    let whole = this.#encoded.find(([each]) => each === selection)?.[1];
    if (whole === undefined) {
      whole = this.#response(0, events(), selection.revision, false);
      if (this.#encoded.push([selection, whole]) > KEPT_SELECTIONS) this.#encoded.shift();
    }
    if (mayBeSplit && whole.length > MAX_FRAGMENT_BYTES)
      return Buffer.concat(this.#parts(watchId, events(), selection.revision));
    return watchId === 0 ? whole : fillPrefix(Buffer.concat([whole, encodeMessage([[2, watchId]])]));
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
